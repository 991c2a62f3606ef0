"""The verbs: what the control socket can ask of this gateway's agent, with validated arguments."""

from __future__ import annotations

import base64
import copy
import logging
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any

from ..alarms import AlarmRegistry
from ..arbiter.manager import ArbiterManager
from ..control import MAX_MAINTENANCE_S
from ..decision.graceful_restart import RESTART_S
from ..errors import ChecksFailed, ClusterError, Finding, PeerUnavailable, Replaced, RequestRefused
from ..files.manager import FilesManager, FilesVerbs
from ..firewall.manager import FirewallManager
from ..heartbeat.interface import HeartbeatService
from ..heartbeat.topology import Membership
from ..heartbeat.worker_clients import ServicesClient, ServicesProcess
from ..interfaces.manager import AddressSetter
from ..interfaces.other_managers import WATCH_EVERY_S, ManagersWatch
from ..linux.clock import Moment, boot_time_s
from ..notify.manager import NotifyManager
from ..peer import http_client
from ..peer.invitation import Creator, ends_from
from ..peer.join import Joining
from ..peer.leave import Leaving
from ..peer.path_mtu import PathMtu
from ..peer.rpc import PeerRPC
from ..pppoe.manager import PPPoEManager
from ..preflight import checks
from ..preflight.runner import LocalPreflight
from ..renewal.manager import RenewalManager, RenewalVerbs
from ..replication.manager import ReplicationManager
from ..replication.quarantine.admin import DataAdmin, DataVerbs
from ..services.conntrack_monitor import ConntrackMonitor
from ..services.manager import ServicesManager
from ..settings import revisions
from ..settings import rules as settings_rules
from ..settings.model import from_dict, to_dict
from ..settings.revisions import Heads
from ..settings.sync import SettingsSync, filled
from ..version import PROTOCOL, __version__
from . import alarms
from .cluster import Cluster, new_key
from .config import AgentConfig
from .event_log import AlarmLog
from .scheduler import Periodic
from .store.store import NodeStore, wall_time
from .workers import FilesProcess, ReplicatorProcess

log = logging.getLogger(__name__)

#: Characters of one answer to the verb ``events``; JSON may need twice as much.
MAX_EVENTS_SIZE = 200_000
#: Periods of the jobs, s.
DELIVER_EVERY_S = 5.0
FINISH_EVERY_S = 10.0
IN_FORCE_EVERY_S = 5.0
OWN_ADDRESSES_EVERY_S = 5.0
PREFERRED_EVERY_S = 5.0
HOUSEKEEPING_EVERY_S = 60.0
ALARMS_EVERY_S = 5.0


