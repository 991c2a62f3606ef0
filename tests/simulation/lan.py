"""The guests' network: frames, and guests with ARP caches who want to be served."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from flask_hsmx_cluster.core.heartbeat.announcements import PortFrames
from flask_hsmx_cluster.core.linux.frames import Frames
from flask_hsmx_cluster.core.linux.packet_socket import _FILTER, AddressClaim, Frame, HeartbeatFrame, OtherFrame, parse

from .kernel import SERVICE_TAG, received, tagged

if TYPE_CHECKING:
    from .machine import Machine
    from .world import World

BROADCAST = b"\xff" * 6
#: Frames taken from a port in one turn, as in the agent, and frames that a port keeps while nobody reads.
FRAMES_PER_TURN = 64
PORT_HOLDS = 500
#: Neither a gateway nor a guest: who has it shows that the network is there.
REFERENCE = "10.0.0.1"
REFERENCE_MAC = b"\xbb\0\0\0\0\1"
#: Who is heard in another VLAN.
ELSEWHERE_MAC = b"\xcc\0\0\0\0\1"
#: A frame takes this long, s.
FRAME_S = 0.0005
#: A guest does something this often, and believes in what it knows this long without an answer, s.
GUEST_INTERVAL_S = 1.0
GUEST_BELIEVES_S = 5.0
#: A guest keeps a neighbour this long without looking again, s.
CACHE_S = 30.0


def arp_probe(mac: bytes) -> bytes:
    """Return the bytes of a guest's ARP request from no address."""
    return BROADCAST + mac + bytes.fromhex("0806 0001 0800 06 04 0001") + mac + bytes(10) + bytes((10, 0, 0, 7))


#: What the guests of a trunk's other VLANs send.
TAGGED = (tagged(arp_probe(b"\xc2\0\0\0\0\1"), 100), tagged(arp_probe(b"\xc2\0\0\0\0\2"), 200, 5, SERVICE_TAG))


def frames_of(mac: bytes, address: str, references: bool = False) -> PortFrames:
    """Return the frames of a port with one address: here their text says what they are."""
    reference_probes = [BROADCAST + mac + b"P" + REFERENCE.encode()] if references else []
    announcements = tuple(BROADCAST + mac + text + address.encode() for text in (b"A", b"R"))
    built = Frames(announcements, BROADCAST + mac + b"P" + address.encode())
    return PortFrames([built], [built.probe], reference_probes)


class SimulatedPort:
    """A gateway's packet socket on the guests' network, and its sender of announcements."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.path: Any = None  #: the Ethernet path of this port
        self.inbox: deque[Frame] = deque()

    def send(self, *arguments: Any) -> bool:
        """Send a frame; announcements come with the port's name before it."""
        machine = self.machine
        frame = arguments[-1]
        if machine.trap is not None:
            machine.trap()
        if not machine.carrier["lan0"]:
            return len(arguments) > 1
        kind = frame[12:13]
        address = frame[13:].decode()
        lan = machine.world.lan
        lan.asks(machine, address) if kind == b"P" else lan.announces(machine, address, frame[:6])
        return True

    def receive(self) -> list[Frame]:
        frames: list[Frame] = [HeartbeatFrame(self.machine.peer.mac, data) for data in self.path.receive()]
        frames += [self.inbox.popleft() for _ in range(min(len(self.inbox), FRAMES_PER_TURN))]
        return frames

    def fileno(self) -> None:
        return None

    def close(self) -> None:
        self.inbox.clear()


class Guest:
    """Somebody who wants to be served, and writes.

    :param index: its number.
    """

    def __init__(self, world: World, index: int) -> None:
        self.world = world
        self.index = index
        self.mac = bytes((0xAA, 0, 0, 0, 0, index))
        self.cache: bytes | None = None
        self.known_at = float("-inf")
        self.served_at = world.now

    def live(self) -> None:
        """Be heard, look for the gateway, write."""
        world = self.world
        world.at(GUEST_INTERVAL_S, self.live)
        if not world.strangers:
            return
        world.lan.broadcast(OtherFrame(self.mac))
        now = world.now
        if (
            self.cache is None
            or now - self.known_at > CACHE_S
            or now - max(self.served_at, self.known_at) > (GUEST_BELIEVES_S)
        ):
            self.cache = None
            answers = [machine for machine in world.machines.values() if machine.answers()]
            if answers:
                self.learn(world.dice.choice(answers).mac)
        machine = next((machine for machine in world.machines.values() if machine.mac == self.cache), None)
        if machine is not None and machine.answers():
            self.served_at = now
            if world.replication is not None:
                world.replication.write(machine, self.index)

    def learn(self, mac: bytes) -> None:
        self.cache = mac
        self.known_at = self.world.now


