"""The replicator: the worker that talks to PostgreSQL, with one method per verb and one connection per thread."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from ..errors import ClusterError, Finding, RequestRefused
from ..sentence import Sentence
from ..worker import AgentSocket, WorkerDispatcher, sockets_to_agent
from . import (
    access,
    checks,
    commit_mode,
    follow,
    identity,
    owner_rights,
    promotion,
    row_counts,
    schema,
    stored_tables,
    subscriptions,
    table_checks,
    timelines,
    write_fence,
)
from .audit import ServerAudit
from .checks import Checking
from .commit_control import CommitControl
from .commit_mode import FlushControl, FollowerMonitor
from .condition import FINDINGS
from .config import PeerDatabase, ReplicatorConfig, config_from
from .connections import FAST_KEEPALIVES, Connection, DatabaseFailure, connect, failures, fetch_one, is_conflict
from .continuity import Continuity
from .follow import Following, Other
from .migration.database import Migrator
from .names import FOLLOWING, SCHEMA, SUBSCRIPTION, SUBSCRIPTION_BULK
from .prepare import bring_up_to_date, move_certificate, renew_secrets
from .quarantine import archived_copies
from .quarantine import store as quarantine_store
from .quarantine.applying import Applying
from .quarantine.view import QuarantineView
from .requirements import not_listening, survey
from .scope import Scope, mirror_trigger_sql
from .sequences import Sequences
from .stream_monitor import StreamMonitor
from .subscriptions import ApplyStalls, Launcher
from .task import explained
from .verify_task import Mode, Verifying

#: A demotion terminates sessions whose transactions are still open after this time, s.
DEMOTE_TIMEOUT_S = 0.0
log = logging.getLogger(__name__)
#: Interval between reports on the follower, s.
WATCH_INTERVAL_S = 0.2
#: Older requests are refused: the database was stalled, and the agent has moved on, s.
STALE_S = 2.0
#: How long a background task may take to end, s. One that waits for the peer has lost its own session by then.
STOP_FOLLOWING_S = 1.0
#: Verbs that are never too old.
ALWAYS = frozenset({"demote", "forget", "configure"})


class Replicator:
    """Manages this gateway's database for the agent."""

    def __init__(self) -> None:
        self._setup: ReplicatorConfig | None = None
        self._declared = Scope(())
        self._connections = threading.local()
        self._generation = 0
        self._sequences: Sequences | None = None
        self._promoting = threading.Lock()
        self._promoter: Connection | None = None
        self._numbered = False
        self._numbering = threading.Lock()
        self._given_up = False  #: writes are fenced, and no commit is still waiting
        self._applied: dict[str, str] = {}  #: the applied position in the peer's WAL, by subscription
        self._pinned = ("", "")  #: paths of the peer's certificate, for the server and for this process
        self._peer_dsn = self._peer_here = ""  #: the peer's DSN, for the server and for this process
        self._stalls = ApplyStalls()
        self._stalled = False
        self._read_only: list[Finding] = []  #: why the last promotion failed
        self.continuity = Continuity()
        self.commits = CommitControl(self._open)
        self.audit = ServerAudit(self._open, self._open_peer_as_follower, self.continuity)
        self.watch = FollowerMonitor(self.connection, lambda: self.setup, self.commits.notice_name)
        self.outgoing = StreamMonitor()
        self.verifying = Verifying()
        self._flush_control = FlushControl(
            self._open,
            lambda: connect(self._peer_here, "hsmx_cluster flush control", **FAST_KEEPALIVES),
            lambda: [
                subscriptions.slot_of(name, self.setup.node_id)
                for name in subscriptions.subscriptions(self.setup.scope)
            ],
            lambda: self.setup.peer_id,
        )
        self._launcher = Launcher(lambda: self._open_peer("hsmx_cluster launcher"))
        self.following = Following(
            lambda: self._open(FOLLOWING),
            lambda: self.setup.scope,
            self._require_same,
            self._on_following,
        )
        self.checking = Checking(lambda: self._open(FOLLOWING))
        self.migrator = Migrator(self, lambda: self._open_peer("hsmx_cluster migration"), self._stop_following)
        self.quarantine = QuarantineView(self.connection, lambda: self.setup)
        self.applying = Applying(self._open, lambda: self.setup, lambda: self._open_peer("hsmx_cluster quarantine"))

    # -- set-up -----------------------------------------------------------------------------------------------

    def configure(self, setup: ReplicatorConfig, keep_lease: bool) -> dict[str, Any]:
        """Create or update our schema, publications, write fence, slots and the peer's access.

        :param keep_lease: this gateway may be active: a lease that is still valid is kept. Else nobody may write.
        """
        self.audit.suspend()
        self.continuity.inspect(setup)
        self._setup = setup
        self._generation += 1
        self._forget_promoter()
        connection = self.connection()
        # A recreated node store means a new identity. The slots and positions here belong to the old one.
        former = schema.node_id(connection), schema.peer_id(connection)
        if former[0] not in ("", setup.node_id) or former[1] not in ("", setup.peer_id):
            self._part(connection)
        bring_up_to_date(connection)
        schema.install(connection, setup.node_id, setup.peer_id)
        self.migrator.load(connection)
        self._declared = setup.scope
        setup = self._setup = replace(setup, scope=table_checks.present_scope(connection, setup.scope))
        if not (keep_lease and fetch_one(connection, "SELECT hsmx_cluster.writable()")):
            self._demote(connection, end_writes=True)
        subscriptions.publish(connection, setup.scope)
        access.grant_apply(connection)  # of tables and partitions that were made meanwhile, too
        for statement in mirror_trigger_sql(setup.scope):
            connection.execute(statement.encode())
        write_fence.arm(connection, setup.scope)
        if setup.peer is None:  # the next peer shares no history with this database
            connection.execute("UPDATE hsmx_cluster.node SET joined_system = NULL")
        self.continuity.bind(connection, setup)
        if setup.peer is not None:
            self._admit(connection, setup.peer)
            subscriptions.make_first_slots(connection, setup.scope, setup.peer_id)
        self._sequences = Sequences(connection, setup.scope)
        self.audit.resume(connection, setup, self._declared)
        return {"writable": bool(fetch_one(connection, "SELECT hsmx_cluster.writable()"))}

    def share_present_tables(self, force: bool = False) -> None:
        """Configure again if a migration has changed the shared tables."""
        if force or table_checks.present_scope(self.connection(), self._declared) != self.setup.scope:
            self.configure(replace(self.setup, scope=self._declared), keep_lease=True)

    def _on_following(self) -> None:
        self._flush_control.ensure_running(restart=True)
        self.audit.wake()  # for its census of the rows that have arrived

    def _forget_promoter(self) -> None:
        with self._promoting:
            if self._promoter is not None:
                self._promoter.close()
                self._promoter = None

    def _admit(self, connection: Connection, peer: PeerDatabase) -> None:
        """Grant the peer access, and pin its certificate."""
        access.set_access(connection, [*peer.addresses, *peer.former], password=peer.own_password)
        access.grant_shared(connection)
        if peer.certificate:
            self._pinned = (access.pin_certificate(connection, peer.certificate), access.pin_here(peer.certificate))
            self._reach_by(peer, peer.addresses)

    def _reach_by(self, peer: PeerDatabase, addresses: Sequence[str]) -> None:
        self._peer_dsn, self._peer_here = (
            access.peer_dsn(addresses, peer.port, peer.database, peer.password, path) for path in self._pinned
        )

    def reach(self, addresses: Sequence[str]) -> dict[str, Any]:
        """On the passive gateway: change the order in which the peer's addresses are tried."""
        peer = self.setup.peer
        if peer is None or not self._peer_dsn or set(addresses) != set(peer.addresses) or self.following.under_way():
            return {"changed": []}
        self._reach_by(peer, addresses)
        if changed := subscriptions.set_conninfo(self.connection(), self._peer_dsn):
            self._flush_control.ensure_running(restart=True)
        return {"changed": changed}

    def _part(self, connection: Connection) -> None:
        """Remove the former peer's subscriptions, slots and access."""
        self.commits.request(connection, False)
        self._stop_following(connection)
        subscriptions.forget_subscriptions(connection)
        subscriptions.drop_all_slots(connection)
        access.drop_access(connection)
        self._peer_dsn = self._peer_here = ""

    def _stop_following(self, connection: Connection) -> None:
        """End the background tasks that follow the peer. One that has just begun may have no session yet."""
        deadline = time.monotonic() + STOP_FOLLOWING_S
        promotion.end_following(connection)
        while (self.following.under_way() or self.checking.under_way()) and time.monotonic() < deadline:
            time.sleep(STOP_FOLLOWING_S / 50)
            promotion.end_following(connection)

    def stand_by(self, dsn: str, node_id: str) -> dict[str, Any]:
        """Fence writes, and turn off synchronous commits and subscriptions. Nothing is deleted."""
        self.audit.suspend()
        self.commits.suspend()
        with connect(dsn) as connection:
            if schema.node_id(connection) == node_id:
                promotion.demote(connection, DEMOTE_TIMEOUT_S)
                self._stop_following(connection)
                subscriptions.disable(connection)
        return {}

    def forget(self, dsn: str, node_id: str) -> dict[str, Any]:
        """Leave the cluster: remove all our database objects, keep the host's data, and archive waiting rows.

        Objects of another node (a cloned disk) stay, because they may hold a quarantine.

        :param dsn: of the agent's role; this process may never have been configured.
        """
        self.audit.suspend()
        self.continuity.release()
        with connect(dsn) as found:
            with suppress(DatabaseFailure):  # a gateway outside of a cluster gets no other set-up
                move_certificate(found)
            if schema.node_id(found) != node_id:
                return {}
        self._setup = self._setup or ReplicatorConfig(dsn, node_id, None, Scope(()))
        connection = self.connection()
        self._part(connection)
        self.commits.suspend()
        with failures(Sentence("The commit mode cannot be set")):
            commit_mode.set_name(connection, "")  # nobody ends waits from now on
        write_fence.disarm(connection)
        follow.repair(connection, self._open)
        with connection.transaction():
            if quarantine_store.waiting(connection):
                owner_rights.install(connection)  # the schema may still be an older version's
                archived_copies.keep(connection, [(SCHEMA, "quarantine")], archived_copies.now(connection))
            subscriptions.unpublish(connection)
            schema.remove(connection)
        self._forget_promoter()
        self.following.abandon()
        self._sequences = None
        self._numbered = False  # the next cluster's table knows nothing of this run
        return {}

    def facts(self, dsn: str, certificate: str) -> dict[str, Any]:
        """Return the facts that the peer needs to connect. ``certificate`` is our server's, as PEM."""
        with connect(dsn) as connection:
            row = connection.execute(
                "SELECT current_setting('port')::int, current_database(), current_setting('server_version_num')::int"
            ).fetchone()
            system = identity.system(connection)
        assert row is not None
        server = dict(zip(("port", "database", "version"), row, strict=True))
        return {**server, "system": system, "certificate": certificate}

    def survey(self, dsn: str, scope: str, listen: list[str]) -> dict[str, Any]:
        """Return the preflight facts. ``scope`` is JSON; ``listen`` has our addresses on the links."""
        with connect(dsn) as connection:
            return survey(connection, Scope.from_json(scope), listen)

    def renew_secrets(self, dsn: str, path: str) -> dict[str, Any]:
        """Replace the server's certificate and the agent's password. ``path`` is the credentials file."""
        with connect(dsn) as connection:
            renew_secrets(connection, Path(path))
        return {}

    def count_rows(self, dsn: str, scope: str) -> dict[str, Any]:
        """Return the number of rows in each shared table."""
        with connect(dsn) as connection, failures(Sentence("The shared tables cannot be inspected")):
            return {"rows": row_counts.count_rows(connection, Scope.from_json(scope))}

    def layouts(self, dsn: str, scope: str, names: list[str]) -> dict[str, Any]:
        """Return the layouts of the named shared tables."""
        with connect(dsn) as connection, failures(Sentence("The shared tables cannot be inspected")):
            found = table_checks.declared_layouts(connection, Scope.from_json(scope))
        return {"layouts": [layout.to_dict() for name, layout in found.items() if name in names]}

    def expanded_scope(self, dsn: str, scope: str) -> dict[str, Any]:
        """Return a scope with the tables that its patterns cover, as JSON."""
        with connect(dsn) as connection, failures(Sentence("The shared tables cannot be inspected")):
            return {"scope": table_checks.expanded(connection, Scope.from_json(scope)).to_json()}

    def still_shared(self, dsn: str, scope: str, node_id: str, peer_id: str) -> dict[str, Any]:
        """Return the formerly shared tables of a scope that this pair shares."""
        with connect(dsn) as connection, failures(Sentence("The shared tables cannot be inspected")):
            return {"tables": stored_tables.still_shared(connection, Scope.from_json(scope), node_id, peer_id)}

    def check(self, passive: bool) -> dict[str, Any]:
        """Start the checks of :mod:`.checks` in the background."""
        if self.migrator.running:
            return {"number": self.checking.state()["number"]}
        setup = self.setup
        peer_name = setup.peer.name if setup.peer else ""
        looked_at = checks.CheckedGateway(self._declared, setup.scope, setup.name, peer_name, setup.peer_id)
        return self.checking.begin(looked_at, self._peer_here if passive else "")

    def _require_same(self, connection: Connection, peer: Connection) -> None:
        assert self.setup.peer is not None
        checks.require_same(connection, peer, self.setup.scope, self.setup.name, self.setup.peer.name)

    @property
    def setup(self) -> ReplicatorConfig:
        if self._setup is None:
            raise RequestRefused(Sentence("Replication is not set up yet."), Sentence("Try again in a moment."))
        return self._setup

    def connection(self) -> Connection:
        """Return this thread's connection. It is reopened after a loss or a configuration change."""
        kept = self._connections
        if getattr(kept, "generation", None) != self._generation or kept.connection.closed:
            if getattr(kept, "connection", None) is not None:
                kept.connection.close()
            kept.connection = self._open()
            kept.generation = self._generation
        connection: Connection = kept.connection
        return connection

    def close(self) -> None:
        """Close the present thread's connection and the promoter's."""
        self.connection().close()
        self._forget_promoter()

    def _open(self, name: str = "hsmx_cluster agent") -> Connection:
        return self.continuity.connect(self.setup.dsn, name)

    def _open_peer(self, name: str) -> Connection:
        self._require_peer()
        return connect(self._peer_here, name)

    def _open_peer_as_follower(self) -> Connection:
        self._require_peer()
        return connect(self._peer_here, "hsmx_cluster audit", replication="database")

    def _require_peer(self) -> None:
        if not self._peer_here:
            raise RequestRefused(
                Sentence("The other gateway's database is not known yet."), Sentence("Try again in a moment.")
            )

    # -- the failover path -------------------------------------------------------------------------------------

    def promote(self, term: int, until_s: float) -> dict[str, Any]:
        """Make this gateway the one that writes."""
        with self._promoting:
            connection = self._warm_connection()
            sequences = self._sequences or Sequences(connection, self.setup.scope)
            try:
                fork = promotion.promote(connection, sequences, term, until_s, self._applied)
            except DatabaseFailure as error:
                text = Sentence("Shared data is read-only on the active gateway. %(why)s", why=error.message)
                self._read_only = [] if connection.closed else [Finding("database_read_only", text, error.remedy)]
                raise
            self._applied = {}
            self._given_up = False
            self._read_only = []
        return {"term": term, "lsn": fork.lsn}

    def is_synchronous(self, term: int) -> dict[str, Any]:
        """Return whether commits are told to wait. A new replicator reads that from PostgreSQL's configuration."""
        with self._promoting:  # a new connection would take processor time from the first writes
            return {"term": term, "synchronous": self.commits.adopt(self._warm_connection())}

    def _warm_connection(self) -> Connection:
        return self.connection() if self._promoter is None or self._promoter.closed else self._promoter

    def _warm_up(self, sequences: Sequences) -> None:
        """Keep a connection that can promote at once: its statements take longer to plan than to carry out."""
        with self._promoting:
            if self._promoter is None or self._promoter.closed:
                self._promoter = self._open()
            if not fetch_one(self._promoter, "SELECT hsmx_cluster.writable()"):  # else its sequences are in use by now
                promotion.warm_up(self._promoter, sequences)

    def renew(self, term: int, until_s: float) -> dict[str, Any]:
        """Extend the write lease. Promote instead if a server crash or outage has left this gateway without one."""
        if write_fence.renew(self.connection(), term, until_s):
            promotion.warm_up_handover(self.connection())
            return {"renewed": True}
        self.continuity.continue_if_due(self.connection(), self.setup)
        self._number()  # before any write, so that the peer can detect a restored server
        return {"renewed": False, **self.promote(term, until_s), **self.is_synchronous(term)}

    def keep(self, term: int, until_s: float) -> dict[str, Any]:
        """Extend an existing write lease to cover a restart of the agent and this process."""
        return {"kept": write_fence.renew(self.connection(), term, until_s)}

    def yield_data(self, patience_s: float, within_s: float, bulk: bool = False) -> dict[str, Any]:
        """Refuse writes, and wait until the peer has the last one.

        :param patience_s: for transactions that are under way; then their sessions end.
        :param within_s: for all together.
        :param bulk: wait for the bulk stream too.
        """
        until = time.monotonic() + within_s
        self.commits.suspend()
        self._given_up = promotion.give_up(self.connection(), patience_s)
        if self._sequences is not None and not self._sequences.all_visible:
            self._sequences.now(self.connection()).tell(self.connection())
        return {"orderly": self._given_up, "confirmed": self._confirmed(until - time.monotonic(), bulk)}

    def confirm(self, patience_s: float) -> dict[str, Any]:
        """Wait until the peer has all writes so far, and return how long that took."""
        began = time.monotonic()
        ok = self._confirmed(patience_s, bulk=True)
        took_s = time.monotonic() - began
        return {
            "confirmed": ok,
            "took_s": took_s,
            "writable": fetch_one(self.connection(), "SELECT hsmx_cluster.writable()"),
        }

    def _confirmed(self, patience_s: float, bulk: bool) -> bool:
        slot = subscriptions.slot_of(SUBSCRIPTION, self.setup.peer_id)
        bulk_slot = None
        if bulk and subscriptions.has_bulk(self.setup.scope):
            bulk_slot = subscriptions.slot_of(SUBSCRIPTION_BULK, self.setup.peer_id)
        return promotion.confirmed(self.connection(), slot, patience_s, bulk_slot)

    def demote(self) -> dict[str, Any]:
        """Fence writes to shared data."""
        self.continuity.end_wait()
        self._demote(self.connection(), end_writes=not self._given_up)
        return {}

    def _demote(self, connection: Connection, end_writes: bool) -> None:
        if end_writes:
            self.commits.suspend()
            promotion.end_writes(connection, DEMOTE_TIMEOUT_S)
        self.commits.request(connection, False)

    def set_synchronous(self, on: bool) -> dict[str, Any]:
        """Request a commit mode. The event ``commit`` reports whether commits then wait."""
        if on:  # the peer must get this run's number before any synchronous write
            self._number()
        self.commits.request(self.connection(), on)
        return {"on": on}

    def _number(self) -> None:
        """Give this run, and each server start within it, a number that is replicated to the peer."""
        with self._numbering:
            if not self._numbered or not timelines.numbered(self.connection()):
                timelines.number(self.connection(), self.setup.node_id)
                self._numbered = True

    # -- periodic work -----------------------------------------------------------------------------------------

    def tend_active(self) -> dict[str, Any]:
        """On the active gateway: complete a takeover, and publish the sequence positions."""
        connection = self.connection()
        setup = self.setup
        if not promotion.settle(connection, setup.scope, setup.peer_id):
            return {}
        self._number()
        if self._sequences is not None:
            self._sequences = self._sequences.now(connection)
            self._sequences.tell(connection)
        connection.execute(b"DELETE FROM hsmx_cluster.commit_check", prepare=True)
        return {}

    def tend_passive(self) -> dict[str, Any]:
        """On the passive gateway: keep sequences ahead and the fork slots at the present position."""
        connection = self.connection()
        setup = self.setup
        timelines.begin(connection)
        self._read_only = []
        if self.commits.synchronous is not False and not fetch_one(connection, "SELECT hsmx_cluster.writable()"):
            self.demote()  # the server missed its demotion; commits would wait indefinitely
        if self._sequences is not None and not self.migrator.admits_sessions:
            self._sequences = self._sequences.now(connection)
            self._warm_up(self._sequences)
        streams = subscriptions.streams(connection)
        # A conflicting local row is never overwritten: an operator decides.
        self._stalled = self._stalls.look(streams, _boot_time_s()) and not is_conflict(checks.last_failure(connection))
        for stream in streams:
            if stream.reported_lsn != promotion.NOWHERE:
                self._applied[stream.name] = stream.reported_lsn
        # Until this gateway follows, its slots may hold unreplicated writes that must be quarantined.
        if self._follows(connection, streams) and not self.following.under_way():
            subscriptions.replace_lost_slots(connection, setup.scope, setup.peer_id)
            subscriptions.advance_slots(connection, setup.scope, setup.peer_id)
            if self._peer_here:
                self._flush_control.ensure_running()
                self._launcher.look(connection, streams, time.monotonic())
        return {"streams": [stream.__dict__ for stream in streams]}

    def _follows(self, connection: Connection, streams: Sequence[subscriptions.Stream]) -> bool:
        """Return whether every stream is followed. An interrupted rejoin leaves some disabled."""
        enabled = {stream.name for stream in streams if stream.enabled and not stream.altered}
        needed = set(subscriptions.subscriptions(self.setup.scope))
        if self.migrator.running:  # it leaves a mark in dirty_key, and may drop or rename the last bulk table
            return enabled >= needed
        return enabled == needed and not fetch_one(connection, "SELECT EXISTS (SELECT FROM hsmx_cluster.dirty_key)")

    def fork(self) -> dict[str, Any]:
        """Return the positions at which our data diverged, for the peer's rejoin. Refused until we are promoted."""
        connection = self.connection()
        setup = self.setup
        if not promotion.settle(connection, setup.scope, setup.peer_id):
            raise RequestRefused(
                Sentence("The active gateway's database is not writable yet."),
                Sentence("The gateway retries automatically."),
            )
        self._number()
        row = connection.execute(
            "SELECT term, coalesce(fork_lsn, '0/0')::text, coalesce(fork_bulk_lsn, '0/0')::text, "
            "coalesce(own_lsn, '0/0')::text, peer_id, %s::text FROM hsmx_cluster.node",
            (identity.system(connection),),
        ).fetchone()
        assert row is not None
        return dict(zip(("term", "lsn", "bulk_lsn", "own_lsn", "peer_id", "system"), row, strict=True))

    def follow(self, fork: dict[str, Any]) -> dict[str, Any]:
        """On the passive gateway: start following in the background. ``fork`` is the peer's :meth:`fork`."""
        setup = self.setup
        if setup.peer is None or not self._peer_dsn:
            raise RequestRefused(
                Sentence("The other gateway's database is not known yet."), Sentence("Try again in a moment.")
            )
        if fetch_one(self.connection(), "SELECT hsmx_cluster.writable()"):
            raise RequestRefused(Sentence("This gateway has become active."))
        self.migrator.resume(cut_off=False)  # the other gateway has taken over
        self.continuity.prepare_to_follow(self.connection(), fork.get("system", ""))
        self._applied = {}  # these positions may refer to another WAL history
        # fix that error first
        due = self._stalled and not self.following.state()["error"]
        self._stalled = False
        stalled = self._stalls.take(_boot_time_s()) if due else frozenset[str]()
        other = Other(setup.node_id, setup.peer_id, self._peer_dsn, self._peer_here, fork, stalled)
        return self.following.begin(other)

    def verify(self, mode: Mode = "requested") -> dict[str, Any]:
        """On the passive gateway: begin to compare the shared tables with the active one's."""
        setup = self.setup
        self._require_peer()
        if self.migrator.running and mode == "scheduled":
            return self.verifying.state()
        self.migrator.require_idle()
        return self.verifying.begin(self._open_peer, self._open, setup.scope, setup.node_id, mode)

    def look(self) -> dict[str, Any]:
        """Return the state of this gateway's database, for people."""
        connection = self.connection()
        with failures(Sentence("The state of the database cannot be read")):
            row = connection.execute(
                b"SELECT hsmx_cluster.writable(), current_setting('synchronous_standby_names'), "
                b"current_setting('server_version'), pg_database_size(current_database()), "
                b"current_setting('data_directory'), pg_conf_load_time()::text"
            ).fetchone()
        assert row is not None
        keys = ("writable", "synchronous_standby", "version", "size_bytes", "directory")
        *values, reloaded_at = row
        server = dict(zip(keys, values, strict=True))
        self.commits.notice_name(server["synchronous_standby"])
        self.audit.notice_reload(reloaded_at)
        self.migrator.expire(active=server["writable"])
        following = self.following.state()  # read first, or a run that ends meanwhile would be restarted
        streams = subscriptions.streams(connection)
        checked = self.checking.state()
        if self.migrator.running:
            checked |= {"findings": [], "renew": False}
        listening = not_listening(connection, self.setup.listen)
        condition = self.continuity.poll(connection)
        unproven = [FINDINGS[condition]] if condition in FINDINGS else self._read_only
        findings = (*unproven, *listening, *self.audit.findings(), *self.commits.findings())
        urgent = [finding.as_dict() for finding in findings]
        return {
            **server,
            "condition": condition,
            "commit": self.commits.observation(),
            "audit": self.audit.observation(),
            "streams": [stream.__dict__ for stream in streams],
            "follows": self._follows(connection, streams) and not self._stalled,
            "following": following,
            "outgoing": self.outgoing.poll(connection, self.setup, writable=row[0]).as_dict(),
            "quarantined": quarantine_store.waiting(connection),
            "kept_last": quarantine_store.newest(connection),
            "verify": self.verifying.state(),
            "checks": {**checked, "findings": [*checked["findings"], *urgent]},
        }


