"""A small world for two gateways: a heap of events, and a clock that jumps from one to the next.

Two real runtimes and decision cores, with the shipped codec and order of effects, on simulated wires, kernels,
disks and databases. Everything random comes from seeded generators, so that a seed reproduces a run to the byte.
"""

import random
from collections import deque
from collections.abc import Callable, Set
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count
from typing import Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason, Path, Plan, Role, Term, Timing
from flask_hsmx_cluster.core.heartbeat.datagram import path_identifier_byte
from flask_hsmx_cluster.core.heartbeat.worker_clients import ArbiterClient
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim
from tests.support.repeats import SEED_SHIFT

from .database import Replication
from .lan import Lan
from .machine import MACS, Machine
from .wires import SimulatedPath, Wire

ADDRESS = "10.0.0.100"
PATHS = (
    Path("sync", "sync", "sync0", True),
    Path("backup", "backup", "backup0", True),
    Path("service", "service", "lan0"),
    Path("lan0 (Ethernet)", "ethernet", "lan0"),
)
ALL_PATHS = frozenset(path.name for path in PATHS)
DIRECT_PORTS = ("sync0", "backup0")
TIMING = Timing()
#: The failback delay in simulations, s. Real settings use minutes.
PREFERRED_DELAY_S = 5.0
#: Delay with which the kernel reports a carrier change, s.
CARRIER_TOLD_S = 0.004
#: The number of recent effects and faults kept for a violation report.
RECENT = 60


