"""One gateway: the real runtime and decision core on a simulated kernel, and all that can happen to it."""

import socket
import struct
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_NEWADDR

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Role, Term
from flask_hsmx_cluster.core.heartbeat.announcements import Announcer
from flask_hsmx_cluster.core.heartbeat.data_freshness import FreshnessTracker
from flask_hsmx_cluster.core.heartbeat.datagram import Codec
from flask_hsmx_cluster.core.heartbeat.reachability import Reachability
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime, WatchedPort, run_loop_iteration
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTerm, build_start_conditions, reserve_initial_terms
from flask_hsmx_cluster.core.heartbeat.status import degraded_since
from flask_hsmx_cluster.core.heartbeat.worker_clients import (
    BEFORE_ACTIVE,
    BEFORE_PASSIVE,
    ArbiterClient,
    DatabaseClient,
    ServicesClient,
)
from flask_hsmx_cluster.core.linux.netlink import KernelAddress
from flask_hsmx_cluster.core.linux.packet_socket import Frame

from .clocks import Clocks
from .database import Database
from .disk import SimulatedWriter
from .kernel import forwards, max_expiry_delay_s
from .lan import PORT_HOLDS, REFERENCE, SimulatedPort, build_port_frames
from .lease import SimulatedLease
from .routes import DEVICE, GUESTS, OWN_ADDRESSES
from .services import SimulatedServices
from .wires import SOCKET_HOLDS, SimulatedPath

if TYPE_CHECKING:
    from .world import World

CLUSTER = "simulated"
MACS = {"a": b"\2\0\0\0\0\1", "b": b"\2\0\0\0\0\2"}
#: How late the kernel usually ends a lease, s (measured). Every fourth one ends as late as it can.
USUALLY_LATE_S = (0.01, 0.1, 0.52)
SLOW_TICK_INTERVAL_S = 1.0
SLOW_TICK_TOLERANCE_S = 0.2
MAX_SLEEP_S = 0.5
#: Input that one turn leaves unread is read after this delay, s.
AGAIN_S = 0.00005
#: A timer comes a little late, never early.
WAKES_LATE_S = 0.00002


class Crash(BaseException):
    """Ends the agent between two effects. ``except Exception`` does not catch it."""


class SimulatedRuntime(NodeRuntime):
    """The real runtime, which also reports its effects to the world."""

    machine: Machine

    def perform(self, effects: list[events.Effect]) -> None:
        if effects:
            self.machine.world.record_effects(self.machine, effects)
            super().perform(effects)

    def _claim(self, effect: events.Claim) -> None:
        self.machine.world.released.append(effect.released)
        self.machine.begins_term = not self.machine.is_resuming_term(effect.term)
        super()._claim(effect)

    def _release(self) -> None:
        super()._release()
        self.machine.world.watch()

    def _probe_addresses(self) -> None:
        self.machine.asked.append(self.machine.world.now)
        super()._probe_addresses()


class SimulatedTermMemory:
    """The term record that survives an agent restart, but not a reboot; see ``heartbeat/startup.py``."""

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

    def clear_on_power_loss(self) -> None:
        """Clear the record, because the machine has lost its power."""
        self._term = None


