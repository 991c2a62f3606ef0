"""A gateway's simulated PostgreSQL and database worker, and the replication between the two gateways."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, Role, Term

if TYPE_CHECKING:
    from flask_hsmx_cluster.core.decision.core import Core
    from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime
    from flask_hsmx_cluster.core.rpc.request import WorkerRequest

    from .machine import Machine
    from .world import World

EFFECT_NAMES = {
    "promote": "PromoteDatabase",
    "yield": "StopWrites",
    "demote": "DemoteDatabase",
    "set_synchronous": "SetSynchronous",
    "keep": "ExtendWriteLease",
}
#: Interval of polling the follower, and of reconnecting a broken stream, s.
LOOK_INTERVAL_S = 0.25
#: The agent checks its PostgreSQL once in this many polls.
LOOKS_OF_THE_AGENT = 4
#: Replication delay of a commit, s.
STREAM_S = 0.002
#: Duration of a rejoin, and of resuming replication if nothing was written meanwhile, s.
REJOIN_S = 1.5
FOLLOW_S = 0.3
#: The number of replicated writes that are kept.
SAFE_KEPT = 200


@dataclass(eq=False)
class Database:
    """A simulated database worker that a test can slow down or break.

    :param rows: the numbers of the writes in its tables.
    :param quarantine: the writes that were quarantined at a rejoin.
    :param waiting: commits that wait for the other gateway.
    :param follows: the other gateway's term that this database replicates.
    """

    machine: Machine
    delay_s: float = 0.015
    broken: bool = False  #: requests fail with an error
    silent: bool = False  #: requests get no reply
    deaf: bool = False  #: requests do not reach the worker
    confirms: bool = True  #: the peer receives all writes in time
    term: int | None = None  #: the term in which the database is writable
    until_s: float = 0.0  #: boot time at which the write lease ends
    synchronous: bool = False
    ignores_mode: bool = False  #: commits do not wait for the peer, even in synchronous mode
    shared: bool = False
    log: list[str] = field(default_factory=list)
    inbox: list[dict[str, Any]] = field(default_factory=list)
    rows: set[int] = field(default_factory=set)
    quarantine: set[int] = field(default_factory=set)
    waiting: list[int] = field(default_factory=list)
    follows: tuple[str, int] | None = None
    rejoins_at: float | None = None
    _follows_after: tuple[Core, Term] | None = None

    def fileno(self) -> None:
        return None

    def receive(self) -> list[dict[str, Any]]:
        messages = self.inbox
        self.inbox = []
        return messages

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        """Take a request of the agent, and answer it later."""
        verb = request.wire_name
        arguments = request.to_json()
        machine = self.machine
        if machine.trap is not None:
            machine.trap()
        if self.deaf:
            return True
        if verb == "renew":
            if self.term == arguments["term"] and self.takes_writes():
                self.until_s = arguments["until_s"]
                return True
        elif verb in EFFECT_NAMES:
            self.log.append(EFFECT_NAMES[verb])
        result, ok = getattr(self, f"_{verb}")(**arguments)
        if result is not None and not self.silent:
            message = {
                "verb": verb,
                "term": arguments.get("term"),
                "ok": ok,
                "result": result,
                "error": {"message": "it is down"},
            }
            machine.world.at(self.delay_s, self.send_to_agent, message)
        return True

    def takes_writes(self) -> bool:
        return self.term is not None and self.machine.clocks.boot_s() < self.until_s

    def send_to_agent(self, message: dict[str, Any]) -> None:
        """Deliver a message to the agent, if it is still running."""
        self.inbox.append(message)
        self.machine.notify_database_reply()

    def crash(self) -> None:
        """Crash the server: the write lease is lost, and waiting commits get no answer."""
        self.term = None
        self.waiting = []
        self.follows = self.rejoins_at = None

    def may_follow(self, core: Core) -> bool:
        """Return whether this agent has found, since its last term, that its rows need no protection."""
        return (
            self._follows_after is not None and self._follows_after[0] is core and self._follows_after[1] == core.term
        )

    def compare_with_active_peer(self, runtime: NodeRuntime) -> None:
        """On the passive gateway, report whether only its database has rows that the other lacks."""
        core = runtime.core
        other = self.machine.peer.database
        if core.role is Role.ACTIVE or self.may_follow(core) or not core.peer or core.peer.role is Role.PASSIVE:
            return
        replication = self.machine.world.replication
        newer = replication.is_newer(self, other) if replication else False
        if newer is False:
            self._follows_after = core, core.term
        runtime.dispatch(events.DataCompared(newer))

    # What the replicator does -------------------------------------------------------------------------------

    def start_worker(self, keep_lease: bool) -> None:
        """Demote the database unless the agent goes on as the active one, as ``Installer.configure`` does."""
        if not (self.broken or self.silent or (keep_lease and self.takes_writes())):
            self._demote()

    def _promote(self, term: int, until_s: float, synchronous: bool = False) -> tuple[dict[str, Any], bool]:
        ok = not self.broken
        if ok and not self.silent:
            self.term = term
            self.until_s = until_s
            self.follows = self.rejoins_at = None
            if self.machine.world.replication is not None:
                self.machine.world.replication.record_promotion(self)
            if synchronous:
                self._set_synchronous(True)
        return {"commits_wait": synchronous and not self.ignores_mode}, ok

    def _is_synchronous(self, term: int) -> tuple[dict[str, Any], bool]:
        return ({"synchronous": self.synchronous} if self.machine.world.replication else {}), not self.broken

    def _renew(self, term: int, until_s: float) -> tuple[dict[str, Any], bool]:
        self.log.append("PromoteDatabase")
        _, ok = self._promote(term, until_s)
        return {"renewed": False, **self._is_synchronous(term)[0]}, ok

    def _keep(self, term: int, until_s: float) -> tuple[dict[str, Any], bool]:
        kept = not (self.broken or self.silent) and self.term == term and self.takes_writes()
        if kept:
            self.until_s = until_s
        return {"kept": kept}, not self.broken

    def _yield(
        self, patience_s: float, within_s: float, bulk: bool = False, search: bool = False
    ) -> tuple[dict[str, Any], bool]:
        self.term = None
        replication = self.machine.world.replication
        confirmed = self.confirms and (replication is None or replication.follower_has_all(self))
        self._release_waiting_commits()
        return {"orderly": True, "confirmed": confirmed}, True

    def _demote(self) -> tuple[None, bool]:
        self.term = None
        self.waiting = []  # end the waiting sessions first, so that no unreplicated commit is acknowledged
        self.synchronous = False
        return None, True

    def _set_synchronous(self, on: bool) -> tuple[dict[str, Any], bool]:
        if not self.broken:
            self.synchronous = on
            if on:
                self.machine.world.at(2 * self.delay_s, self._probe)
            else:
                self._release_waiting_commits()
        return {"on": on}, not self.broken

    def _probe(self) -> None:
        """Run a test commit, which ends if the peer confirms it. The agent repeats the request until one ends."""
        replication = self.machine.world.replication
        if not self.synchronous or self.silent or self.broken:
            return
        if self.ignores_mode:
            self.send_to_agent({"event": "commit", "waited": False})
        elif replication is None or (self.machine.peer.database.follows and replication.follower_has_all(self)):
            self.send_to_agent({"event": "commit", "waited": True})

    def _release_waiting_commits(self) -> None:
        replication = self.machine.world.replication
        if replication is None:
            return
        waiting = self.waiting
        self.waiting = []
        for number in waiting:
            if number in self.machine.peer.database.rows:
                replication.acknowledge(number, both=True)
            elif not self.synchronous:
                replication.acknowledge(number, both=False)
            # otherwise the session is ended, and the client does not learn the result


class Replication:
    """Simulates replication over the sync or backup link, and records the acknowledged writes.

    :param acknowledged: each write that was acknowledged to a client; True if both gateways confirmed it.
    :param missed: for each takeover, the writes that were missing although both gateways had confirmed them.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.acknowledged: dict[int, bool] = {}
        self.missed: list[tuple[float, str, set[int]]] = []
        self.writes = 0
        self._looks = 0
        world.at(LOOK_INTERVAL_S, self._poll_replication)

    def write(self, machine: Machine, _guest: int) -> None:
        """Commit a client's write on a gateway."""
        database = machine.database
        if not database.takes_writes() or database.broken or database.silent:
            return
        self.writes += 1
        number = self.writes
        database.rows.add(number)
        if database.synchronous and not database.ignores_mode:
            database.waiting.append(number)
        else:
            self.acknowledge(number, both=False)
        other = machine.peer.database
        if other.follows == (machine.name, database.term):
            self.world.at(STREAM_S, self._stream_writes, machine)

    def acknowledge(self, number: int, both: bool) -> None:
        self.acknowledged[number] = both

    def follower_has_all(self, database: Database) -> bool:
        """Return whether the peer has all of this gateway's writes, after it had time to replicate them."""
        machine = database.machine
        other = machine.peer.database
        if (
            other.follows is not None
            and other.follows[0] == machine.name
            and self._is_link_up()
            and self._is_database_up(other)
        ):
            other.rows |= database.rows
        return database.rows <= other.rows

    def is_newer(self, passive: Database, active: Database) -> bool | None:
        """Return whether only the passive database has rows that the other lacks; None if they cannot be compared."""
        if self._is_link_up() and self._is_database_up(passive) and self._is_database_up(active):
            core = active.machine.core
            if core is not None and core.newest.awaits_peer():
                return core.newest.lacks_copy or not passive.rows <= active.rows
            return passive.rows > active.rows
        return None

    def record_promotion(self, database: Database) -> None:
        lacks = {number for number, both in self.acknowledged.items() if both and number not in database.rows}
        lacks -= database.machine.peer.database.quarantine | database.quarantine
        if lacks:
            self.missed.append((self.world.now, database.machine.name, lacks))

    def list_lost_writes(self) -> list[int]:
        """Return acknowledged writes that no gateway has, neither in its tables nor in quarantine."""
        kept: set[int] = set()
        for machine in self.world.machines.values():
            kept |= machine.database.rows | machine.database.quarantine
        return sorted(self.acknowledged.keys() - kept)

    def list_forgotten_writes(self, active: Machine) -> list[int]:
        """Return acknowledged writes that are neither on the active gateway nor in any quarantine."""
        kept = set(active.database.rows)
        for machine in self.world.machines.values():
            kept |= machine.database.quarantine
        return sorted(self.acknowledged.keys() - kept)

    def _is_link_up(self) -> bool:
        world = self.world
        return any(
            all(not world.wires[name, sender].cut and world.can_deliver(name, port, sender) for sender in "ab")
            for name, port in (("sync", "sync0"), ("backup", "backup0"))
        )

    def _is_database_up(self, database: Database) -> bool:
        return database.machine.powered and not database.machine.paused and not database.silent and not database.broken

    def _stream_writes(self, machine: Machine) -> None:
        """Apply new writes on the peer, and acknowledge the commits that waited for them."""
        database = machine.database
        other = machine.peer.database
        if other.follows != (machine.name, database.term) or not (self._is_database_up(other) and self._is_link_up()):
            return
        other.rows |= database.rows
        if self._is_database_up(database):
            waiting = database.waiting
            database.waiting = []
            for number in waiting:
                self.acknowledge(number, both=True)

    def _poll_replication(self) -> None:
        """Let the passive gateway follow or rejoin, and report the follower's state on the active gateway."""
        world = self.world
        world.at(LOOK_INTERVAL_S, self._poll_replication)
        self._looks += 1
        for machine in world.machines.values():
            if self._looks % LOOKS_OF_THE_AGENT == 0:
                away = machine.database.broken or machine.database.silent
                machine.send_event(events.HealthReport(Cause(CauseKind.DATABASE), away))
            database = machine.database
            other = machine.peer.database
            if other.follows and machine.peer.core is not None and machine.peer.core.newest.lacks_copy:
                machine.peer.send_event(events.CopyCompleted())
            if machine.peer.core is not None and machine.peer.core.handback.may_fetch():
                self._rejoin(machine, other)
            if not database.takes_writes() or not self._is_database_up(database):
                continue
            self._rejoin(machine, other)
            self._stream_writes(machine)
            self._drop_replicated_writes(database, other)
            follows = (
                other.follows == (machine.name, database.term) and self._is_link_up() and self._is_database_up(other)
            )
            if machine.core is not None and not database.deaf:
                caught_up = follows and database.rows <= other.rows
                database.send_to_agent({"event": "follower", "streaming": follows, "caught_up": caught_up})

    def _rejoin(self, active: Machine, other: Database) -> None:
        """Quarantine the writes that only the follower has, then copy the active gateway's tables."""
        database = active.database
        core = other.machine.core
        source = (active.name, database.term or 0)
        if other.follows == source:
            return
        able = (
            core is not None
            and core.peer is not None
            and core.is_peer_fresh()
            and (
                core.handback.may_fetch()
                if core.is_active()
                else core.peer.role is Role.ACTIVE and other.may_follow(core)
            )
            and self._is_database_up(database)
            and not other.takes_writes()
            and self._is_database_up(other)
            and self._is_link_up()
        )
        if not able:
            other.rejoins_at = None
        elif other.rejoins_at is None:
            other.rejoins_at = self.world.now + (REJOIN_S if other.rows - database.rows else FOLLOW_S)
        elif self.world.now >= other.rejoins_at:
            other.quarantine |= other.rows - database.rows
            other.rows = set(database.rows)
            other.follows = source
            other.rejoins_at = None
            other.term = None

    def _drop_replicated_writes(self, first: Database, other: Database) -> None:
        """Forget writes that both gateways have, to keep the sets small."""
        safe = first.rows & other.rows
        if len(safe) > SAFE_KEPT and not first.waiting:
            first.rows -= safe
            other.rows -= safe
            for number in safe:
                self.acknowledged.pop(number, None)