def _boot_time_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def verbs(replicator: Replicator) -> dict[str, Callable[..., dict[str, Any]]]:
    """Return the handler of each verb."""
    parts = (replicator.migrator, replicator.quarantine, replicator.applying)
    typed = WorkerDispatcher(*parts)
    same_name: tuple[Callable[..., dict[str, Any]], ...] = (
        replicator.stand_by,
        replicator.forget,
        replicator.facts,
        replicator.survey,
        replicator.count_rows,
        replicator.layouts,
        replicator.expanded_scope,
        replicator.still_shared,
        replicator.renew_secrets,
        replicator.check,
        replicator.promote,
        replicator.renew,
        replicator.keep,
        replicator.confirm,
        replicator.demote,
        replicator.set_synchronous,
        replicator.tend_active,
        replicator.tend_passive,
        replicator.reach,
        replicator.fork,
        replicator.look,
        replicator.follow,
        replicator.verify,
        replicator.is_synchronous,
    )
    return {
        **{method.__name__: method for method in same_name},
        "configure": lambda setup, keep_lease: replicator.configure(config_from(setup), keep_lease),
        "condition": lambda: {"condition": replicator.continuity.condition},
        "yield": replicator.yield_data,
        **{name: verb for part in parts for name, verb in getattr(part, "verbs", dict)().items()},
        **{
            name: lambda _name=name, **arguments: typed.dispatch(typed.read(_name, arguments)) or {}
            for name in typed._handlers
        },
    }


