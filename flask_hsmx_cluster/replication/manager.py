"""Replication in the agent: which database follows which, and over which link."""

from __future__ import annotations

import hashlib
import hmac
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import WorkerManager, problem_status
from ..agent.scheduler import Periodic
from ..agent.workers import ReplicatorProcess
from ..core.health.snapshot import Snapshot
from ..core.health.status import provides
from ..errors import ClusterError, Finding, PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s
from ..logs import Trouble
from ..peer.http_client import PeerRoute
from ..peer.rpc import PeerRPC
from ..readiness import Proof
from ..sentence import Sentence, joined
from ..settings.model import Settings
from . import api, peer_replies, preflight
from .alarms import DataChecks
from .condition import CENSUS_FILE, ROWS_LOST, Condition
from .config import Credentials
from .pair_scope import PairScope
from .preflight import DatabaseFacts
from .scope import Scope
from .table_schema import Layout

#: A link must have worked this long before the data goes back to it, s.
SOUND_AFTER_S = 10.0
#: How long the peer's former addresses stay admitted, s. Its database switches later, and a session that is cut off
#: reconnects only after 5 s.
FORMER_S = 30.0
log = logging.getLogger(__name__)
#: The agent's credentials for the database, in the state directory; ``flask cluster database prepare`` writes it.
CREDENTIALS = "database.json"
SET_UP_INTERVAL_S = 2.0
#: A failed set-up is repeated after this multiple of its duration. Writers queue behind one that waits for a lock.
RETRY_FACTOR = 5
#: A database that is prepared later is noticed after this time at the latest, s.
NOTICE_INTERVAL_S = 5.0
TEND_INTERVAL_S = 1.0
FOLLOW_INTERVAL_S = 1.0
#: How long a join waits for replication to begin, s.
FIRST_STEPS_S = 15.0
FIRST_STEPS_INTERVAL_S = 0.5
CHECK_INTERVAL_S = 60.0
COMPARE_INTERVAL_S = 1.0
#: How often the peer's facts are requested, s. Alarms are sent at once.
FACTS_INTERVAL_S = 10.0
#: Timeouts of the first request for facts and of retries, s. The peer's web app may be busy with guests.
ASK_S = 3.0
ASK_AGAIN_S = 15.0
#: A requested failover blocks writes only after the peer has confirmed a test write within this time, s.
WARM_S = 0.1
#: Timeouts of that warm-up, and of each of its writes, s.
MAX_WARM_UP_S = 5.0
MAX_CONFIRM_S = 1.0
WARM_UP_INTERVAL_S = 0.1
LINK_INTERVAL_S = 0.5


def link_addresses(settings: Settings, node_id: str) -> list[str]:
    """Return a gateway's addresses on the links that carry data, sync first."""
    links = [link for kind in ("sync", "backup") for link in settings.links if link.kind == kind]
    return [str(link.ends[node_id].address.ip) for link in links if node_id in link.ends]


class DataLinks:
    """Chooses the best link that carries heartbeats, and returns to a better link once it is stable."""

    def __init__(self) -> None:
        self._down_at: dict[str, float] = {}
        self._peer = ""
        self._had_at: dict[str, float] = {}

    def former(self, peer: str, addresses: Sequence[str], there: Sequence[str], now: float) -> list[str]:
        """Return the peer's previous addresses, from which it may still connect.

        :param peer: its node id.
        :param addresses: those that it has by the settings in force here.
        :param there: those that it has in force still, if the links are being changed.
        :param now: boot time, s.
        """
        if peer != self._peer:
            self._peer = peer
            self._had_at = {}
        self._had_at |= dict.fromkeys((*addresses, *there), now)
        return [address for address, at in self._had_at.items() if address not in addresses and now - at < FORMER_S]

    def order(self, addresses: Sequence[str], states: Mapping[str, str], now: float) -> list[str]:
        """Return the other gateway's addresses in the order in which its database is to be reached.

        :param addresses: the best link's first.
        :param states: state of the heartbeat's path to each of them: ``up``, ``down``, ``unknown``.
        :param now: boot time, s.
        """
        for address, state in states.items():
            if state == "down":
                self._down_at[address] = now
        down = [address for address in addresses if now - self._down_at.get(address, float("-inf")) < SOUND_AFTER_S]
        # If all are down, none is better than another.
        return (
            [*(address for address in addresses if address not in down), *down]
            if len(down) < len(addresses)
            else [*addresses]
        )


