"""Two real replicators with the agent's part of a migration. The test takes the place of heartbeats and timers."""

import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster.core.rpc.dispatch import Dispatcher
from flask_hsmx_cluster.core.rpc.request import PeerRequest, WorkerRequest
from flask_hsmx_cluster.errors import ClusterError, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.quarantine.replicator_handlers import create_handlers
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.in_replicator.worker import ReplicatorDispatcher
from flask_hsmx_cluster.replication.migration import migrator
from flask_hsmx_cluster.replication.migration.api import RunMigrationStep, Step, StepResult
from flask_hsmx_cluster.replication.migration.manager import MigrationManager
from flask_hsmx_cluster.replication.peer_api import GetPeerForkPoint
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.scope.scope import Scope
from flask_hsmx_cluster.replication.storage import migration_triggers
from flask_hsmx_cluster.replication.storage.migration_config import RENEW_TIMEOUT_S, TICKET_SETTING
from flask_hsmx_cluster.replication.streams import slots, subscriptions
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from ..migrations import Migrations
from .conftest import FOLLOWER, OWNER, PASSWORD, Pair
from .gateway_database import boot_time_s

#: The points of the command at which a test can interfere.
PHASES = ("begun", "migrated", "published", "taken over")
#: How long a test waits for a stream that may be stalled, s. After that it counts as stalled, which is safe.
STALLED_S = 1.0


class Interrupted(Exception):
    """Simulates the death of the migrate command, without any cleanup."""


