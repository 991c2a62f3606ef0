"""When PostgreSQL's launcher is begun anew: nobody tries to follow, although the other gateway's server answers."""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from types import SimpleNamespace
from typing import Any, cast

from flask_hsmx_cluster.replication.postgres.connections import Connection
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.streams.launcher import (
    LAUNCHER_RESTART_DELAY_S,
    LAUNCHER_TIMEOUT_S,
    SHARED_START_TIMES_VERSION,
    ReplicationLauncherWatchdog,
)
from flask_hsmx_cluster.replication.streams.subscriptions import SubscriptionState


class Server:
    """A fake server that counts how often its launcher was terminated."""

    def __init__(self) -> None:
        self.ended_at: list[float] = []
        self.peer_answers = True
        self.now = self.delay_s = 0.0
        self.info = SimpleNamespace(server_version=SHARED_START_TIMES_VERSION - 1)
        self._launcher = ReplicationLauncherWatchdog(self._open_peer)

    def execute(self, query: bytes) -> None:
        assert b"logical replication launcher" in query
        self.ended_at.append(self.now)

    def run(self, seconds: float, *looks: Sequence[SubscriptionState]) -> None:
        """Feed the watchdog stream states once a second, repeating the last ones until the time is over."""
        for number in range(round(seconds)):
            self.now += 1.0
            self._launcher.observe(cast(Connection, self), looks[min(number, len(looks) - 1)], self.now, self.delay_s)

    def _open_peer(self) -> AbstractContextManager[Any]:
        if not self.peer_answers:
            raise DatabaseFailure("PostgreSQL cannot be reached", "")
        return nullcontext()


def stream(
    pid: int | None = None, enabled: bool = True, errors: int = 0, name: str = "hsmx_cluster"
) -> SubscriptionState:
    return SubscriptionState(name, enabled, pid, "0/0", "0/0", errors)


def test_launcher_is_restarted_if_it_starts_no_worker() -> None:
    server = Server()
    server.run(LAUNCHER_TIMEOUT_S, [stream()])
    assert not server.ended_at
    server.run(1, [stream()])
    assert server.ended_at == [LAUNCHER_TIMEOUT_S + 1]


def test_launcher_is_not_restarted_while_it_backs_off() -> None:
    server = Server()
    server.delay_s = 25.0
    server.run(29, [stream()])
    assert not server.ended_at


def test_replication_launcher_is_restarted_if_one_of_two_apply_workers_is_missing() -> None:
    server = Server()
    server.run(LAUNCHER_TIMEOUT_S + 1, [stream(7), stream(name="hsmx_cluster_bulk")])
    assert len(server.ended_at) == 1


def test_launcher_is_not_restarted_on_postgres_versions_with_shared_worker_start_times() -> None:
    server = Server()
    server.info.server_version = SHARED_START_TIMES_VERSION
    server.run(60, [stream()])
    assert not server.ended_at


def test_replication_launcher_is_not_restarted_again_while_it_is_still_starting() -> None:
    server = Server()
    server.run(30, [stream()])
    first, second, *_ = server.ended_at
    assert second - first >= LAUNCHER_RESTART_DELAY_S + LAUNCHER_TIMEOUT_S


def test_launcher_is_not_restarted_while_workers_are_being_started() -> None:
    server = Server()
    server.run(60, [stream(7)])
    server.run(60, *([stream(pid)] for pid in (None, None, None, 7) * 15))
    server.run(60, *([stream(errors=number)] for number in range(60)))
    server.run(60, [stream(enabled=False)])
    server.run(60, [])
    assert not server.ended_at


def test_launcher_is_not_restarted_while_the_peers_server_is_down() -> None:
    server = Server()
    server.peer_answers = False
    server.run(60, [stream()])
    assert not server.ended_at
    server.peer_answers = True
    server.run(LAUNCHER_TIMEOUT_S + 1, [stream()])
    assert len(server.ended_at) == 1