def database_is_prepared(state_dir: str) -> bool:
    """Return whether the database is prepared, and therefore shared."""
    return (Path(state_dir) / CREDENTIALS).exists()


class ReplicationManager(WorkerManager[ReplicatorProcess]):
    """Configures the replicator from the applied settings, and starts replication on a passive gateway.

    A database that is prepared after the agent's start is noticed.
    """

    NOT_READY = logging.WARNING, "The database is not ready yet"

    def __init__(
        self, cluster: Cluster, rpc: PeerRPC, worker: ReplicatorProcess, started: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__(worker, started)
        self._cluster = cluster
        self._rpc = rpc
        self._peer_facts: dict[str, Any] | None = None
        self._unseen: ClusterError | None = None
        declared = Scope.from_json(cluster.config.scope) if cluster.config.scope else Scope(())
        self._pair_scope = PairScope(declared, self._still_shared)
        self._checks = DataChecks(cluster, worker, lambda: self._scope, self._pair_scope.alarms)
        self.registry = self._checks.registry
        self._facts_at = float("-inf")
        self._condition = Condition.SOUND
        self._when_shared: list[Callable[[], None]] = []
        self._renewed = 0  # the number of the last check whose findings were acted on
        self._restored_at = float("-inf")
        self._failure: ClusterError | None = None  # of the last set-up; the replicator does not audit after one
        self._retry_at = 0.0
        self._creating = False
        self._parted = ""  # the verb sent to the replicator since this gateway is outside of a cluster
        self._reapply_due = False  # the heartbeat loop does not know yet that the database is shared
        self._links = DataLinks()
        self._strange = Trouble(log, "The other gateway's database is known")
        self._facts_timeout_s = ASK_S
        rpc.handle("data_facts", lambda _sender, _arguments: self._facts())
        rpc.handle("data_alarms", self._on_alarms)
        rpc.handle("data_fork", lambda _sender, _arguments: self._fork())

    # -- jobs -------------------------------------------------------------------------------------------------

    def periodic_jobs(self) -> Periodic:
        name = Sentence("replication: set-up")
        return {name: (lambda: SET_UP_INTERVAL_S if self.shared else NOTICE_INTERVAL_S, self.set_up)}

    def when_shared(self, call: Callable[[], None]) -> None:
        """Call back as soon as the database is shared. No other job runs before that."""
        if self.shared:
            call()
        else:
            self._when_shared.append(call)

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        self.when_shared(lambda: schedule(self.data_jobs()))
        schedule(self.periodic_jobs())

    def notice_leave(self) -> None:
        self.set_up()

    def directories(self) -> list[str]:
        return [directory] if (directory := self.directory()) else []

    def database_fault(self) -> str:
        return "" if self.is_healthy() else Sentence("it answers, but its shared data cannot be used")

    @provides(api.STATUS)
    def section(self, snapshot: Snapshot) -> dict[str, Any] | None:
        return {**self.status(), **snapshot["data"], "quarantine": []} if self.shared else None

    def data_jobs(self) -> Periodic:
        """Return the jobs that start once the database is shared."""
        return {
            Sentence("replication: positions"): (TEND_INTERVAL_S, self.tend),
            Sentence("replication: follow"): (FOLLOW_INTERVAL_S, self.follow),
            Sentence("replication: checks"): (CHECK_INTERVAL_S, self.check),
            Sentence("replication: compare declarations"): (COMPARE_INTERVAL_S, self.compare),
            Sentence("replication: link"): (LINK_INTERVAL_S, self.choose_link),
        }

    @property
    def shared(self) -> bool:
        """Whether the database is shared, as far as was noticed."""
        return self._worker.shared

    def notice(self) -> bool:
        """Check whether the database has been prepared by now, and return whether it is shared."""
        if not self._worker.shared and database_is_prepared(self._cluster.config.state_dir):
            log.info("The database has been prepared and is now shared")
            self._worker.shared = self._reapply_due = True
            for call in self._when_shared:
                call()
        return self._worker.shared

    def _first_set_up(self) -> None:
        if self.shared:
            self.set_up()

    def set_up(self) -> str:
        """Start the replicator if necessary, and send it the changed configuration."""
        if not self.notice():
            return Sentence("the database is not shared")
        with self._setting_up():
            result = self._set_up()
        if self._reapply_due:
            self._cluster.reapply()  # from now on a term grants the right to write
            self._reapply_due = False
        return result

    def _set_up(self) -> str:
        found = self._credentials()
        self._ensure_running()
        self._update_scope()
        revision_state = self._cluster.revision_state()
        if revision_state is None:
            if self._creating:
                return Sentence("a cluster is being created")
            # A gateway that stays out, perhaps until its network cards appear, has not left and needs its state again.
            verb = "stand_by" if self._cluster.store.revision_state() is not None else "forget"
            if self._parted != verb:  # perhaps an earlier process left the cluster, and ended before this was done
                if verb == "forget":
                    Path(self._cluster.config.state_dir, CENSUS_FILE).unlink(missing_ok=True)
                self._worker.ask(verb, dsn=found.dsn, node_id=self._cluster.node_id)
                self._in_force = self._peer_facts = None
                self._parted = verb
            self._checks.forget()
            return Sentence("not in a cluster")
        wanted = self._wanted(
            found.dsn, self._peer(), link_addresses(revision_state.applied.settings, self._cluster.node_id)
        )
        if wanted != self._in_force:
            keep = self._cluster.role() == "active" or self._in_force is None
            self._parted = ""
            self._configure(wanted, 60.0, keep_lease=keep)
            self._worker.ask("check", passive=self._cluster.role() == "passive")
        elif self._failure is not None:
            if boot_time_s() < self._retry_at:
                raise self._failure
            self._configure(wanted, 60.0, keep_lease=True)
        self._renew(self._shown.get("checks", {}))  # a stalled apply worker must not wait for the next check
        self._restore_publications()
        return Sentence("OK")

    def _configure(self, setup: dict[str, Any], timeout_s: float, **options: Any) -> None:
        began = boot_time_s()
        try:
            super()._configure(setup, timeout_s, **options)
        except ClusterError as error:
            now = boot_time_s()
            self._failure = error
            self._retry_at = now + min(RETRY_FACTOR * (now - began), CHECK_INTERVAL_S)
            raise
        self._failure = None

    def _renew(self, checked: Mapping[str, Any]) -> None:
        """Recreate publications and write fences, once, if a check finds that a migration requires it."""
        if checked.get("renew") and checked["number"] != self._renewed and self._in_force is not None:
            self._renewed = checked["number"]
            self._configure(self._in_force, 60.0, keep_lease=True)

    def _restore_publications(self) -> None:
        """Recreate the publications if somebody has changed them since they were last created."""
        outgoing = self._shown.get("outgoing")
        if outgoing and outgoing["altered"] and outgoing["observed_at"] > self._restored_at and self._in_force:
            self._configure(self._in_force, 60.0, keep_lease=True)
            self._restored_at = boot_time_s()

    @contextmanager
    def ready_alone(self) -> Iterator[None]:
        """Set up a shared database before this gateway becomes active in a cluster that it creates.

        :raises ClusterError: the database does not meet the requirements.
        """
        if not self.notice():
            yield
            return
        with self._lock:
            self._renew_secrets()
            wanted = self._wanted(self._credentials().dsn, None, [])
            self._parted = ""
            self._configure(wanted, 60.0, keep_lease=False)
            self._creating = True  # the job that looks meanwhile finds no cluster yet
        try:
            yield
        finally:
            self._creating = False

    def _wanted(self, dsn: str, peer: dict[str, Any] | None, listen: list[str]) -> dict[str, Any]:
        return {
            "dsn": dsn,
            "node_id": self._cluster.node_id,
            "name": self._cluster.config.node_name,
            "peer": peer,
            "declared": self._scope.to_json(),
            "scope": self._scope.basic().to_json(),  # for a replicator of version 0.1, after a downgrade
            "synchronous": self._cluster.config.synchronous,
            "listen": listen,
            "host_url": self._cluster.config.database_url or "",
            "commit_events": True,
            "state_dir": str(self._cluster.config.state_dir),
        }

    def _peer(self) -> dict[str, Any] | None:
        """Return what is known of the other gateway's database."""
        cluster = self._cluster
        revision_state = cluster.require_revision_state()
        settings = revision_state.applied.settings
        peer = settings.peer_of(cluster.node_id)
        if peer is None:
            self._peer_facts = None
            return None
        facts = self._ask_facts(peer.node_id)
        addresses = link_addresses(settings, peer.node_id)
        former = link_addresses(revision_state.there.settings, peer.node_id) if revision_state.there else []
        return {
            "node_id": peer.node_id,
            "name": peer.name,
            "addresses": addresses,
            "former": self._links.former(peer.node_id, addresses, former, boot_time_s()),
            "port": facts["port"] if facts else 5432,
            "database": facts["database"] if facts else "",
            "certificate": facts["certificate"] if facts else "",
            "system": facts["system"] if facts else "",
            "password": self._password(peer.node_id),
            "own_password": self._password(cluster.node_id),
        }

    def _ask_facts(self, peer_id: str) -> dict[str, Any] | None:
        if self._peer_facts is None or self._peer_facts["node_id"] != peer_id:
            try:
                answer = self._rpc.ask("data_facts", self._facts_timeout_s)
                self._peer_facts = {**peer_replies.facts(answer), "node_id": peer_id}
            except ClusterError as error:
                self._strange.failed(f"The other gateway's database is not known yet: {error.message}")
                self._peer_facts = None
                self._facts_timeout_s = ASK_AGAIN_S
            else:
                self._strange.over()
                self._facts_timeout_s = ASK_S
        return self._peer_facts

    def _password(self, server: str) -> str:
        """Return the password for the other gateway at a server: both can derive it, so it never travels."""
        key = self._cluster.signing_key()
        return hmac.digest(key.secret, b"postgresql " + server.encode(), hashlib.sha256).hex()

    def tend(self) -> str:
        """Run the replicator's periodic work for the role, and fetch its report."""
        if self._in_force is None:
            self._ask_condition()
            self.update_alarms()
            return self._problem.message if self._problem else Sentence("not set up yet")
        peer = self._cluster.heartbeat.snapshot()["peer"]
        role = self._cluster.role()
        try:
            if role == "active":
                self._worker.ask("tend_active")
            elif role == "passive":
                self._worker.ask("tend_passive")
            self._shown = self._worker.ask("look")
            self._checks.seen(self._shown, role, peer["role"] if peer else "")
            self._condition = Condition(self._shown.get("condition", Condition.SOUND))
            self._unseen = None
        except ClusterError as error:  # the last report is outdated
            self._unseen = error
            self._ask_condition()
            raise
        finally:
            self.update_alarms()
        return Sentence("synchronous") if self._shown["synchronous_standby"] else Sentence("OK")

    def _ask_condition(self) -> None:
        """Fetch the database's condition while there is no report. Without an answer the last one stands."""
        if self._cluster.revision_state() is None:
            self._condition = Condition.SOUND
        elif self._problem or self._unseen:
            with suppress(ClusterError):
                reply = self._worker.ask("condition", TEND_INTERVAL_S)
                self._condition = Condition(reply.get("condition", self._condition))

    def is_healthy(self) -> bool:
        """Return whether the database could serve, as far as the replicator knows. Never waits."""
        peer_lost_rows = any(alarm.key == f"peer_{ROWS_LOST.key}" for alarm in self.registry.raised())
        return self._condition.is_healthy(peer_lost_rows)

    def follow(self) -> str:
        """On the passive gateway: start replication unless it is running."""
        if self._in_force is None or self._in_force["peer"] is None:
            return Sentence("no other gateway")
        if self._cluster.role() != "passive":
            return Sentence("this gateway is not passive")
        shown = self._shown
        if shown.get("following", {}).get("under_way"):
            return str(shown["following"]["step"])
        if shown.get("follows") and not shown["following"]["error"]:
            return Sentence("replicating")
        fork = peer_replies.fork(self._rpc.ask("data_fork", 5.0))
        if fork["role"] != "active":
            return Sentence("the other gateway is not active")
        self._worker.ask("follow", fork={key: fork[key] for key in ("term", "lsn", "bulk_lsn", "own_lsn", "system")})
        self._shown = self._worker.ask("look")
        return Sentence("starting replication")

    def first_steps(self) -> list[Finding]:
        """After joining: wait for the initial copy to start, and return what prevents it."""
        if not self.notice():
            return []
        deadline = time.monotonic() + FIRST_STEPS_S
        self._shown = {}  # it may be of a former cluster
        while time.monotonic() < deadline:
            if self._shown.get("follows") or self._shown.get("following", {}).get("tables"):
                return []
            time.sleep(FIRST_STEPS_INTERVAL_S)
        status = self.status()
        following = status.get("following", {})
        why = status["problem"] or following.get("error") or following.get("step")
        why = why or Sentence("nothing has been copied yet")
        retried = Sentence("The gateway retries automatically. `flask cluster status` shows the progress.")
        return [
            Finding(
                "not_following",
                Sentence("The other gateway's data is not replicated to this gateway yet: %(why)s", why=why),
                status["remedy"] or following.get("remedy") or retried,
                blocking=False,
            )
        ]

    def check(self) -> str:
        """Check the database for effects of a migration, an operator or a full disk."""
        if self._in_force is None:
            return Sentence("not set up yet")
        found = self._checks.run(self._cluster.role())
        with self._lock:
            self._renew(found)
        if found["error"]:
            raise RequestRefused(found["error"])
        findings = Sentence("findings: %(n)s", n=len(found["findings"])) if found["findings"] else ""
        return joined([*found["done"], findings], "; ") or Sentence("OK")

    def choose_link(self) -> str:
        """On the passive gateway: let the data come over a link that carries heartbeats and large packets."""
        peer = self._in_force["peer"] if self._in_force else None
        if peer is None:
            return Sentence("no other gateway")
        paths = self._cluster.heartbeat.snapshot()["paths"]
        states = {path["remote"]: path["state"] for path in paths}
        avoided = {path["remote"] for path in paths if path["kind"] in self._cluster.avoided}
        addresses = sorted(peer["addresses"], key=lambda address: address in avoided)
        order = self._links.order(addresses, {address: states.get(address, "") for address in addresses}, boot_time_s())
        if self._cluster.role() == "passive":
            self._worker.ask("reach", addresses=order)
        return Sentence("via %(address)s", address=order[0])

    def compare(self) -> str:
        """Send our alarms to the peer and fetch its scope, which an upgrade or a replacement may change."""
        if self._in_force is None or self._in_force["peer"] is None:
            self._checks.peer_silent(gone=True)
            return Sentence("no other gateway")
        try:
            if (alarms := self._checks.own_alarms()) != self._checks.last_sent:
                self._checks.last_sent = alarms
                self._rpc.ask("data_alarms", 3.0, alarms=alarms)
            if (now := boot_time_s()) - self._facts_at < FACTS_INTERVAL_S:
                return Sentence("OK")
            self._facts_at = now
            facts = peer_replies.facts(self._rpc.ask("data_facts", 3.0))
        except PeerUnavailable as error:
            self._checks.peer_silent()
            return error.message
        self._checks.take_peer_facts(facts)
        with self._lock:
            if self._peer_facts is not None:
                self._peer_facts = {**facts, "node_id": self._peer_facts["node_id"]}
        return Sentence("OK")

    def proofs(self) -> Iterable[Proof]:
        revision_state = self._cluster.revision_state()
        if (
            not self.shared
            or revision_state is None
            or revision_state.applied.settings.peer_of(self._cluster.node_id) is None
        ):
            return ()
        return list(self._checks.proofs())

    def update_alarms(self) -> None:
        problem = self._problem or self._unseen
        formed = self._cluster.revision_state() is not None
        self._checks.update((problem.message, problem.remedy) if problem and formed else None)

    # -- before a cluster is formed ----------------------------------------------------------------------------

    def survey(self, settings: Settings) -> DatabaseFacts | None:
        """Return the database's facts; None if it is not shared. A failure becomes a finding.

        :param settings: they give the addresses on which it must listen.
        """
        if not self.notice():
            return None
        node_id = self._cluster.node_id
        links = [link for link in settings.links if link.kind in ("sync", "backup") and node_id in link.ends]
        try:
            answer = self._ask_unformed("survey", listen=[str(link.ends[node_id].address.ip) for link in links])
            return DatabaseFacts.from_dict(answer)
        except ClusterError as error:
            return preflight.unknown(error)

    def preflight(self, settings: Settings) -> list[Finding]:
        """Return what keeps this gateway's database from being shared."""
        gateway = preflight.GatewayData(self._cluster.config.node_name, self.survey(settings))
        return list(preflight.check_own(gateway))

    def count_rows(self) -> Any:
        """Return the number of rows by shared table; None if the database is not shared.

        :raises ClusterError: the database does not answer.
        """
        return self._ask_unformed("count_rows").get("rows") if self.notice() else None

    def layouts(self, names: Sequence[str]) -> dict[str, Layout]:
        """Return the layouts of the named shared tables.

        :raises ClusterError: the database does not answer.
        """
        return preflight.layouts_from(self._ask_unformed("layouts", names=list(names))["layouts"])

    def renew_secrets(self) -> None:
        """Give the database a new certificate and password before joining: a firmware image's are not secret.

        :raises ClusterError: the database does not answer.
        """
        if self.notice():
            with self._lock:
                self._renew_secrets()

    def _renew_secrets(self) -> None:
        self._ensure_running()
        path = Path(self._cluster.config.state_dir) / CREDENTIALS
        self._worker.ask("renew_secrets", dsn=self._credentials().dsn, path=str(path))

    def _ask_unformed(self, verb: str, **arguments: Any) -> dict[str, Any]:
        """Send a request that needs no configuration."""
        with self._lock:
            self._ensure_running()
            self._update_scope()
            return self._worker.ask(verb, dsn=self._credentials().dsn, scope=self._scope.to_json(), **arguments)

    # -- the scope --------------------------------------------------------------------------------------------

    @property
    def _scope(self) -> Scope:
        return self._pair_scope.current

    def expanded_scope(self) -> dict[str, Any]:
        """Return this pair's scope as JSON, with the tables that its patterns cover."""
        return self._ask_unformed("expanded_scope")

    def _update_scope(self) -> None:
        if self._pair_scope.depends_on_peer:
            revision_state = self._cluster.store.revision_state()  # a gateway that stays out has not left
            peer = revision_state.applied.settings.peer_of(self._cluster.node_id) if revision_state else None
            self._pair_scope.update(peer.node_id if peer else "")

    def _still_shared(self, peer_id: str) -> list[str]:
        scope = self._pair_scope.declared.to_json()
        dsn = self._credentials().dsn
        reply = self._worker.ask("still_shared", dsn=dsn, scope=scope, node_id=self._cluster.node_id, peer_id=peer_id)
        return list(reply["tables"])

    # -- before a requested failover -------------------------------------------------------------------------

    def prepare_handover(self) -> None:
        """On the active gateway, before a requested failover: wait until the peer confirms both streams quickly.

        Writes continue meanwhile. If the database itself has failed, the failover needs no confirmation.

        :raises RequestRefused: the peer does not keep up.
        """
        if self._in_force is None or self._cluster.role() != "active":
            return
        deadline = time.monotonic() + MAX_WARM_UP_S
        while True:
            try:
                answer = self._worker.ask("confirm", MAX_WARM_UP_S, patience_s=MAX_CONFIRM_S)
            except ClusterError as error:
                log.warning("The failover proceeds without a test write: %s", error.message)
                return
            if not answer["writable"] or (answer["confirmed"] and answer["took_s"] < WARM_S):
                return
            if time.monotonic() > deadline:
                break
            time.sleep(WARM_UP_INTERVAL_S)
        peer = self._cluster.require_revision_state().applied.settings.peer_of(self._cluster.node_id)
        name = peer.name if peer else Sentence("The other gateway")
        seconds = f"{answer['took_s']:.2f}"
        slow = Sentence(
            "%(name)s confirms writes too slowly for a failover: for %(limit)s s, no write took less than %(fast)s s.",
            name=name,
            limit=f"{MAX_WARM_UP_S:.0f}",
            fast=WARM_S,
        )
        if answer["confirmed"]:
            last = Sentence("The last write took %(seconds)s s.", seconds=seconds)
        else:
            last = Sentence("The last write was still unconfirmed after %(seconds)s s.", seconds=seconds)
        raise RequestRefused(
            joined([slow, last]),
            Sentence(
                "No write was refused. Check that replication is running, and try again when the "
                "gateways are less busy."
            ),
        )

    # -- status and the peer's requests -------------------------------------------------------------------------

    def seen(self) -> dict[str, Any]:
        """Return the replicator's last report; empty before the first."""
        return self._shown

    def status(self) -> dict[str, Any]:
        """Return what the verb ``status`` shows of the data."""
        return {**self._shown, "set_up": self._in_force is not None, **problem_status(self._problem or self._unseen)}

    def directory(self) -> str:
        """Return PostgreSQL's data directory; "" if it is not known yet."""
        return str(self._shown.get("directory", ""))

    def check_links(self, routes: Mapping[str, PeerRoute], peer: str) -> Iterator[Finding]:
        """Check that both databases are reachable over the links that will change.

        :param routes: by kind of link, with the new addresses.
        :param peer: name of the other gateway.
        """
        if not routes or self._in_force is None or self._peer_facts is None:
            return
        yield from preflight.check_port(routes, self._peer_facts["port"], peer)
        own = {kind: PeerRoute(route.local, route.local) for kind, route in routes.items()}
        yield from preflight.check_port(own, self._facts()["port"], self._cluster.config.node_name)

    def _facts(self) -> dict[str, Any]:
        found = self._credentials()
        answer = self._worker.ask("facts", dsn=found.dsn, certificate=found.certificate)
        self._update_scope()
        return {**answer, "scope": self._scope.digests(), "alarms": self._checks.own_alarms()}

    def _credentials(self) -> Credentials:
        found = Credentials.load(Path(self._cluster.config.state_dir) / CREDENTIALS)
        if found is None:
            raise RequestRefused(
                Sentence("This gateway's database has not been prepared."),
                Sentence("Run `flask cluster database prepare` as root."),
            )
        return found

    def _on_alarms(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        try:
            alarms = [peer_replies.alarm(alarm) for alarm in arguments["alarms"][:8]]
        except (KeyError, TypeError):
            raise RequestRefused(
                Sentence("The alarms cannot be read."), Sentence("Check that both gateways run the same firmware.")
            ) from None
        self._checks.take_peer_alarms(alarms)
        return {}

    def _fork(self) -> dict[str, Any]:
        role = self._cluster.role()
        if role != "active":
            return {"role": role, "term": 0, "lsn": "0/0", "bulk_lsn": "0/0", "own_lsn": "0/0", "system": "0"}
        self._facts_at = float("-inf")  # the peer may follow with another database
        return {**self._worker.ask("fork"), "role": role}