class World:
    """Two gateways, their cables, a LAN with guests.

    :param data: the database is shared; ``replicates``: its streams and clients that write are simulated, too, else
        a test says itself how it follows.
    :param services: something follows the role.
    :param hurries: a planned failover drains, and after a fault the claim does not wait for the database.
    :param strangers: guests are heard on the LAN.
    """

    def __init__(
        self,
        seed: int = 0,
        timing: Timing = TIMING,
        strangers: bool = True,
        data: bool = False,
        synchronous: bool = True,
        services: bool = False,
        replicates: bool = False,
        hurries: bool = False,
    ) -> None:
        self.dice = random.Random(seed + SEED_SHIFT)
        self.timing = timing
        self.now = 1000.0
        self.digest = blake2b(digest_size=16)
        self.key = self.draw() * 4
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._numbers = count()
        self.settings = {"a": (0, ADDRESS), "b": (0, ADDRESS)}  #: the settings revision and virtual IP of each gateway
        self.cut: Set[str] = set()
        self.lan_up = {"a": True, "b": True}
        self.isolated = False
        self.loss = 0.0
        self.strangers = strangers
        self.data = data
        self.synchronous = synchronous
        self.services = services
        self.hurries = hurries
        self.wires = {(path.name, name): Wire() for path in PATHS for name in MACS}
        self.no_wire = Wire(cut=True)
        self.references = False  #: each gateway probes a reference address
        self.preferred = ""  #: the preferred gateway
        self.quicker: Timing | None = None  #: the timing that every second settings revision uses
        self.wall_factor = 1.0  #: multiplies every step of a wall clock
        self.log: list[str] = []
        self.recent: deque[str] = deque(maxlen=RECENT)
        self.effects = 0
        self.observers: list[Callable[[Machine, events.Effect], None]] = []
        self.watchers: list[Callable[[], None]] = []
        self.released: list[bool] = []  #: for each claim, whether the peer was known to have released
        self.terms: list[Term] = []
        self.reset_measurements()
        self.machines = {name: Machine(name, self) for name in MACS}
        a, b = self.machines.values()
        a.peer = b
        b.peer = a
        for machine in self.machines.values():
            machine.clocks.boot(self.now)
        self.lan = Lan(self)
        self.replication = Replication(self) if replicates else None

    # Time -----------------------------------------------------------------------------------------------

    def at(self, delay: float, act: Callable[..., None], *arguments: Any) -> None:
        """Schedule a callback after a delay."""
        heappush(self._heap, (self.now + delay, next(self._numbers), act, arguments))

    def run(self, seconds: float) -> None:
        """Advance the simulated time, and run the callbacks that are due."""
        until = self.now + seconds
        self.watch()
        for machine in self.machines.values():
            machine.schedule_turn()
        heap = self._heap
        while heap and heap[0][0] <= until:
            at, _number, act, arguments = heappop(heap)
            if at > self.now:  # an agent that stalled during its turn may have advanced the time
                self.now = at
            act(*arguments)
        self.now = max(self.now, until)

    # Set-up ---------------------------------------------------------------------------------------------

    def plan(self, name: str) -> Plan:
        peer = "b" if name == "a" else "a"
        member = self.machines[peer].member
        return Plan(
            node=name * 32,
            peer=peer * 32 if member else "",
            peer_name=f"gw-{peer}" if member else "",
            paths=PATHS if member else (),
            peer_macs=(MACS[peer] if member else b"",),
            ports=("lan0",),
            addresses=(self.settings[name][1],),
            timing=self.quicker if self.quicker and self.settings[name][0] % 2 else self.timing,
            revision=self.settings[name][0],
            data=self.data,
            synchronous=self.synchronous,
            services=self.services,
            checks=("card",),
            preferred=self.preferred * 32,
            preferred_delay_s=PREFERRED_DELAY_S,
        )

    def path(self, machine: Machine, path: Path) -> SimulatedPath:
        return SimulatedPath(
            machine, path.name, path_identifier_byte(path.kind), path.port, self.wires[path.name, machine.name]
        )

    def create_arbiter_client(self, _machine: Machine) -> ArbiterClient:
        """Return a new agent's arbiter client. This world has no arbiter."""
        return ArbiterClient(None)

    def draw(self) -> bytes:
        return self.dice.randbytes(8)

    def start(self, name: str, claim: bool = False, machine_boot: bool = True) -> None:
        """Start an agent (after a boot of its machine, or alone)."""
        machine = self.machines[name]
        if machine_boot:
            self.boot(machine)
        machine.start_agent(claim)

    def boot(self, machine: Machine) -> None:
        """Boot a machine's kernel."""
        machine.lease_until = machine.lost_at = float("-inf")
        machine.term_memory.clear_on_power_loss()
        machine.powered = True
        machine.paused = False
        machine.queued_probes.clear()
        machine.clocks.boot(machine.clocks.boot_s())
        machine.database.crash()
        for port in DIRECT_PORTS:
            for other_machine in self.machines.values():
                other_machine.carrier[port] = machine.peer.powered

    def form(self) -> None:
        """Start both gateways, and make A active."""
        self.start("a", claim=True)
        self.run(0.2)
        self.start("b")
        for port in DIRECT_PORTS:
            self.set_carrier("a", port, True)
        self.run(self.timing.boot_hold_s + 2.0)

    # Faults ---------------------------------------------------------------------------------------------

    def power_off(self, name: str, switched: bool = False) -> None:
        """Cut the power.

        :param switched: the cables between the two go through a switch: the other one's carriers stay.
        """
        machine = self.machines[name]
        machine.end_agent()
        machine.powered = machine.frozen = machine.paused = False
        machine.database.crash()
        machine.drop_address()
        for port in DIRECT_PORTS:
            machine.carrier[port] = False
            if not switched:
                self.set_carrier(machine.peer.name, port, False)

    def power_on(self, name: str) -> None:
        self.start(name)
        for port in DIRECT_PORTS:
            self.set_carrier(self.other(name).name, port, True)

    def change(self, name: str, revision: int, address: str) -> None:
        """Put a settings revision with another virtual IP in force on one gateway."""
        self.settings[name] = (revision, address)
        self.replan(name)

    def replan(self, name: str, new_key: bool = False) -> None:
        """Make a running agent apply the current settings. Unchanged addresses are kept without a gap."""
        machine = self.machines[name]
        runtime = machine.runtime
        assert runtime is not None
        with machine.clocks:
            runtime.core.replan(self.plan(name), machine.clocks.boot_s())
            active = runtime.core.role is Role.ACTIVE and runtime.core.renewed_at is not None
            if machine.held != self.settings[name][1] and machine.holds_address():
                machine.drop_address()
                machine.lost_at = self.now
            machine.install(runtime.core, machine.new_codec() if new_key else runtime.codec)
        if active:
            machine.perform([events.Renew(), events.Announce()])
        machine.schedule_turn()

    def kill(self, name: str) -> None:
        self.machines[name].end_agent()

    def freeze(self, name: str) -> None:
        self.machines[name].frozen = True

    def thaw(self, name: str) -> None:
        self.machines[name].frozen = False
        self.machines[name].turn()

    def keep_busy(self, name: str, seconds: float) -> None:
        """Let the agent wait for a processor, while its kernel runs and answers probes."""
        self.freeze(name)
        self.run(seconds)
        self.thaw(name)

    def pause(self, name: str, seconds: float, clock_too: bool = False) -> None:
        """Pause the whole machine, so that its kernel answers nothing. Its clock may continue or stop too."""
        self.machines[name].pause()
        self.run(seconds)
        self.machines[name].resume(seconds if clock_too else 0.0)

    def set_carrier(self, name: str, port: str, up: bool) -> None:
        machine = self.machines[name]
        machine.carrier[port] = up
        self.at(CARRIER_TOLD_S, machine.notify_carrier, port, up)
        self.watch()

    def inject_address_conflict(self, name: str, mac: bytes = b"\xee" * 6) -> None:
        """Show a gateway a frame in which another host uses the virtual IP."""
        self.at(0.0, self.machines[name].receive_frame, AddressClaim(mac, ADDRESS))

    def fail_over(self, name: str, motive: HandoverReason = HandoverReason.REQUEST) -> None:
        self._send_event(self.machines[name], events.FailoverRequested(motive))

    def follow(self, name: str, follows: bool) -> None:
        """Report the peer's replication state to a gateway, as its agent does several times a second."""
        self._send_event(self.machines[name], events.FollowerStateReported(follows, follows))

    def other(self, name: str) -> Machine:
        return self.machines[name].peer

    def _send_event(self, machine: Machine, event: events.Event) -> None:
        machine.send_event(event)

    def _perform_effects(self, machine: Machine, effects: list[events.Effect]) -> None:
        machine.perform(effects)

    # What passes ----------------------------------------------------------------------------------------

    def can_deliver(self, path: str, port: str, sender: str) -> bool:
        """Return whether cables, switch and power let a datagram pass. Random loss is not considered."""
        if self.cut and (path in self.cut or f"{path}:{sender}" in self.cut):
            return False
        a = self.machines["a"]
        b = self.machines["b"]
        if path == "service" and not (a.own_address and b.own_address):
            return False
        if port == "lan0":
            return self.lan.carries_to_peer(self.machines[sender])
        return a.carrier[port] and b.carrier[port] and a.powered and b.powered

    # What is watched ------------------------------------------------------------------------------------

    def record_effects(self, machine: Machine, effects: list[events.Effect]) -> None:
        """Record the effects of a decision core before they are performed."""
        for effect in effects:
            self.effects += 1
            line = f"{self.now:.6f} {machine.name} {_summarise_effect(effect)}"
            self.digest.update(line.encode())
            if not isinstance(effect, events.Send | events.ProbeAddresses | events.Renew):
                self.recent.append(line)
            if isinstance(effect, events.Note):
                continue
            for observer in self.observers:
                observer(machine, effect)

    def record_note(self, machine: Machine, kind: str, text: str, evidence: tuple[str, ...]) -> None:
        self.log.append(f"{self.now:.3f} {machine.name}: {text} {list(evidence)}")

    def holders(self) -> list[str]:
        """Return the reachable gateways whose kernel holds the address."""
        return [m.name for m in self.machines.values() if m.holds_address()]

    def serving(self) -> list[str]:
        """Return the gateways that hold the address and answer clients."""
        return [m.name for m in self.machines.values() if m.answers_guests()]

    def roles(self) -> dict[str, str]:
        return {m.name: m.core.role.name if m.core else "-" for m in self.machines.values()}

    def watch(self) -> None:
        """Update the outage and split-brain measurements after a change of addresses, power or cables."""
        now = self.now
        serving = len(self.serving())
        if serving != self._serving:
            self.both = self.both
            self.none_longest = self.none_longest
            self._serving = serving
            self._since = now
        twice = all(machine.followers.on for machine in self.machines.values())
        if twice != (self._twice_since is not None):
            self.services_twice = self.services_twice
            self._twice_since = now if twice else None
        for watcher in self.watchers:
            watcher()

    @property
    def both(self) -> float:
        """The longest split-brain, s."""
        return max(self._both, self.now - self._since if self._serving == 2 else 0.0)

    @both.setter
    def both(self, longest: float) -> None:
        self._both = longest

    @property
    def none_longest(self) -> float:
        """The longest outage, s."""
        return max(self._none, self.now - self._since if self._serving == 0 else 0.0)

    @none_longest.setter
    def none_longest(self, longest: float) -> None:
        self._none = longest

    @property
    def services_twice(self) -> float:
        """The longest time for which active-only services ran on both gateways, s."""
        return max(self._twice, self.now - self._twice_since if self._twice_since is not None else 0.0)

    @services_twice.setter
    def services_twice(self, longest: float) -> None:
        self._twice = longest

    def reset_measurements(self) -> None:
        self._both = self._none = self._twice = 0.0
        self._serving = 0
        self._since = self.now
        self._twice_since: float | None = None


def _summarise_effect(effect: events.Effect) -> str:
    """Return a short text for an effect, without its messages for people."""
    match effect:
        case events.Send():
            return f"Send {effect.kind.name} {len(effect.paths)}"
        case events.Note():
            return f"Note {effect.kind}"
        case events.HandoverEnded():
            return f"HandoverEnded {effect.ok}"
        case events.Claim() | events.PromoteDatabase() | events.PrepareServices():
            return f"{type(effect).__name__} {effect.term.counter}"
        case events.ReserveTerms():
            return f"ReserveTerms {effect.upto}"
        case events.SetSynchronous():
            return f"SetSynchronous {effect.on}"
        case _:
            return type(effect).__name__


def active(world: World) -> list[str]:
    """Return the names of the gateways whose core is active."""
    return [m.name for m in world.machines.values() if m.core and m.core.role is Role.ACTIVE]