class AgentAPI(DataVerbs, FilesVerbs, RenewalVerbs):
    """Carries out the verbs. Thread-safe: each caller has its own thread.

    :param job_report: returns the agent's periodic jobs as the verb ``status`` shows them.
    :param post: sends bytes to the other gateway; replaced in tests.
    :param link: the replicator, which also knows whether the database is shared; None: it never is.
    :param services: the process of services and hooks and the loop's hand on it; None: nothing follows the role.
    :param files: the process of files; None: none are kept as one.
    :param soon: has one of the jobs run now.
    :param hand: sets own addresses; replaced in tests.
    :param arbiter: a third party that is asked in doubt; None: there is none.
    :param leave: ends this process, and nothing else.
    """

    def __init__(
        self,
        config: AgentConfig,
        store: NodeStore,
        hot: HeartbeatService,
        job_report: Callable[[], list[dict[str, Any]]] = list,
        post: http_client.Post = http_client.post,
        link: ReplicatorProcess | None = None,
        services: tuple[ServicesProcess, ServicesClient] | None = None,
        hand: AddressSetter | None = None,
        files: FilesProcess | None = None,
        soon: Callable[[str], None] = lambda _name: None,
        arbiter: ArbiterManager | None = None,
        leave: Callable[[], None] = lambda: None,
    ) -> None:
        self._config = config
        self._store = store
        self._hot = hot
        self._leave = leave
        self._job_report = job_report
        self._arbiter = arbiter
        self._cluster = Cluster(config, store, hot, hand)
        self._exchange = PeerRPC(self._cluster, post)
        self._path_mtu = PathMtu(self._cluster, self._exchange, soon)
        self._data = ReplicationManager(self._cluster, self._exchange, link, hot.listen_to_children) if link else None
        check_data = self._data.check_links if self._data else lambda _routes, _peer: iter(())
        self._revisions = SettingsSync(self._cluster, self._exchange, check_data)
        self._desk = DataAdmin(self._cluster, self._exchange, link, self._data.seen) if link and self._data else None
        self._services = ServicesManager(self._cluster, *services, hot.listen_to_children) if services else None
        if self._services:
            self._services.watch_guests(self._exchange)
        self._pppoe = PPPoEManager(self._cluster, self._exchange, self._services) if self._services else None
        self._conntrack = (
            ConntrackMonitor(self._cluster, self._exchange, self._services.shown) if self._services else None
        )
        self._notifier = NotifyManager(self._cluster, self._exchange, self.situation)
        self._firewall = FirewallManager(self._cluster, self._exchange, lambda: bool(self._data and self._data.shared))
        self._preflight = LocalPreflight(self._cluster, self._firewall, self._path_mtu, self._data, arbiter)
        self._files = FilesManager(self._cluster, self._exchange, files, soon) if files and config.files else None
        data_alarms = self._data.registry.raised if self._data else list
        self._renewal = RenewalManager(self._cluster, self._exchange, data_alarms, soon)
        self._creator = Creator(self._cluster, self._exchange, self._data)
        self._joining = Joining(self._cluster, self._exchange, post, self._data)
        self._leaving = Leaving(self._cluster, self._exchange, self._creator, self._hand_over)
        self._rehearse: Callable[[], None] = self._data.rehearse_handover if self._data else lambda: None
        self._managers = ManagersWatch()
        self._alarm_log = AlarmLog()
        self._ages = AlarmRegistry()
        self._started_at = boot_time_s()
        self._out_of_force: ClusterError | None = None  # why the settings are not in force, if they are not
        self._exchange.handle("hello", lambda _sender, _arguments: {})
        self._exchange.handle("failover", lambda _sender, _arguments: self._hand_over())

    # -- start and jobs ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """Come up as what this gateway was: find out who it is, go on with its maintenance and its membership."""
        self._cluster.identify()
        self._get_ready()
        membership = self.membership()
        if membership is None:
            return
        try:
            self._hot.apply(membership)
        except ClusterError as error:
            self._out_of_force = error
            self._store.store_event(  # the alarm tells the log
                "apply_failed", "critical", "The cluster settings cannot be put in force.", [error.message]
            )

    def _get_ready(self) -> None:
        """Do what comes before a membership is put in force."""
        self._cluster.resume()
        self._cluster.restore_own_addresses()  # before what binds to them
        self._restore_maintenance()
        if self._arbiter is not None:
            self._arbiter.begin()
        if self._data is not None:
            self._data.begin()
        if self._services is not None:
            self._services.begin()

    def _come_into_force(self) -> str:
        """Try again what was impossible at the start: network cards and ports may come up later than the agent."""
        cluster = self._cluster
        if cluster.replaced:
            return "stays out: this gateway was replaced"
        if not cluster.foreign and not self._out_of_force:
            return "in force"
        with cluster.change():  # nobody gives this machine another identity meanwhile
            foreign = cluster.foreign
            cluster.identify()
            if cluster.foreign:
                return "stays out: this is not the machine that the node store knows, or its network cards are late"
            if foreign:
                self._get_ready()
        with cluster.state_lock:
            if (membership := self.membership()) is not None:
                try:
                    self._hot.apply(membership)
                except ClusterError as error:
                    self._out_of_force = error
                    return f"waits: {error.message}"
                self._store.record("applied", "info", "The cluster settings are in force now.", [])
            self._out_of_force = None
        return "in force"

    def membership(self) -> Membership | None:
        """Return this gateway's place in its cluster, None outside of one."""
        return self._cluster.membership()

    def on_peer_revision(self, revision: int, digest: str = "") -> None:
        """Take note of the settings revision that the other gateway's heartbeats name."""
        self._revisions.on_peer_revision(revision, digest)

    def periodic_jobs(self) -> Periodic:
        """Return period (s) and work of each periodic job, by name; the work returns its result in words."""
        return {
            "deliver settings": (DELIVER_EVERY_S, self._revisions.deliver),
            "finish joining": (FINISH_EVERY_S, self._joining.finish),
            "put settings in force": (IN_FORCE_EVERY_S, self._come_into_force),
            "own addresses": (OWN_ADDRESSES_EVERY_S, self._cluster.restore_own_addresses),
            "network managers": (WATCH_EVERY_S, self._look_at_managers),
            "preferred gateway": (PREFERRED_EVERY_S, self._look_at_preference),
            **self._firewall.periodic_jobs(),
            **self._path_mtu.periodic_jobs(),
            "housekeeping": (HOUSEKEEPING_EVERY_S, self._housekeep),
            "alarms": (ALARMS_EVERY_S, self._log_alarms),
            **(self._data.first_job() if self._data else {}),
            **(self._services.periodic_jobs() if self._services else {}),
            **(self._pppoe.periodic_jobs() if self._pppoe else {}),
            **(self._conntrack.periodic_jobs() if self._conntrack else {}),
            **self._notifier.periodic_jobs(),
            **(self._files.periodic_jobs() if self._files else {}),
            **self._renewal.periodic_jobs(),
            **(self._arbiter.periodic_jobs() if self._arbiter else {}),
        }

    def data_jobs(self) -> Periodic:
        """Return the same of the jobs that there are once the database is shared."""
        return {
            **(self._data.periodic_jobs() if self._data else {}),
            **(self._desk.periodic_jobs() if self._desk else {}),
        }

    def when_shared(self, call: Callable[[], None]) -> None:
        """Call back once it is known that the database is shared; at once if it is."""
        if self._data is not None:
            self._data.when_shared(call)

    def _housekeep(self) -> str:
        self._creator.expire()
        if self._maintenance_left_s() <= 0 and self._store.maintenance_until() is not None:
            self._store.set_maintenance_until(None)
        return f"{self._store.event_count()} events kept"

    def _log_alarms(self) -> str:
        found = self.situation()["alarms"]
        self._alarm_log.look(found, boot_time_s())
        return f"{len(found)} alarms"

    def _look_at_managers(self) -> str:
        heads = self._cluster.heads()
        return self._managers.look(heads.applied.settings if heads else None)

    def _look_at_preference(self) -> str:
        """While a renewal is under way the order of its steps says who is active."""
        heads = self._cluster.heads()
        if heads is None or not heads.applied.settings.advanced.preferred:
            return "no gateway is preferred"
        why = "a renewal or an upgrade is under way" if self._renewal.under_way() else ""
        self._hot.block_return(why)
        return why or "nothing speaks against a return"

    def _restore_maintenance(self) -> None:
        left_s = min(self._maintenance_left_s(), MAX_MAINTENANCE_S)
        if left_s > 0:
            self._hot.restore_maintenance(left_s)

    def _maintenance_left_s(self) -> float:
        until = self._store.maintenance_until()
        try:
            return until.left_s() if until is not None else 0.0
        except ValueError:  # what cannot be read is over
            return 0.0

    # -- verbs that only look ---------------------------------------------------------------------------------

    def status(self) -> dict[str, Any]:
        snapshot = copy.deepcopy(self._hot.snapshot())
        heads = self._cluster.heads()
        snapshot["node"] = {
            "id": self._cluster.node_id,
            "name": self._config.node_name,
            "firmware": self._config.firmware_version,
            "version": __version__,
            "protocol": PROTOCOL,
            "agent_up_s": round(boot_time_s() - self._started_at, 1),
            **snapshot["node"],
        }
        if snapshot["peer"] is not None:
            facts = self._store.peer()
            snapshot["peer"]["firmware"] = facts.firmware if facts else ""
            snapshot["peer"]["version"] = facts.version if facts else ""
        not_in_force = self._not_in_force(snapshot, heads)
        if not_in_force is not None:
            self._say_not_in_force(snapshot, not_in_force)
        self._say_unfit(snapshot)
        if self._services:
            snapshot["node"]["health"] += self._services.health()
        counters = snapshot["counters"]
        for refusal, count in self._exchange.refused.items():
            counters[f"peer_refused_{refusal.value}"] = count
        return {
            **snapshot,
            "cluster": None if heads is None else self._cluster_status(heads),
            "alarms": self._alarms(snapshot, heads, not_in_force),
            "data": self._data_status(snapshot["data"]) if self._data and self._data.shared else None,
            "services": self._services.status() if self._services else None,
            "files": self._files.status() if self._files else None,
            "pppoe": self._pppoe.status() if self._pppoe else [],
            "notify": self._notifier.status(),
            "renewal": self._renewal.status(),
            "arbiter": self._arbiter.status(snapshot["arbiter"]) if self._arbiter else None,
            "jobs": self._job_report(),
            "pairing": self._creator.status(),
        }

    def situation(self) -> dict[str, Any]:
        """Return of a status what notifications go by, every few seconds: node, peer, readiness and alarms.

        It asks no database and copies little.
        """
        seen, heads = self._hot.snapshot(), self._cluster.heads()
        found = {key: seen[key] for key in ("node", "peer", "readiness")}
        not_in_force = self._not_in_force(seen, heads)
        if not_in_force is not None:
            found["node"] = {**seen["node"]}
            self._say_not_in_force(found, not_in_force)
        self._say_unfit(found)
        return {**found, "alarms": self._alarms(seen, heads, not_in_force)}

    def _data_status(self, fast: dict[str, Any]) -> dict[str, Any]:
        slow = self._data.status() if self._data else {}
        return {**slow, **fast, "quarantine": self._desk.quarantine_status() if self._desk else []}

    def _cluster_status(self, heads: Heads) -> dict[str, Any]:
        return {
            "id": heads.applied.settings.cluster_id,
            "revision": heads.applied.number,
            "pending": self._revisions.pending(heads),
            "conflict": heads.conflict is not None,
        }

    def _not_in_force(self, snapshot: dict[str, Any], heads: Heads | None) -> ClusterError | None:
        """Return why this gateway takes no part in the cluster that it is in; None if it does, or is in none."""
        if heads is None or snapshot["node"]["role"] != "standalone":
            return None
        return Replaced() if self._cluster.replaced else self._out_of_force

    def _say_not_in_force(self, snapshot: dict[str, Any], why: ClusterError) -> None:
        """Say of the hot side, which knows of no cluster, what is behind that. Its role stays what it is."""
        now = boot_time_s()  # a gateway is replaced at any time; other causes are there from the agent's start
        since_s = self._ages.age_s("replaced", now) if isinstance(why, Replaced) else now - self._started_at
        snapshot["node"] |= {
            "since_s": round(since_s, 1),
            "why": f"its cluster settings are not in force: {why.message}",
            "phase": "out_of_force",
            "phase_text": "is in a cluster, but neither serves nor stands by",
        }
        snapshot["readiness"] = {"ready": False, "reasons": ["The cluster settings are not in force on this gateway."]}

    def _say_unfit(self, snapshot: dict[str, Any]) -> None:
        """Say of the hot side, which knows its own settings only, that the other gateway would serve by former ones."""
        if self._revisions.unfit or self._revisions.undelivered:
            reasons = [*snapshot["readiness"]["reasons"], "The two gateways have different settings."]
            snapshot["readiness"] = {"ready": False, "reasons": reasons}

    def _alarms(
        self, snapshot: dict[str, Any], heads: Heads | None, not_in_force: ClusterError | None
    ) -> list[dict[str, Any]]:
        joining = heads is None and not self._cluster.foreign and self._store.joining() is not None
        found = [
            *alarms.of_membership(heads, not_in_force, self._revisions.unfit, self._cluster.foreign, joining),
            *alarms.of_delivery(self._revisions.undelivered),
            *self._path_mtu.alarms(),
            *self._cluster.table.alarms(),
            *(self._desk.alarms() if self._desk else ()),
            *self._notifier.alarms(),
            *self._renewal.alarms(),
        ]
        now = boot_time_s()
        self._ages.update(found, now)
        return [
            *snapshot["alarms"],
            *self._ages.as_dicts(now),
            *self._managers.registry.as_dicts(now),
            *(self._data.alarms() if self._data else ()),
            *(self._services.alarms() if self._services else ()),
            *(self._conntrack.alarms() if self._conntrack else ()),
            *(self._files.alarms() if self._files else ()),
            *(self._arbiter.alarms() if self._arbiter and heads is not None else ()),
        ]  # fmt: skip

    def settings(self) -> dict[str, Any]:
        heads = self._cluster.heads()
        applied = heads.applied if heads else None
        return {
            "formed": heads is not None,
            "node_id": self._cluster.node_id,
            "settings": settings_rules.masked(to_dict(applied.settings)) if applied else None,
            "revision": applied.number if applied else 0,
            "author": applied.author_name if applied else "",
            "changed_at": applied.changed_at if applied else "",
            "pending": heads is not None and self._revisions.pending(heads),
            "conflict": None
            if heads is None or heads.conflict is None
            else {
                "revision": heads.conflict.number,
                "author": heads.conflict.author_name,
                "changed_at": heads.conflict.changed_at,
                "settings": settings_rules.masked(to_dict(heads.conflict.settings)),
                "mine": revisions.conflict_is_mine(heads, self._cluster.node_id),
            },
        }

    def ports(self) -> dict[str, Any]:
        return {"ports": self._hot.ports()}

    def peer_ports(self) -> dict[str, Any]:
        target = self._exchange.peer()
        told = self._exchange.ask("ports", target=target)
        try:
            ports = [dict(port) for port in checks.ports_from(told.get("ports"))]
        except ValueError:
            raise PeerUnavailable("The other gateway's ports cannot be read.", "Are both up to date?") from None
        peer = self._cluster.require_heads().applied.settings.peer_of(self._cluster.node_id)
        return {"ports": ports, "node_name": peer.name if peer else ""}

    def events(self, limit: int = 100, before: int | None = None) -> dict[str, Any]:
        found, size = self._store.events(limit, before), 0
        for count, event in enumerate(found):
            size += len(event["text"]) + sum(map(len, event["evidence"])) + 200
            if size > MAX_EVENTS_SIZE:  # the answer is one line of bounded length; the caller asks on with `before`
                return {"events": found[:count]}
        return {"events": found}

    def preflight(self, settings: dict[str, Any] | None = None) -> dict[str, Any]:
        heads = self._cluster.heads()
        if settings is None:
            wanted = heads.applied.settings if heads else None
        else:
            wanted = from_dict(filled(settings, heads.applied.settings if heads else None, *self._who()))
        return self._preflight.run(wanted, heads).as_dict()

    def _who(self) -> tuple[str, str]:
        return self._cluster.node_id, self._config.node_name

    def firewall(self, peers: list[str] | None = None) -> dict[str, Any]:
        return self._firewall.describe(peers or ())

    def directories(self) -> list[str]:
        """Return the directories on whose disks this gateway depends."""
        data = filter(None, [self._data.directory() if self._data else ""])
        return [self._config.state_dir, *data, *(self._files.directories() if self._files else ())]

    # -- verbs that change ------------------------------------------------------------------------------------

    def propose(self, settings: dict[str, Any], base_revision: int) -> dict[str, Any]:
        present = self._cluster.require_heads().applied.settings
        return self._revisions.propose(from_dict(filled(settings, present, *self._who())), base_revision)

    def create(self, settings: dict[str, Any]) -> dict[str, Any]:
        cluster = self._cluster
        with cluster.change():
            cluster.require_unformed()
            former_id = cluster.node_id
            cluster.become_own_machine()
            wanted = from_dict(filled(settings, None, *self._who(), former_id))
            if [node.node_id for node in wanted.nodes] != [cluster.node_id]:
                raise ChecksFailed(
                    [Finding("node_count", "A cluster is created with this gateway alone; the other one joins it.",
                             "Leave the other gateway out, and let it join with a pairing code.")]
                )
            report = self._preflight.run(wanted, None)
            if report.blocking:
                raise ChecksFailed(report.findings)
            with self._data.ready_alone() if self._data else nullcontext():
                key = new_key()
                self._store.forget_cluster()
                first = revisions.draft(None, wanted, cluster.node_id, self._config.node_name, wall_time(), key)
                with cluster.state_lock:
                    cluster.put_in_force(Heads(first), keys=[key], claim=True)
            self._store.record("created", "info", "A cluster was created on this gateway.")
            return {**self._creator.new_code(), "revision": first.number}

    def pairing_code(self) -> dict[str, Any]:
        return self._creator.new_code()

    def join(self, address: str, code: str, ends: dict[str, Any]) -> dict[str, Any]:
        joined = self._joining.join(address, code, ends_from(ends))
        joined["findings"] += [finding.as_dict() for finding in self._path_mtu.findings()]
        if self._data is not None:
            joined["findings"] += [finding.as_dict() for finding in self._data.first_steps()]
        return joined

    def leave(self, force: bool = False) -> dict[str, Any]:
        left = self._leaving.leave(force)
        for side in (self._data, self._services):
            if side is not None:
                with suppress(ClusterError, OSError):  # its job goes on with it
                    side.set_up()  # at once: an agent that is stopped next would leave something behind
        return left

    def replace(self) -> dict[str, Any]:
        return self._leaving.replace()

    def failover(self) -> dict[str, Any]:
        heads = self._cluster.require_heads()
        if self._cluster.role() == "active":
            return self._hand_over()
        if not self._cluster.has_peer(heads):
            raise RequestRefused("There is no other gateway in the cluster.", "Let it join with a pairing code.")
        return self._exchange.ask("failover", timeout_s=18.0, repeatable=False)

    def _hand_over(self) -> dict[str, Any]:
        self._demand_same_settings()
        self._renewal.demand_safe()
        self._rehearse()
        return self._hot.request("failover")

    def _demand_same_settings(self) -> None:
        """Raise if the other gateway would serve by former settings: nobody would answer on new addresses."""
        if (unfit := self._revisions.unfit) is not None:
            raise RequestRefused(f"The other gateway has other settings. {unfit.message}", unfit.remedy)
        if (undelivered := self._revisions.undelivered) is not None and self._cluster.require_heads().pending:
            raise RequestRefused(undelivered.message, undelivered.remedy)

    def repair(self) -> dict[str, Any]:
        """An agent that has come up as a member has nothing to repair."""
        raise RequestRefused("The node store of this gateway is sound: there is nothing to repair.")

    def take_over(self, by: str) -> dict[str, Any]:
        """End the wait for a gateway that is not heard but may still serve."""
        by = by.strip()
        if not by:
            raise RequestRefused("Nobody is named who decides this.", "Say who you are: it is recorded.")
        self._hot.request("take_over", by=by)
        return {"by": by}

    def restart(self, within_s: int = RESTART_S) -> dict[str, Any]:
        """End this agent so that the service manager starts a new one; the addresses stay, and so does the role."""
        result = self._hot.request("restart", within_s=within_s)
        self._leave()
        return result

    def maintenance(self, on: bool, duration_s: int = 3600) -> dict[str, Any]:
        self._cluster.require_heads()
        if on:
            if self._cluster.role() == "active":
                self._demand_same_settings()
                self._renewal.demand_safe()
            self._rehearse()
        result = self._hot.request("maintenance", on=on, duration_s=duration_s)
        self._store.set_maintenance_until(Moment.after(duration_s) if on else None)
        return result

    def pppoe(self, name: str, connect: bool) -> dict[str, Any]:
        self._cluster.require_heads()
        if self._pppoe is None:
            raise RequestRefused("Nothing follows the role on this gateway.")
        return self._pppoe.command(name, connect)

    def notify_test(self, name: str) -> dict[str, Any]:
        return self._notifier.test(name)

    def step_aside(self) -> None:
        """The other gateways' heartbeats say that this one was replaced: release everything, and stay out."""
        self._cluster.step_aside()

    def stop(self) -> None:
        """End what this service has started."""
        self._notifier.stop()

    def resolve_conflict(self, keep: str) -> dict[str, Any]:
        return {"revision": self._revisions.resolve(keep)["revision"]}

    # -- relays -----------------------------------------------------------------------------------------------

    def is_peer_address(self, address: str) -> bool:
        """Return whether the other gateway's messages may come from an address."""
        return self._cluster.is_peer_address(address)

    def pair(self, message: str) -> dict[str, Any]:
        return {"message": _encoded(self._creator.receive(_decoded(message)))}

    def peer(self, message: str, address: str) -> dict[str, Any]:
        return {"message": _encoded(self._exchange.answer(_decoded(message), address))}


def _decoded(message: str) -> bytes:
    try:
        return base64.b64decode(message, validate=True)
    except ValueError:
        raise RequestRefused("The message is not accepted.") from None


def _encoded(message: bytes) -> str:
    return base64.b64encode(message).decode()
