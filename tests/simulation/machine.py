"""One gateway: the real runtime and decision core on a simulated kernel, and all that can happen to it."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Role, Term
from flask_hsmx_cluster.core.heartbeat.announcements import Announcer
from flask_hsmx_cluster.core.heartbeat.data_freshness import FreshnessTracker
from flask_hsmx_cluster.core.heartbeat.datagram import Codec
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime, WatchedPort, run_turn
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTerm, reserve_initial_terms, start_conditions
from flask_hsmx_cluster.core.heartbeat.status import degraded_since
from flask_hsmx_cluster.core.heartbeat.worker_clients import (
    BEFORE_ACTIVE,
    BEFORE_PASSIVE,
    ArbiterClient,
    DatabaseClient,
    ServicesClient,
)
from flask_hsmx_cluster.core.linux.netlink import RTM_DELADDR, RTM_NEWADDR, KernelAddress
from flask_hsmx_cluster.core.linux.packet_socket import Frame

from .clocks import Clocks
from .database import Database
from .disk import SimulatedWriter
from .kernel import latest_s
from .lan import PORT_HOLDS, REFERENCE, SimulatedPort, frames_of
from .lease import SimulatedLease
from .routes import DEVICE, GUESTS, OWN_ADDRESSES
from .services import SimulatedServices
from .wires import SOCKET_HOLDS, SimulatedPath

if TYPE_CHECKING:
    from .world import World
from .pings import Pings

CLUSTER = "simulated"
MACS = {"a": b"\2\0\0\0\0\1", "b": b"\2\0\0\0\0\2"}
#: How late the kernel usually ends a lease, s (measured). Every fourth one ends as late as it can.
USUALLY_LATE_S = (0.01, 0.1, 0.52)
SLOW_TICK_INTERVAL_S = 1.0
SLOW_TICK_TOLERANCE_S = 0.2
MAX_SLEEP_S = 0.5
#: What has not been read in one turn is read in the next, after this time, s.
AGAIN_S = 0.00005
#: A timer comes a little late, never early.
WAKES_LATE_S = 0.00002


class Crash(BaseException):
    """The agent ends here and now, between two effects. No ``except Exception`` stops it."""


class SimulatedRuntime(NodeRuntime):
    """The real runtime, which also reports its effects to the world."""

    machine: Machine

    def perform(self, effects: list[events.Effect]) -> None:
        if effects:
            self.machine.world.performed(self.machine, effects)
            super().perform(effects)

    def _claim(self, effect: events.Claim) -> None:
        self.machine.world.released.append(effect.released)
        self.machine.begins_term = not self.machine.goes_on_in(effect.term)
        super()._claim(effect)

    def _probe_addresses(self) -> None:
        self.machine.asked.append(self.machine.world.now)
        super()._probe_addresses()


class SimulatedTermMemory:
    """What outlives the agent, but not the machine; see ``heartbeat/startup.py``."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._term: ActiveTerm | None = None

    def remember(self, term: ActiveTerm | None) -> None:
        if self._machine.trap is not None:
            self._machine.trap()
        self._term = term

    def forget(self) -> None:
        self.remember(None)

    def recall(self, node: str, cluster: str) -> ActiveTerm | None:
        term = self._term
        return term if term is not None and (term.node, term.cluster) == (node, cluster) else None

    def lose(self) -> None:
        """The machine has lost its power."""
        self._term = None