class ReplicationWorker:
    """Serves the agent's verbs on two sockets.

    The *prompt* socket carries the failover verbs, in order, and the reports on the follower. The *patient* socket
    carries everything else.
    """

    def __init__(self, prompt: AgentSocket, patient: AgentSocket) -> None:
        self._replicator = Replicator()
        self._verbs = verbs(self._replicator)
        self._prompt = prompt
        self._patient = patient
        self._watching = threading.Event()

    def run(self) -> None:
        """Serve both sockets. Ends the process when the agent has closed one of them."""
        threading.Thread(target=self._serve, args=(self._patient,), name="patient", daemon=True).start()
        threading.Thread(target=self._watch, name="watch", daemon=True).start()
        threading.Thread(target=self._control_commits, name="commit control", daemon=True).start()
        threading.Thread(target=self._replicator.audit.run, name="audit", daemon=True).start()
        self._serve(self._prompt)

    def _control_commits(self) -> None:
        try:
            self._replicator.commits.run(self._report_commit)
        except Exception:
            log.exception("The commit mode is no longer checked")
            os._exit(1)  # the agent starts another replicator

    def _report_commit(self, waited: bool) -> None:
        if self._replicator.setup.commit_events:
            self._prompt.write({"event": "commit", "waited": waited})

    def _serve(self, line: AgentSocket) -> None:
        while (message := line.read()) is not None:
            answer = self._carry_out(message)
            asked = {"id": message["id"], "verb": message["verb"], "term": message["arguments"].get("term")}
            line.write(asked | answer)
            if self._replicator.continuity.replaced:
                log.warning("The database has been replaced. The replicator starts again")
                break
        os._exit(0)

    def _carry_out(self, message: dict[str, Any]) -> dict[str, Any]:
        verb = message["verb"]
        try:
            age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - message["at"]
            if age_s > message.get("within_s", STALE_S) and verb not in ALWAYS:
                raise RequestRefused(
                    Sentence(
                        "The database was stalled for %(seconds)s s, so the request expired.", seconds=f"{age_s:.1f}"
                    )
                )
            with failures(Sentence("The database operation failed")):
                result = self._verbs[verb](**message["arguments"])
        except ClusterError as error:
            return {"ok": False, "error": error.as_dict()}
        except Exception as error:
            log.exception("Verb %s failed", verb)
            return {"ok": False, "error": explained(error).as_dict()}
        if verb in ("promote", "renew"):
            self._watching.set()
        elif verb in ("yield", "demote", "forget"):
            self._watching.clear()
        return {"ok": True, "result": result}

    def _watch(self) -> None:
        """Report the follower's state while this gateway is active."""
        while self._watching.wait():
            time.sleep(WATCH_INTERVAL_S)
            try:
                found = self._replicator.watch.look()
                found["lag_bytes"] = max(found["lag_bytes"], self._replicator.outgoing.lag_bytes)
            except Exception as error:
                log.debug("The passive gateway's replication state cannot be read: %s", error)
                found = {
                    "streaming": False,
                    "caught_up": False,
                    "filled": True,
                    "lag_bytes": 0,
                    "kept_bytes": 0,
                    "wal_status": "",
                    "brake_ms": 0,
                }
            if self._watching.is_set():
                self._prompt.write({"event": "follower", **found})


def main() -> None:
    # The host may set these for connections of its own, PGHOSTADDR or PGSERVICE for example.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]
    ReplicationWorker(*sockets_to_agent()).run()