class Machine:
    """One gateway of a :class:`~.world.World`, which knows it by its name ``a`` or ``b``."""

    peer: Machine

    def __init__(self, name: str, world: World) -> None:
        self.name = name
        self.world = world
        self.mac = MACS[name]
        self.powered = True
        self.frozen = False  #: the agent is frozen, or waits for a processor; the kernel runs
        self.paused = False  #: the hypervisor has paused the whole machine, including the kernel
        self.queued_probes: set[str] = set()  #: the addresses that were probed during the pause
        self.refuses = False  #: the kernel rejects all addresses
        self.refuses_one = False  #: the kernel rejects some addresses, but not the observed one
        self.member = True
        self.carrier = {"lan0": True, "sync0": True, "backup0": True}
        self.clocks = Clocks(world)
        self.held = ""
        self.leased_at = 0.0
        self.leased_for_s = 0.0
        self.lease_until = float("-inf")
        self.own_address = OWN_ADDRESSES[name]  #: the own address of the guest port; "" while it is removed
        #: the prefix length of the shared address, and whether it has a route
        self.prefixlen = 32
        self.leased_route = False
        self.began_at = float("-inf")  #: when this gateway's last term began
        self.changed_at = float("-inf")  #: when this gateway last switched to another shared address
        self.lost_at = float("-inf")  #: when a lease expired, or a settings change removed the address
        self.writer = SimulatedWriter(self)
        self.term_memory = SimulatedTermMemory(self)
        self.keeper = FreshnessTracker(self.writer)  # type: ignore[arg-type]
        self.database = Database(self)
        self.followers = SimulatedServices(self)
        self.runtime: SimulatedRuntime | None = None
        self.trap: Callable[[], None] | None = None  #: called at each effect, to crash or stall the agent there
        self.standing_still = False  #: the agent is stalled in the middle of a turn
        self.back_at = 0.0  #: when the agent last started or resumed
        self.terms: list[Term] = []
        self.begins_term = False  #: the core has claimed, but the kernel does not have the address yet
        self.notes: list[events.Note] = []
        self.handovers: list[events.HandoverEnded] = []
        self.asked: list[float] = []  #: when this gateway probed the addresses
        self.maintenance = False
        self.ends_maintenance_at = 0.0
        self.stopping = False  #: the agent was asked to stop
        self.reachability = Reachability(forwards)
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
            left_s = self.valid_s() if self.has_address(plan.addresses[0]) else 0
            start = build_start_conditions(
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
            if self.writer.store.failed_takeover:
                start = replace(start, failed_takeover=True)
            self.frozen = False
            self.reachability = Reachability(forwards)
            self.database.start_worker(keep_lease=start.adopt is not None)
            self.install(Core(plan, start, now), self.new_codec())
            if start.adopt is None and not claim:
                self._run_catching_crash(lambda runtime: runtime.discard_previous_term_and_addresses())
            self._slow_at = self._due = now
        self.turn()

    def install(self, core: Core, codec: Codec) -> None:
        """Create a runtime with new sockets for a core, as the agent does when settings change."""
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
        self.runtime.watched["lan0"].networks = (GUESTS,)
        for path in udp.values():
            path.reader = _Reader(self.runtime.receive_udp, path)
        self._port_reader = self.wire.path.reader = _Reader(self.runtime.receive_frames, self.runtime.watched["lan0"])
        self._ready.clear()
        self.runtime.install_prebuilt_frames({"lan0": build_port_frames(self.mac, address, world.references)})
        for port in sorted({"lan0"} | {path.port for path in plan.paths if path.name in names}):
            self._run_catching_crash(
                lambda runtime, port=port: runtime.dispatch(events.Carrier(port, self.carrier[port]))
            )  # type: ignore[misc]
        world.watch()

    def _worker_clients(self) -> dict[str, Any]:
        """Return the clients of the workers. They are kept when settings change."""
        world = self.world
        old = self.runtime
        if old is not None:
            return {"database": old.database, "services": old.services, "arbiter": old.arbiter}
        services: Any = ServicesClient(self.followers if world.services else None, lambda *_words: None)  # type: ignore[arg-type]
        services.follow = world.services
        services.can_drain = world.hurries
        services.needs_database = not world.hurries
        services.awaited = (BEFORE_ACTIVE, BEFORE_PASSIVE)
        database = DatabaseClient(self.database, world.synchronous)  # type: ignore[arg-type]
        return {"database": database, "services": services, "arbiter": world.create_arbiter_client(self)}

    def end_agent(self) -> None:
        """Kill the agent's processes. Their pending writes are lost."""
        self.runtime = None
        self.trap = None
        self.standing_still = False
        self._ready.clear()
        self.writer.drop_pending_writes()
        self.followers.end()
        self.database.inbox.clear()
        self.world.watch()

    def turn(self) -> None:
        """Run one turn of the agent's loop, if the agent is running."""
        runtime = self.runtime
        if runtime is None or self.frozen or self.paused or self.standing_still or not self.powered:
            return
        clocks = self.clocks
        clocks.__enter__()
        try:
            now = clocks.reading_s
            ready = self._ready
            self._ready = {}
            served = runtime.core.newest.served
            run_loop_iteration(runtime, self._due, now, ready)
            if self.runtime is runtime and runtime.core.newest.served is not served:
                self.keeper.tick(runtime.core, degraded_since(runtime.core), now)
            for reader in ready:
                self._schedule_wakeup(reader)
            if self.runtime is runtime and now >= self._slow_at - (SLOW_TICK_TOLERANCE_S if ready else 0):
                self._slow_at = now + SLOW_TICK_INTERVAL_S
                runtime.run_once_a_second_tasks(now)
                if now >= runtime.reconciler.due_at:
                    runtime.reconcile()
                self.reachability.tick(runtime)
                self.database.compare_with_active_peer(runtime)
                self.keeper.tick(runtime.core, degraded_since(runtime.core), now)
        except Crash:
            if self.runtime is runtime:
                self.end_agent()
        finally:
            clocks.__exit__()
        self.schedule_turn()

    def send_event(self, event: events.Event) -> None:
        self._run_in_agent(lambda runtime: runtime.dispatch(event))

    def perform(self, effects: list[events.Effect]) -> None:
        self._run_in_agent(lambda runtime: runtime.perform(effects))

    def schedule_turn(self) -> None:
        """Schedule the agent's next turn at its deadline."""
        runtime = self.runtime
        if runtime is None:
            return
        if self.frozen or self.paused or self.standing_still:
            return  # a turn that was due remains due
        if runtime.core.restart.over:  # the shutdown notice is sent, so the process ends
            self.end_agent()
            return
        self._due = min(runtime.deadline(), self._slow_at)
        now = self.world.now
        at = max(self.clocks.true_s(min(self._due, self.clocks.boot_s() + MAX_SLEEP_S)), now) + WAKES_LATE_S
        if at < self._timer_at:
            self._timer_at = at
            self.world.at(at - now, self._on_timer, at)

    def stand_still(self, seconds: float) -> None:
        """Stall the agent in the middle of a turn, while the rest of the world continues."""
        runtime = self.runtime
        self.standing_still = True
        self.world.run(seconds)
        if self.runtime is not runtime:
            raise Crash
        self.standing_still = False
        self.back_at = self.world.now
        self.clocks.read()
        self.world.at(0.0, self.turn)

    def run_before_effect(self, count: int, what: Callable[[], None]) -> None:
        """Run a callback just before the agent's ``count``-th next external effect."""
        left = count

        def trigger_trap() -> None:
            nonlocal left
            left -= 1
            if left <= 0:
                self.trap = None
                what()

        self.trap = trigger_trap

    def crash_at_effect(self, count: int) -> None:
        def crash() -> None:
            raise Crash

        self.run_before_effect(count, crash)

    # What arrives -----------------------------------------------------------------------------------------

    def receive_datagram(self, path: str, data: bytes) -> None:
        target = self.paths.get(path)
        if target is None or self.runtime is None or not self.powered or len(target.inbox) >= SOCKET_HOLDS:
            return
        target.inbox.append(data)
        assert target.reader is not None
        self._wake(target.reader)

    def receive_frame(self, frame: Frame) -> None:
        if self.runtime is not None and self.powered and len(self.wire.inbox) < PORT_HOLDS:
            self.wire.inbox.append(frame)
            self._wake(self._port_reader)

    def notify_database_reply(self) -> None:
        self._wake(self._read_database)

    def notify_services_reply(self) -> None:
        self._wake(self._read_services)

    def notify_arbiter_reply(self) -> None:
        self._wake(self._read_arbiter)

    def notify_carrier(self, port: str, up: bool) -> None:
        self._wake(partial(self._dispatch_carrier, port, up))

    # The kernel -------------------------------------------------------------------------------------------

    def holds_address(self, address: str = "") -> bool:
        """Return whether the given shared address or, by default, any is in the kernel and not merely draining."""
        has_released = not (self.runtime and self.runtime.holds_addresses())
        return self.has_address(address) and not (self.followers.is_silent() and has_released)

    def has_address(self, address: str = "") -> bool:
        return self.powered and self.lease_until > self.world.now and address in ("", self.held)

    def answers_guests(self) -> bool:
        """Return whether guests who know this gateway's MAC reach the address."""
        return self.holds_address() and not self.paused and self.world.lan.can_receive(self) and self.has_guest_route()

    def has_guest_route(self) -> bool:
        """Return whether the kernel has a route to the guests. It answers ARP probes without one."""
        return bool(self.own_address) or (self.leased_route and self.holds_address())

    def addresses(self) -> list[KernelAddress]:
        own = [KernelAddress(DEVICE, self.own_address, GUESTS.prefixlen, None)] if self.own_address else []
        return own + ([KernelAddress(DEVICE, self.held, self.prefixlen, self.valid_s())] if self.has_address() else [])

    def set_own_address(self, present: bool) -> None:
        """Add or remove the port's own address, as another program would."""
        address = OWN_ADDRESSES[self.name]
        self.own_address = address if present else ""
        self.world.watch()
        self._wake(partial(self._address_event, RTM_NEWADDR if present else RTM_DELADDR, address))

    def flush(self) -> None:
        """Remove the shared address, as another program would."""
        if self.has_address() and not self.paused:
            self.drop_address()
            self.lost_at = self.world.now
            self._wake(partial(self._address_event, RTM_DELADDR, self.held))

    def is_resuming_term(self, term: Term) -> bool:
        """Return whether a claim only resumes the term of a restarted agent whose kernel kept the address.

        The kernel reports whole seconds, so the agent cannot know of a lease that ended just before. In that case no
        other gateway may have become active.
        """
        just_lost = self.world.now - self.lost_at < 1.0 and self.peer.began_at < self.lost_at
        return term in self.terms[-1:] and (self.holds_address() or just_lost)

    def valid_s(self) -> int:
        """Return the remaining lease as the kernel reports it, rounded up to whole seconds."""
        return max(0, int(self.leased_for_s) - int(self.world.now - self.leased_at))

    @property
    def plan_lease_s(self) -> float:
        """Length of a lease by the settings in force here, s."""
        return self.world.plan(self.name).timing.lease_s

    def lease_address(self, address: str, lease_s: float) -> None:
        """Add or renew an address with a lease. The kernel also accepts an address that had expired."""
        world = self.world
        fresh = not self.holds_address(address)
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
        self.delay_lease_expiry(world.dice.choice((*USUALLY_LATE_S, max_expiry_delay_s(lease_s))))
        if fresh:
            world.watch()
            if core is None or core.role is not Role.ACTIVE:  # the kernel then reports addresses that others add
                self._wake(self._notify_address_change)

    def delay_lease_expiry(self, late_s: float) -> None:
        """Make the kernel remove the address this long after the end of its current lease."""
        world = self.world
        self.lease_until = max(world.now, self.leased_at + self.leased_for_s / self.clocks.rate + late_s)
        if self._expiry_at > self.lease_until or self._expiry_at < world.now:
            self._expiry_at = self.lease_until
            world.at(self.lease_until - world.now, self._expire_lease)

    def pause(self) -> None:
        """Pause the whole machine, as a hypervisor does."""
        self.paused = True
        self.world.watch()

    def resume(self, stood_s: float = 0.0) -> None:
        """Resume the paused machine.

        :param stood_s: how long its clock was stopped too.
        """
        self.paused = False
        if stood_s:
            self.clocks.record_standstill(stood_s)
            self.lease_until += stood_s
            self.leased_at += stood_s
        self.world.watch()
        if self.lease_until > float("-inf"):
            self._expiry_at = max(self.lease_until, self.world.now)
            self.world.at(self._expiry_at - self.world.now, self._expire_lease)
        self.world.lan.answer_queued_probes(self)
        self.turn()

    def drop_address(self) -> None:
        self.lease_until = self.lost_at = float("-inf")
        self.world.watch()

    def _expire_lease(self) -> None:
        world = self.world
        if self.paused:  # the kernel's timers stand still, too
            self._expiry_at = float("inf")
            return
        if self.lease_until > world.now:
            self._expiry_at = self.lease_until
            world.at(self.lease_until - world.now, self._expire_lease)
            return
        self._expiry_at = float("inf")
        world.watch()
        if self.lease_until > float("-inf"):
            self.lease_until = float("-inf")
            self.lost_at = world.now
            self._wake(self._notify_address_change)

    # Within -----------------------------------------------------------------------------------------------

    def record_note(self, kind: str, severity: Any, text: str, evidence: tuple[str, ...]) -> None:
        self.notes.append(events.Note(kind, severity, text, evidence))
        self.world.record_note(self, kind, text, evidence)

    def _membership(self) -> SimpleNamespace:
        """Return the parts of a membership that the runtime reads."""
        return SimpleNamespace(settings=SimpleNamespace(cluster_id=CLUSTER, virtual_ips=()), node_id=self.name * 32)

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
        if isinstance(reader, _Reader) and reader.has_input():
            self._ready[reader] = None
            self.world.at(AGAIN_S, self.turn)

    def _wake(self, reader: Callable[[], None]) -> None:
        self._ready[reader] = None
        self.turn()

    def _on_timer(self, at: float) -> None:
        if at != self._timer_at:
            return
        self._timer_at = float("inf")
        if self.runtime is None or self.frozen or self.paused or self.standing_still:
            return  # resuming the agent runs a turn anyway
        if self.clocks.boot_s() >= self._due:
            self.turn()
        else:
            self.schedule_turn()

    def _run_catching_crash(self, work: Callable[[SimulatedRuntime], None]) -> None:
        runtime = self.runtime
        if runtime is None:
            return
        try:
            work(runtime)
        except Crash:
            if self.runtime is runtime:
                self.end_agent()

    def _run_in_agent(self, work: Callable[[SimulatedRuntime], None]) -> None:
        """Run another thread's call at once or, if the agent is stalled, in its next turn."""
        if self.frozen or self.paused or self.standing_still:
            self._ready[partial(self._run_catching_crash, work)] = None
            return
        with self.clocks:
            self._run_catching_crash(work)
        self.schedule_turn()

    def _read_database(self) -> None:
        self._dispatch_worker_events(self.runtime.database if self.runtime else None)

    def _read_services(self) -> None:
        self._dispatch_worker_events(self.runtime.services if self.runtime else None)

    def _read_arbiter(self) -> None:
        self._dispatch_worker_events(self.runtime.arbiter if self.runtime else None)

    def _dispatch_worker_events(self, client: DatabaseClient | ServicesClient | ArbiterClient | None) -> None:
        for event in (client.receive() or ()) if client else ():
            if self.runtime:
                self.runtime.dispatch(event)

    def _dispatch_carrier(self, port: str, up: bool) -> None:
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

    def has_input(self) -> bool:
        what = self.what
        return bool(what.inbox) if isinstance(what, SimulatedPath) else bool(what.wire.inbox or what.wire.path.inbox)