class Machine:
    """One gateway of a :class:`~.world.World`, which knows it by its name ``a`` or ``b``."""

    peer: Machine

    def __init__(self, name: str, world: World) -> None:
        self.name = name
        self.world = world
        self.mac = MACS[name]
        self.powered = True
        self.frozen = False  #: its agent stands still
        self.paused = False  #: the hypervisor holds the whole machine, kernel and all
        self.refuses = False  #: its kernel takes no address
        self.refuses_one = False  #: of several; the one that is looked at is there
        self.member = True
        self.carrier = {"lan0": True, "sync0": True, "backup0": True}
        self.clocks = Clocks(world)
        self.held = ""
        self.leased_at = 0.0
        self.leased_for_s = 0.0
        self.lease_until = float("-inf")
        self.own_address = OWN_ADDRESSES[name]  #: of its port to the guests; "" while that is lost
        #: of the shared address, and whether a route came with it
        self.prefixlen = 32
        self.leased_route = False
        self.began_at = float("-inf")  #: when its last term began
        self.changed_at = float("-inf")  #: when it took another address than it had before
        self.lost_at = float("-inf")  #: when a lease ended by itself, or settings took the address away
        self.writer = SimulatedWriter(self)
        self.term_memory = SimulatedTermMemory(self)
        self.keeper = FreshnessTracker(self.writer)  # type: ignore[arg-type]
        self.database = Database(self)
        self.followers = SimulatedServices(self)
        self.runtime: SimulatedRuntime | None = None
        self.trap: Callable[[], None] | None = None  #: called at each effect: crash or stand still here
        self.standing_still = False  #: in the midst of a turn
        self.back_at = 0.0  #: when its agent has started, or gone on from there, last
        self.terms: list[Term] = []
        self.begins_term = False  #: it has claimed, and its kernel has not taken the address yet
        self.notes: list[events.Note] = []
        self.handovers: list[events.HandoverEnded] = []
        self.asked: list[float] = []  #: when it asked for the addresses
        self.maintenance = False
        self.ends_maintenance_at = 0.0
        self.stopping = False  #: its agent was asked to end
        self.pings: Pings | None = None
        self._ready: dict[Callable[[], None], None] = {}
        self._due = self._slow_at = float("inf")
        self._timer_at = self._expiry_at = float("inf")
        self.paths: dict[str, SimulatedPath] = {}
        self.wire = SimulatedPort(self)

    @property
    def core(self) -> Core | None:
        return self.runtime.core if self.runtime else None

    # The agent --------------------------------------------------------------------------------------------

    def start_agent(self, claim: bool = False) -> None:
        """Start an agent as the shipped one starts: from its disk, its memory and what the kernel still holds."""
        self.end_agent()
        self.back_at = self.world.now
        with self.clocks:
            world = self.world
            now = self.clocks.boot_s()
            plan = world.plan(self.name)
            terms = reserve_initial_terms(self.writer, world.dice.randrange)  # type: ignore[arg-type]
            left_s = self.valid_s() if self.holds(plan.addresses[0]) else 0
            start = start_conditions(
                plan.node,
                terms,
                self.term_memory.recall(plan.node, CLUSTER),
                left_s,
                world.timing.boot_hold_s,
                self.keeper.load(),
                now,
                claim,
                self.maintenance,
            )
            self.frozen = False
            self.pings = Pings(self)
            self.install(Core(plan, start, now), self.new_codec())
            if start.adopt is None and not claim:
                self._guarded(lambda runtime: runtime.start_clean())
            self._slow_at = self._due = now
        self.turn()

    def install(self, core: Core, codec: Codec) -> None:
        """Put a core to work with sockets and hands of its own, as the agent does when settings change."""
        world = self.world
        plan = core.plan
        names = {path.name for path in plan.paths}
        self.paths = {path.name: world.path(self, path) for path in plan.paths}
        udp = {name: path for name, path in self.paths.items() if path.tag < 16}
        ethernet = {path.port: path for path in self.paths.values() if path.tag >= 16}
        self.wire = SimulatedPort(self)
        self.wire.path = next(iter(ethernet.values()), SimulatedPath(self, "", 16, "lan0", world.no_wire))
        self.database.shared = world.data
        address = plan.addresses[0]
        kept = bool(self.runtime) and self.runtime is not None and self.runtime.lease._held
        lease = SimulatedLease(self, address)
        lease._held = kept
        anything: dict[str, Any] = {
            "membership": self._membership(),
            "requests": self,
            "writer": self.writer,
            "term_memory": self.term_memory,
            "lease": lease,
            "udp": udp,
            "ethernet": ethernet,
            "watched": {
                "lan0": WatchedPort(
                    "lan0",
                    DEVICE,
                    self.mac,
                    self.wire,
                    frozenset({address}),  # type: ignore[arg-type]
                    frozenset({address}),
                )
            },
            "announcer": Announcer(self.wire),
            **self._worker_clients(),
        }
        self.runtime = SimulatedRuntime(
            core=core,
            codec=codec,
            link_index={"lan0": DEVICE},
            references=frozenset({REFERENCE} if world.references else ()),
            on_handover_ended=self.handovers.append,
            watch_added_addresses=lambda _on: None,
            **anything,
        )
        self.runtime.machine = self
        for path in udp.values():
            path.reader = _Reader(self.runtime.receive_udp, path)
        self._port_reader = self.wire.path.reader = _Reader(self.runtime.receive_frames, self.runtime.watched["lan0"])
        self._ready.clear()
        self.runtime.set_frames({"lan0": frames_of(self.mac, address, world.references)})
        for port in sorted({"lan0"} | {path.port for path in plan.paths if path.name in names}):
            self._guarded(lambda runtime, port=port: runtime.dispatch(events.Carrier(port, self.carrier[port])))  # type: ignore[misc]
        world.watch()

    def _worker_clients(self) -> dict[str, Any]:
        """Return the clients of the workers. They are kept when settings change."""
        world = self.world
        old = self.runtime
        if old is not None:
            return {"database": old.database, "services": old.services, "arbiter": old.arbiter}
        services: Any = ServicesClient(self.followers if world.services else None, lambda *_words: None)  # type: ignore[arg-type]
        services.follow = world.services
        services.awaited = (BEFORE_ACTIVE, BEFORE_PASSIVE)
        database = DatabaseClient(self.database, world.synchronous)  # type: ignore[arg-type]
        return {"database": database, "services": services, "arbiter": world.create_arbiter_client(self)}

    def end_agent(self) -> None:
        """The agent's processes are gone, at once; what they had not yet written is lost."""
        self.runtime = None
        self.trap = None
        self.standing_still = False
        self._ready.clear()
        self.writer.lose()
        self.followers.end()
        self.database.inbox.clear()
        self.world.watch()

    def turn(self) -> None:
        """Let the agent take a turn, if it can."""
        runtime = self.runtime
        if runtime is None or self.frozen or self.paused or self.standing_still or not self.powered:
            return
        clocks = self.clocks
        clocks.__enter__()
        try:
            now = clocks.reading_s
            ready = self._ready
            self._ready = {}
            run_turn(runtime, self._due, now, ready)
            for reader in ready:
                self._schedule_wakeup(reader)
            if self.runtime is runtime and now >= self._slow_at - (SLOW_TICK_TOLERANCE_S if ready else 0):
                self._slow_at = now + SLOW_TICK_INTERVAL_S
                runtime.slow_tick(now)
                if self.pings:
                    self.pings.tick(runtime, now)
                self.keeper.tick(runtime.core, degraded_since(runtime.core), now)
        except Crash:
            if self.runtime is runtime:
                self.end_agent()
        finally:
            clocks.__exit__()
        self.arm()

    def tell(self, event: events.Event) -> None:
        self._within(lambda runtime: runtime.dispatch(event))

    def perform(self, effects: list[events.Effect]) -> None:
        self._within(lambda runtime: runtime.perform(effects))

    def arm(self) -> None:
        """Have the next turn come when it is due."""
        runtime = self.runtime
        if runtime is None:
            return
        if self.frozen or self.paused or self.standing_still:
            return  # what was due stays due
        if runtime.core.restart.over:  # all is said, and the process ends
            self.end_agent()
            return
        self._due = min(runtime.deadline(), self._slow_at)
        now = self.world.now
        at = max(self.clocks.true_s(min(self._due, self.clocks.boot_s() + MAX_SLEEP_S)), now) + WAKES_LATE_S
        if at < self._timer_at:
            self._timer_at = at
            self.world.at(at - now, self._timer, at)

    def stand_still(self, seconds: float) -> None:
        """In the midst of a turn: time passes for everybody else."""
        runtime = self.runtime
        self.standing_still = True
        self.world.run(seconds)
        if self.runtime is not runtime:
            raise Crash
        self.standing_still = False
        self.back_at = self.world.now
        self.clocks.read()
        self.world.at(0.0, self.turn)

    def at_effect(self, count: int, what: Callable[[], None]) -> None:
        """Do something before the agent's ``count``-th effect on the world outside from now on."""
        left = count

        def spring() -> None:
            nonlocal left
            left -= 1
            if left <= 0:
                self.trap = None
                what()

        self.trap = spring

    def crash_at_effect(self, count: int) -> None:
        def crash() -> None:
            raise Crash

        self.at_effect(count, crash)

    # What arrives -----------------------------------------------------------------------------------------

    def arrives(self, path: str, data: bytes) -> None:
        target = self.paths.get(path)
        if target is None or self.runtime is None or not self.powered or len(target.inbox) >= SOCKET_HOLDS:
            return
        target.inbox.append(data)
        assert target.reader is not None
        self._wake(target.reader)

    def sees(self, frame: Frame) -> None:
        if self.runtime is not None and self.powered and len(self.wire.inbox) < PORT_HOLDS:
            self.wire.inbox.append(frame)
            self._wake(self._port_reader)

    def reads_database(self) -> None:
        self._wake(self._read_database)

    def reads_services(self) -> None:
        self._wake(self._read_services)

    def reads_arbiter(self) -> None:
        self._wake(self._read_arbiter)

    def hears_carrier(self, port: str, up: bool) -> None:
        self._wake(partial(self._carrier, port, up))

    # The kernel -------------------------------------------------------------------------------------------

    def holds(self, address: str = "") -> bool:
        """Return whether the kernel holds a shared address: this one, or any."""
        return self.powered and self.lease_until > self.world.now and address in ("", self.held)

    def answers(self) -> bool:
        """Return whether guests who know this gateway's MAC reach the address."""
        return self.holds() and not self.paused and self.world.lan.hears(self) and self.routed()

    def routed(self) -> bool:
        """Return whether the kernel has a route to the guests. It answers ARP probes without one."""
        return bool(self.own_address) or (self.leased_route and self.holds())

    def route_to(self, address: bytes, source: bytes = b"") -> SimpleNamespace:
        return SimpleNamespace(device=DEVICE if ip_address(address) in GUESTS and self.routed() else 0, local=False)

    def query(self, kind: int, request: bytes, dump: bool = False) -> list[memoryview]:
        """Answer a dump of routing rules or routes. Nobody adds one here."""
        return []

    def addresses(self) -> list[KernelAddress]:
        own = [KernelAddress(DEVICE, self.own_address, GUESTS.prefixlen, None)] if self.own_address else []
        return own + ([KernelAddress(DEVICE, self.held, self.prefixlen, self.valid_s())] if self.holds() else [])

    def set_own_address(self, present: bool) -> None:
        """Somebody else adds or removes the port's own address."""
        address = OWN_ADDRESSES[self.name]
        self.own_address = address if present else ""
        self.world.watch()
        self._wake(partial(self._address_event, RTM_NEWADDR if present else RTM_DELADDR, address))

    def flush(self) -> None:
        """Somebody else removes the shared address."""
        if self.holds() and not self.paused:
            self.drops()
            self.lost_at = self.world.now
            self._wake(partial(self._address_event, RTM_DELADDR, self.held))

    def goes_on_in(self, term: Term) -> bool:
        """Return whether a claim is a restarted agent's, whose kernel has kept the address since: no new term.

        A kernel tells whole seconds. The agent cannot know of a lease that ends just before it goes on; but then nobody
        else may have become active.
        """
        just_lost = self.world.now - self.lost_at < 1.0 and self.peer.began_at < self.lost_at
        return term in self.terms[-1:] and (self.holds() or just_lost)

    def valid_s(self) -> int:
        """Return the remaining lifetime as the kernel tells it: whole seconds, begun ones included."""
        return max(0, int(self.leased_for_s) - int(self.world.now - self.leased_at))

    @property
    def plan_lease_s(self) -> float:
        """Length of a lease by the settings in force here, s."""
        return self.world.plan(self.name).timing.lease_s

    def leases(self, address: str, lease_s: float) -> None:
        """Hold an address for a lease; the kernel also takes it where it had lapsed."""
        world = self.world
        fresh = not self.holds(address)
        core = self.core
        if core is not None and core.role is Role.ACTIVE and self.begins_term:
            self.begins_term = False
            self.began_at = world.now
            self.terms.append(core.term)
            world.terms.append(core.term)
        if address != self.held:
            self.changed_at = world.now
        self.held = address
        self.leased_at = world.now
        self.leased_for_s = lease_s
        self.expires_late(world.dice.choice((*USUALLY_LATE_S, latest_s(lease_s))))
        if fresh:
            world.watch()
            if core is None or core.role is not Role.ACTIVE:  # others' additions are told then
                self._wake(self._notify_address_change)

    def expires_late(self, late_s: float) -> None:
        """Have the kernel remove the address so long after the end of its present lease."""
        world = self.world
        self.lease_until = max(world.now, self.leased_at + self.leased_for_s / self.clocks.rate + late_s)
        if self._expiry_at > self.lease_until or self._expiry_at < world.now:
            self._expiry_at = self.lease_until
            world.at(self.lease_until - world.now, self._expires)

    def pause(self) -> None:
        """The hypervisor holds the whole machine."""
        self.paused = True
        self.world.watch()

    def resume(self, stood_s: float = 0.0) -> None:
        """It lets go.

        :param stood_s: for how long its clock stood still, too.
        """
        self.paused = False
        if stood_s:
            self.clocks.stood(stood_s)
            self.lease_until += stood_s
            self.leased_at += stood_s
        self.world.watch()
        if self.lease_until > float("-inf"):
            self._expiry_at = max(self.lease_until, self.world.now)
            self.world.at(self._expiry_at - self.world.now, self._expires)
        self.turn()

    def drops(self) -> None:
        self.lease_until = self.lost_at = float("-inf")
        self.world.watch()

    def _expires(self) -> None:
        world = self.world
        if self.paused:  # the kernel's timers stand still, too
            self._expiry_at = float("inf")
            return
        if self.lease_until > world.now:
            self._expiry_at = self.lease_until
            world.at(self.lease_until - world.now, self._expires)
            return
        self._expiry_at = float("inf")
        world.watch()
        if self.lease_until > float("-inf"):
            self.lease_until = float("-inf")
            self.lost_at = world.now
            self._wake(self._notify_address_change)

    # Within -----------------------------------------------------------------------------------------------

    def noted(self, kind: str, severity: Any, text: str, evidence: tuple[str, ...]) -> None:
        self.notes.append(events.Note(kind, severity, text, evidence))
        self.world.noted(self, kind, text, evidence)

    def _membership(self) -> SimpleNamespace:
        """Return what the runtime reads of it."""
        return SimpleNamespace(settings=SimpleNamespace(cluster_id=CLUSTER), node_id=self.name * 32)

    def new_codec(self) -> Codec:
        world = self.world
        name = self.name
        draw = world.draw
        return Codec(
            b"simulate",
            bytes.fromhex(name * 32),
            bytes.fromhex(self.peer.name * 32),
            {1: world.key},
            1,
            draw(),
            SimpleNamespace(draw=draw),  # type: ignore[arg-type]
        )

    def _schedule_wakeup(self, reader: Callable[[], None]) -> None:
        if isinstance(reader, _Reader) and reader.waits():
            self._ready[reader] = None
            self.world.at(AGAIN_S, self.turn)

    def _wake(self, reader: Callable[[], None]) -> None:
        self._ready[reader] = None
        self.turn()

    def _timer(self, at: float) -> None:
        if at != self._timer_at:
            return
        self._timer_at = float("inf")
        if self.runtime is None or self.frozen or self.paused or self.standing_still:
            return  # whoever lets it go on has it take a turn
        if self.clocks.boot_s() >= self._due:
            self.turn()
        else:
            self.arm()

    def _guarded(self, work: Callable[[SimulatedRuntime], None]) -> None:
        runtime = self.runtime
        if runtime is None:
            return
        try:
            work(runtime)
        except Crash:
            if self.runtime is runtime:
                self.end_agent()

    def _within(self, work: Callable[[SimulatedRuntime], None]) -> None:
        """What other threads ask for is done at once, or in the next turn of an agent that stands still."""
        if self.frozen or self.paused or self.standing_still:
            self._ready[partial(self._guarded, work)] = None
            return
        with self.clocks:
            self._guarded(work)
        self.arm()

    def _read_database(self) -> None:
        self._take(self.runtime.database if self.runtime else None)

    def _read_services(self) -> None:
        self._take(self.runtime.services if self.runtime else None)

    def _read_arbiter(self) -> None:
        self._take(self.runtime.arbiter if self.runtime else None)

    def _take(self, client: DatabaseClient | ServicesClient | ArbiterClient | None) -> None:
        for event in (client.receive() or ()) if client else ():
            if self.runtime:
                self.runtime.dispatch(event)

    def _carrier(self, port: str, up: bool) -> None:
        if self.runtime:
            self.runtime.dispatch(events.Carrier(port, up))

    def _address_event(self, kind: int, address: str) -> None:
        body = struct.pack("=BBxxIHH4s", socket.AF_INET, GUESTS.prefixlen, DEVICE, 8, 1, socket.inet_aton(address))
        if self.runtime:
            self.runtime.handle_netlink([(kind, 0, memoryview(body))])

    def _notify_address_change(self) -> None:
        if self.runtime:
            self.runtime.reconcile()


class _Reader:
    """Reads one socket."""

    __slots__ = ("read", "what")

    def __init__(self, read: Callable[[Any], None], what: Any) -> None:
        self.read = read
        self.what = what

    def __call__(self) -> None:
        self.read(self.what)

    def waits(self) -> bool:
        what = self.what
        return bool(what.inbox) if isinstance(what, SimulatedPath) else bool(what.wire.inbox or what.wire.path.inbox)