class Gateway:
    """One gateway. It stands in for the agent's cluster, its requests to the peer and its handle on the replicator."""

    shared = True
    state_dir = ""
    store = SimpleNamespace(record=lambda *_: None)

    def __init__(self, pair: MigratingPair, name: str, server: PostgresServer, scope: Scope) -> None:
        self.pair = pair
        self.name = name
        self.server = server
        self.scope = scope
        self.powered = True
        self.is_restarting = False  # its agent has announced a restart, and has time left
        heartbeat = Mock(snapshot=lambda: {"is_peer_restarting": self.other.is_restarting})
        self.migrations = MigrationManager(
            Mock(cluster=self, store=self.store, rpc=Mock(send=self._send_to_peer), heartbeat=heartbeat), self
        )
        self.peer_handlers = Dispatcher(PeerRequest, self.migrations)
        self.system = self.sql("SELECT system_identifier::text FROM pg_control_system()", user="postgres")[0][0]

    @property
    def other(self) -> Gateway:
        return self.pair.b if self is self.pair.a else self.pair.a

    def settings(self) -> object:
        return self

    def peer(self) -> Gateway:
        return self.other

    def role(self) -> str:
        return "active" if self.pair.active is self else "passive"

    def fork(self) -> dict[str, Any]:
        return {**self.ask("fork"), "role": self.role()}

    def ask(self, verb: str, **arguments: Any) -> Any:
        """Send a request to the replicator by its wire name."""
        handlers = ReplicatorDispatcher(self.replicator, *create_handlers(self.replicator.databases))
        return handlers.dispatch(handlers.read(verb, arguments))

    def send(self, request: WorkerRequest[Any], _timeout_s: float = 0) -> Any:
        return self.ask(request.wire_name, **request.to_json())

    def _send_to_peer(self, request: PeerRequest[Any], _timeout_s: float = 0) -> Any:
        if not self.other.powered or self.other.is_restarting:
            raise PeerUnavailable("The other gateway is off.")
        if isinstance(request, GetPeerForkPoint):
            return request.read_reply(self.other.fork())
        return self.other.peer_handlers.dispatch(request)

    def run_step(self, step: Step, ticket: str, in_place: bool = False) -> StepResult:
        return self.migrations.run_migration_step(RunMigrationStep(step=step, ticket=ticket, in_place=in_place))

    def start(self) -> None:
        peer = PeerDatabase(
            self.other.name * 32, ("127.0.0.9",), 5432, "hsmx", "", self.other.system, "0" * 64, "0" * 64
        )
        self.setup = ReplicatorConfig(
            self.server.dsn,
            self.name * 32,
            replace(peer, name=self.other.name),
            self.scope,
            self.name,
            state_dir=self.state_dir,
        )
        self.replicator = Replicator()
        # These test servers have no TLS, and already admit the follower.
        self.replicator.installer._admit_peer = lambda *_: None
        self.replicator.installer.configure(self.setup, keep_lease=False)
        dsn = make_conninfo(self.other.server.dsn, user=FOLLOWER, password=PASSWORD)
        self.replicator.databases.subscription_dsn = self.replicator.databases.peer_dsn = dsn

    def stop(self) -> None:
        self.replicator.follower._flush_control._thread = None
        self.replicator.audit.suspend()
        with suppress(ClusterError):
            self.replicator.close()

    def install(self, scope: Scope) -> None:
        """Restart the agent with another firmware's declarations."""
        self.scope = scope
        self.replicator.installer.configure(replace(self.setup, scope=scope), keep_lease=True)

    def connect(self, user: str = OWNER, **parameters: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.server.dsn, user=user, **parameters)

    def sql(self, statement: str, user: str = OWNER) -> list[tuple[Any, ...]]:
        with self.connect(user) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description is not None else []

    def revision(self) -> int:
        return int(self.sql("SELECT hsmx_cluster.revision()")[0][0])

    def check(self) -> dict[str, Any]:
        """Run the periodic checks, and return their report."""
        wait_until(lambda: not self.replicator.checking.under_way())
        self.ask("check", passive=self.role() == "passive")
        wait_until(lambda: not self.replicator.checking.under_way())
        report = self.ask("look")["checks"]
        if report["renew"]:
            self.install(self.scope)
        return report

    def migrate_by_hand(self, history: Migrations, revision: str = "head") -> None:
        history.upgrade(self.connect, revision)

    def migrate(
        self,
        history: Migrations,
        in_place: bool = False,
        at: Callable[[str], None] = lambda _phase: None,
        revision: str = "head",
    ) -> StepResult:
        """Run the steps of ``hsmx-cluster migrate``; ``at`` is called in each of the :data:`PHASES`."""
        ticket = secrets.token_hex(16)

        def step(name: Step) -> StepResult:
            return self.run_step(name, ticket, in_place)

        connect = partial(self.connect, options=f"-c {TICKET_SETTING}={ticket}")
        mode = step("begin")["mode"]
        try:
            at("begun")
            try:
                history.upgrade(connect, revision)
            except DBAPIError:
                if mode != "follow":
                    raise
                step("set_aside")
                at("set aside")
                history.upgrade(connect, revision)
            at("migrated")
            changed = step("close")["changed"]
            step("publish")
            at("published")
            if mode == "lead" and changed and self.role() == "passive":
                self.pair.fail_over()
            at("taken over")
        except Interrupted:
            raise
        except Exception:
            step("end")
            raise
        return step("end")