class Lan:
    """The switch and who is at it besides the two gateways.

    :param guests: how many.
    """

    def __init__(self, world: World, guests: int = 2) -> None:
        self.world = world
        self.answered = set(world.machines)  #: the gateways that get answers from the reference address
        self.deaf: set[str] = set()  #: gateways whose port sends, and hears nothing
        self.tagged_only: set[str] = set()  #: gateways whose port passes tagged frames, whatever ``lan_up`` says
        self.forged_until = float("-inf")  #: until then a guest answers each question in the other gateway's name
        self.guests = [Guest(world, index) for index in range(guests)]
        for index, guest in enumerate(self.guests):
            world.at(GUEST_INTERVAL_S * (index + 1) / guests, guest.live)

    def trunk(self) -> None:
        """Put other VLANs on both cables from now on. The shipped socket filter decides what the agents hear of it."""
        for frame in filter(None, (parse(received(_FILTER, data)) for data in TAGGED)):
            for machine in self.world.machines.values():
                if self.hears(machine) or (machine.name in self.tagged_only and machine.carrier["lan0"]):
                    self.world.at(FRAME_S, machine.sees, frame)
        self.world.at(GUEST_INTERVAL_S / 2, self.trunk)

    def leave(self, machine: Machine) -> None:
        """Put a gateway's port into another VLAN, until ``lan_up`` says that it is back. Somebody is heard there."""
        self.world.lan_up[machine.name] = False
        self._heard_elsewhere(machine)

    def _heard_elsewhere(self, machine: Machine) -> None:
        if not self.world.lan_up[machine.name]:
            if machine.carrier["lan0"]:
                machine.sees(OtherFrame(ELSEWHERE_MAC))
            self.world.at(GUEST_INTERVAL_S / 2, self._heard_elsewhere, machine)

    def reaches(self, machine: Machine) -> bool:
        """Return whether frames pass between a gateway's port and the guests."""
        return machine.powered and machine.carrier["lan0"] and self.world.lan_up[machine.name]

    def hears(self, machine: Machine) -> bool:
        """Return whether frames arrive at a gateway's port."""
        return self.reaches(machine) and machine.name not in self.deaf

    def carries(self, sender: Machine) -> bool:
        """Return whether frames of a gateway arrive at the other one."""
        return not self.world.isolated and self.reaches(sender) and self.hears(sender.peer)

    def between(self) -> bool:
        """Return whether a question and its answer pass between the two gateways."""
        return all(self.carries(machine) for machine in self.world.machines.values())

    def broadcast(self, frame: Frame, to: Machine | None = None) -> None:
        """Let a frame of somebody else arrive at the gateways."""
        for machine in self.world.machines.values():
            if to in (None, machine) and self.hears(machine):
                self.world.at(FRAME_S, machine.sees, frame)

    def asks(self, asker: Machine, address: str) -> None:
        """Who has the address? The other gateway's kernel answers if it holds it; that takes two frames."""
        world = self.world
        holder = asker.peer
        if address == REFERENCE:
            if asker.name in self.answered and self.hears(asker):
                world.at(FRAME_S, asker.sees, AddressClaim(REFERENCE_MAC, address))
        elif (world.now < self.forged_until and self.hears(asker)) or (
            self.between()
            and holder.holds(address)
            and not holder.paused
            and world.dice.random() >= world.loss
            and world.dice.random() >= world.loss
        ):
            world.at(FRAME_S, asker.sees, AddressClaim(holder.mac, address))

    def announces(self, sender: Machine, address: str, to: bytes) -> None:
        """Tell everybody, or one, who has an address."""
        world = self.world
        if not self.reaches(sender):
            return
        for guest in self.guests:
            if to in (BROADCAST, guest.mac) and world.dice.random() >= world.loss:
                guest.learn(sender.mac)
        if to == BROADCAST and self.between() and world.dice.random() >= world.loss:
            world.at(FRAME_S, sender.peer.sees, AddressClaim(sender.mac, address))
