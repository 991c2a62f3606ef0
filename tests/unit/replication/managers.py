"""A replication manager with a fake replicator."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from flask_hsmx_cluster.replication.config import CREDENTIALS
from flask_hsmx_cluster.replication.in_agent.manager import ReplicationManager

from .fakes import FakeWorker

REPORT: dict[str, Any] = {
    "writable": True,
    "synchronous_standby": "hsmx_cluster",
    "streams": [],
    "following": {"under_way": False},
}


class Clock:
    """A fake clock that advances when code sleeps."""

    now = 100.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def poll(self, timeout_s, interval_s):
        deadline = self.now + timeout_s
        yield
        while self.now < deadline:
            self.sleep(interval_s)
            yield


class FakeReplicator(FakeWorker):
    """Answers every request, or refuses all if ``refusal`` is set."""

    refusal: ClusterError | None = None
    shared = True
    writable = True
    frozen = False

    def __init__(self) -> None:
        self.clock = Clock()
        self.asked: list[str] = []
        self.following: dict[str, Any] = REPORT["following"]
        #: For each test write: whether the peer confirms it, and after how long, s. The last entry repeats.
        self.confirmations = [(True, 0.002)]

    def ask(self, verb: str, timeout_s: float, **arguments: Any) -> dict[str, Any]:
        self.asked.append(verb)
        if self.frozen:
            self.clock.now += timeout_s
            raise RequestRefused(f"The replicator did not answer within {timeout_s:.0f} s.")
        if self.refusal is not None:
            raise self.refusal
        if verb == "confirm":
            self.clock.now += self.confirmations[0][1]
            confirmed, took_s = self.confirmations.pop(0) if len(self.confirmations) > 1 else self.confirmations[0]
            return {"confirmed": confirmed, "took_s": took_s, "writable": self.writable}
        return {**REPORT, "following": self.following} if verb == "look" else {}


def build_manager(directory: Path, replicator: Any) -> ReplicationManager:
    settings = SimpleNamespace(peer_of=lambda node_id: None, links=())
    revision_state = SimpleNamespace(applied=SimpleNamespace(settings=settings))
    cluster: Any = SimpleNamespace(
        node_id="a" * 32,
        role=lambda: "active",
        revision_state=lambda: revision_state,
        require_revision_state=lambda: revision_state,
        peer=lambda: None,
    )
    config: Any = SimpleNamespace(
        state_dir=str(directory), scope="", database_url="", node_name="gw-a", synchronous=True
    )
    store: Any = SimpleNamespace(record=lambda *event: None, revision_state=lambda: None)
    snapshot = {"node": {"role": "passive"}, "peer": None, "paths": [], "data": {"stale": None}}
    heartbeat: Any = SimpleNamespace(
        snapshot=lambda: snapshot, may_fetch_peer_data=lambda: False, report_complete_copy=lambda: None
    )
    rpc: Any = SimpleNamespace()
    core: Any = SimpleNamespace(
        cluster=cluster, config=config, store=store, heartbeat=heartbeat, rpc=rpc, wake=None, managers=[]
    )
    return ReplicationManager(core, replicator)


def build_configured_manager(directory: Path, replicator: FakeReplicator) -> ReplicationManager:
    (directory / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    manager = build_manager(directory, replicator)
    vars(manager._config)["database_url"] = None
    manager.set_up()
    return manager