class MigratingPair:
    """Gateway ``a`` is active at first. Both have the first revision of a history."""

    def __init__(self, servers: Pair, history: Migrations, scope: Scope, monkeypatch: pytest.MonkeyPatch) -> None:
        self._skew_s = 0.0
        self._term = 0
        monkeypatch.setattr(migrator, "boot_time_s", lambda: boot_time_s() + self._skew_s)
        monkeypatch.setattr(migrator, "CATCH_UP_TIMEOUT_S", 3 * STALLED_S)
        impatient = migration_triggers.FUNCTIONS.replace(
            f"0..{migration_triggers.PEER_STEPS_TIMEOUT_S * 10} LOOP", "0..0 LOOP"
        )
        monkeypatch.setattr(migration_triggers, "FUNCTIONS", impatient)  # no agent would answer meanwhile
        self.a = Gateway(self, "a", servers.a, scope)
        self.b = Gateway(self, "b", servers.b, scope)
        for gateway in (self.a, self.b):
            gateway.migrate_by_hand(history, "1")
            with gateway.server.connect() as connection:
                create_roles(connection, [])
            gateway.start()
        self._promote(self.a)
        self.a.sql(f"UPDATE hsmx_cluster.node SET joined_system = '{self.b.system}'", user="postgres")
        assert self.settle() == ""

    @property
    def passive(self) -> Gateway:
        return self.active.other

    def close(self) -> None:
        for gateway in (self.a, self.b):
            gateway.stop()

    def _promote(self, gateway: Gateway) -> None:
        self._term += 1
        self.active = gateway
        gateway.ask("promote", term=self._term, until_s=boot_time_s() + 3600)
        gateway.ask("tend_active")

    def expire_deadlines(self) -> None:
        """Let a migration or a pause expire."""
        self.pass_time(RENEW_TIMEOUT_S + 1)

    def pass_time(self, seconds: float) -> None:
        """Move the replicators' clock, and run the jobs that watch a migration on each gateway that has an agent."""
        self._skew_s += seconds
        for gateway in (self.a, self.b):
            if not gateway.is_restarting:
                gateway.ask("look")
                gateway.migrations.hold_pause()

    def follow(self, stalled: bool = False) -> str:
        """Let the passive gateway start to replicate; return why it cannot."""
        passive = self.passive
        report = passive.ask("look")
        if stalled or self._has_lost_slots() or not report["follows"] or report["following"]["error"]:
            if stalled:
                passive.replicator.follower._stalled = True
                passive.replicator.follower.stalls._due = {
                    name: 0 for name in passive.replicator.follower.stalls._positions
                }
            passive.ask("follow", fork=self.active.fork())
            wait_until(lambda: not passive.replicator.follower.task.under_way())
        return passive.replicator.follower.task.state()["error"]

    def _has_lost_slots(self) -> bool:
        connection = self.active.replicator.databases.connection()
        lost = slots.is_slot_lost(connection, subscriptions.get_slot_name("hsmx_cluster", self.passive.name * 32))
        if lost:  # as the passive gateway's flush control does within a second
            subscriptions.pause(self.passive.replicator.databases.connection())
        return lost

    def caught_up(self) -> bool:
        """Wait until the passive gateway has every write, or its stream has stalled."""

        def errors() -> int:
            return sum(stream["error_count"] for stream in self.passive.ask("look")["streams"])

        before = errors()
        deadline = boot_time_s() + 20 * STALLED_S
        patience_s = 0.1
        while self.passive.ask("look")["follows"] and errors() < before + 2 and boot_time_s() < deadline:
            if self.active.ask("confirm", patience_s=patience_s)["confirmed"]:
                return True
            patience_s *= 1.25  # each request waits for a new write, which a busy machine confirms late
        return False

    def settle(self) -> str:
        """Run the agents' periodic jobs until nothing changes; return why the passive gateway lacks rows."""
        self.active.check()
        for _ in range(6):
            if error := self.follow():
                return error
            self.passive.ask("tend_passive")
            if not self.caught_up():
                self.follow(stalled=True)
            report = self.passive.check()
            if blocking := [
                finding
                for finding in report["findings"]
                if finding["key"].startswith("schema_") and finding["blocking"]
            ]:
                return blocking[0]["text"]
            if not report["renew"] and not report["done"] and self.caught_up():
                wait_until(self._has_copied)
                return ""
        return "The stream is stalled."

    def _has_copied(self) -> bool:
        return self.passive.sql("SELECT 1 FROM pg_subscription_rel WHERE srsubstate <> 'r'", user="postgres") == []

    def fail_over(self) -> None:
        """Fail over as an operator does.

        :raises RequestRefused: the passive gateway is not ready.
        """
        former = self.active
        if self._has_lost_slots() or not self.caught_up():
            raise RequestRefused("A failover would not work now.")
        former.migrations.require_replicated_data()
        assert former.ask("yield", patience_s=5, within_s=30, bulk=True)["confirmed"]
        former.ask("demote")
        self._promote(former.other)

    def power_cycle(self, gateway: Gateway) -> None:
        """Cut a gateway's power. The other one is active when it returns."""
        gateway.stop()
        gateway.powered = False
        gateway.server.kill()
        if gateway is self.active:
            self._promote(gateway.other)
        gateway.server.start()
        gateway.powered = True
        gateway.start()
