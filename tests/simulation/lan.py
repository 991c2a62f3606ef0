"""The simulated guest network: frames, and guests with ARP caches.

The judge's table of sites also puts this file into the simulators of released versions, from 0.8.0 on.
"""

import socket
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from flask_hsmx_cluster.core.heartbeat.announcements import PortFrames
from flask_hsmx_cluster.core.linux.frames import Frames
from flask_hsmx_cluster.core.linux.packet_socket import (
    _FILTER,
    AddressClaim,
    Frame,
    HeartbeatFrame,
    parse_frame,
)

from .kernel import SERVICE_TAG, add_vlan_tag, received
from .wiring import Place, Wiring

if TYPE_CHECKING:
    from .machine import Machine
    from .world import World

BROADCAST = b"\xff" * 6
#: Frames read from a port per turn, as in the agent, and the size of a port's receive queue.
FRAMES_PER_TURN = 64
PORT_HOLDS = 500
#: The MAC of a third host, whose frames show that the network works.
REFERENCE = "10.0.0.1"
REFERENCE_MAC = b"\xbb\0\0\0\0\1"
#: The MAC of a host in another VLAN.
ELSEWHERE_MAC = b"\xcc\0\0\0\0\1"
#: Transit time of a frame, s.
FRAME_S = 0.0005
#: Interval of a guest's activity, and how long it trusts its ARP entry without an answer, s.
GUEST_INTERVAL_S = 1.0
GUEST_BELIEVES_S = 5.0
#: Lifetime of a guest's ARP entry, s.
CACHE_S = 30.0
#: Up to version 0.8.0, the agent does not tell an ARP reply from a request.
KNOWS_REPLIES = "replies_to" in AddressClaim.__slots__


def build_arp_probe(mac: bytes) -> bytes:
    """Return the bytes of a guest's ARP request from no address."""
    return BROADCAST + mac + bytes.fromhex("0806 0001 0800 06 04 0001") + mac + bytes(10) + bytes((10, 0, 0, 7))


def build_arp_request(mac: bytes, source: str, target: str) -> bytes:
    return build_arp_probe(mac)[:28] + socket.inet_aton(source) + bytes(6) + socket.inet_aton(target)


#: The frames that hosts in a trunk's other VLANs send.
TAGGED = (
    add_vlan_tag(build_arp_probe(b"\xc2\0\0\0\0\1"), 100),
    add_vlan_tag(build_arp_probe(b"\xc2\0\0\0\0\2"), 200, 5, SERVICE_TAG),
)


def build_port_frames(mac: bytes, address: str, references: bool = False) -> PortFrames:
    """Return fake frames for a port with one address. Each frame is a text that names its purpose."""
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
        """Send a frame. Announcements pass the port's name as the first argument."""
        machine = self.machine
        frame = arguments[-1]
        if machine.trap is not None:
            machine.trap()
        if not machine.carrier["lan0"]:
            return len(arguments) > 1
        if parse_frame(frame) is not None:
            machine.world.lan.ask_host(machine, frame)
            return True
        kind = frame[12:13]
        address = frame[13:].decode()
        lan = machine.world.lan
        lan.send_arp_probe(machine, address) if kind == b"P" else lan.send_announcement(machine, address, frame[:6])
        return True

    def receive(self) -> list[Frame]:
        frames: list[Frame] = [HeartbeatFrame(self.machine.peer.mac, data) for data in self.path.receive()]
        frames += [self.inbox.popleft() for _ in range(min(len(self.inbox), FRAMES_PER_TURN))]
        return frames

    def fileno(self) -> None:
        return None

    def close(self) -> None:
        self.inbox.clear()


@dataclass(eq=False)
class Device:
    """A host that answers ARP. One that does nothing else is a printer or an idle phone.

    :param is_present: it has not left the network.
    :param sleep_s: it saves power, and answers this much later.
    """

    mac: bytes
    address: str
    is_present: bool = True
    sleep_s: float = 0.0
    place: Place = Place.MIDDLE

    def answers_questions(self) -> bool:
        return self.is_present

    def build_reply(self, asker: Machine) -> AddressClaim:
        return AddressClaim(self.mac, self.address, *[asker.mac] * KNOWS_REPLIES)

    def hear_announcement(self, sender: Machine, address: str) -> None:
        """Ignore a gateway's gratuitous ARP, for lack of an ARP cache."""


class Guest(Device):
    """A simulated client that uses the gateway and writes to its database.

    :param index: its number.
    """

    def __init__(self, world: World, index: int) -> None:
        super().__init__(bytes((0xAA, 0, 0, 0, 0, index)), f"10.0.0.{10 + index}")
        self.world = world
        self.index = index
        self.cache: bytes | None = None
        self.known_at = float("-inf")
        self.served_at = world.now

    def tick(self) -> None:
        """Send a frame, resolve the gateway's address, and write to the database."""
        world = self.world
        world.at(GUEST_INTERVAL_S, self.tick)
        if not world.strangers:
            return
        world.lan.broadcast(AddressClaim(self.mac, self.address))
        now = world.now
        if (
            self.cache is None
            or now - self.known_at > CACHE_S
            or now - max(self.served_at, self.known_at) > (GUEST_BELIEVES_S)
        ):
            self.cache = None
            answers = [machine for machine in world.machines.values() if machine.answers_guests()]
            if answers:
                self.learn(world.dice.choice(answers).mac)
        machine = next((machine for machine in world.machines.values() if machine.mac == self.cache), None)
        if machine is not None and machine.answers_guests():
            self.served_at = now
            if world.replication is not None:
                world.replication.write(machine, self.index)

    def answers_questions(self) -> bool:
        return self.world.strangers

    def hear_announcement(self, sender: Machine, address: str) -> None:
        self.learn(sender.mac)

    def learn(self, mac: bytes) -> None:
        self.cache = mac
        self.known_at = self.world.now


class Question(NamedTuple):
    """A gateway's ARP request to one host."""

    at: float
    asker: str
    source: str
    target: str


class Lan:
    """The guests' switches, and the hosts on them other than the gateways.

    :param guests: the number of guests.
    """

    def __init__(self, world: World, guests: int = 2) -> None:
        self.world = world
        self.answered = set(world.machines)  #: the gateways that get answers from the reference address
        self.wiring = Wiring()
        self.mute: set[str] = set()  #: gateways whose port hears, and sends nothing
        self.deaf: set[str] = set()  #: gateways whose port sends, and hears nothing
        self.tagged_only: set[str] = set()  #: gateways whose port passes tagged frames, whatever ``lan_up`` says
        self.forged_until = float("-inf")  #: until this time a guest answers each ARP probe with the peer's MAC
        self.devices: list[Device] = []
        self.in_other_vlan: dict[str, str] = {}  #: gateways whose port is in another VLAN, with a host's address there
        self.ignores_questions = False  #: no host answers a gateway's ARP request, as in a network with only IPv6
        self.questions: list[Question] = []
        self.guests = [Guest(world, index) for index in range(guests)]
        for index, guest in enumerate(self.guests):
            world.at(GUEST_INTERVAL_S * (index + 1) / guests, guest.tick)

    def enable_trunk(self) -> None:
        """Put other VLANs on both cables from now on. The shipped socket filter decides what the agents hear of it."""
        for frame in filter(None, (parse_frame(received(_FILTER, data)) for data in TAGGED)):
            for machine in self.world.machines.values():
                if self.can_receive(machine) or (machine.name in self.tagged_only and machine.carrier["lan0"]):
                    self.world.at(FRAME_S, machine.receive_frame, frame)
        self.world.at(GUEST_INTERVAL_S / 2, self.enable_trunk)

    def move_to_other_vlan(self, machine: Machine, host: str = "192.168.7.7") -> None:
        """Move a gateway's port into another VLAN with other hosts, until ``lan_up`` is set again."""
        self.world.lan_up[machine.name] = False
        self.in_other_vlan[machine.name] = host
        self._send_other_vlan_traffic(machine, host)

    def _send_other_vlan_traffic(self, machine: Machine, host: str) -> None:
        if not self.world.lan_up[machine.name]:
            if machine.carrier["lan0"]:
                machine.receive_frame(AddressClaim(ELSEWHERE_MAC, host))
            self.world.at(GUEST_INTERVAL_S / 2, self._send_other_vlan_traffic, machine, host)
        else:
            self.in_other_vlan.pop(machine.name, None)

    def add_devices(self, count: int, **habits: Any) -> list[Device]:
        """Let devices join the network, one after the other. Each announces itself once."""
        first = len(self.devices)
        for number in range(first, first + count):
            self.devices.append(Device(bytes((0xAC, 0, 0, 0, 0, number)), f"10.0.0.{130 + number}", **habits))
            device = self.devices[-1]
            self.broadcast(AddressClaim(device.mac, device.address), source=device.place)
        return self.devices[first:]

    def ask_host(self, asker: Machine, frame: bytes) -> None:
        """Deliver a gateway's unicast ARP request, and the answer. Guests answer while they are heard at all."""
        world = self.world
        mac, source, target = frame[:6], socket.inet_ntoa(frame[28:32]), socket.inet_ntoa(frame[38:42])
        self.questions.append(Question(world.now, asker.name, source, target))
        reached = [
            host
            for host in (*self.devices, *self.guests)
            if (host.mac, host.address) == (mac, target) and host.answers_questions() and self.connects(asker, host)
        ]
        is_elsewhere = not world.lan_up[asker.name] and asker.name in self.in_other_vlan
        if is_elsewhere and (mac, target) == (ELSEWHERE_MAC, self.in_other_vlan[asker.name]):
            reached.append(Device(mac, target))
        for host in () if self.ignores_questions else reached:
            if world.dice.random() < (1 - world.loss) ** 2:
                world.at(2 * FRAME_S + host.sleep_s, asker.receive_frame, host.build_reply(asker))

    def reaches_guests(self, machine: Machine, target: Place = Place.MIDDLE) -> bool:
        """Return whether a gateway's frames arrive at a switch."""
        name, wiring = machine.name, self.wiring
        return self._is_port_up(machine) and name not in self.mute and wiring.passes(wiring.gateways[name], target)

    def can_receive(self, machine: Machine, source: Place = Place.MIDDLE) -> bool:
        """Return whether the frames of a switch arrive at a gateway's port."""
        name, wiring = machine.name, self.wiring
        return self._is_port_up(machine) and name not in self.deaf and wiring.passes(source, wiring.gateways[name])

    def _is_port_up(self, machine: Machine) -> bool:
        return machine.powered and machine.carrier["lan0"] and self.world.lan_up[machine.name]

    def connects(self, machine: Machine, host: Device) -> bool:
        """Return whether frames pass between a gateway and a host in both directions."""
        return self.reaches_guests(machine, host.place) and self.can_receive(machine, host.place)

    def carries_to_peer(self, sender: Machine) -> bool:
        """Return whether frames of a gateway arrive at the other one."""
        switch = self.wiring.gateways[sender.name]
        return not self.world.isolated and self.reaches_guests(sender, switch) and self.can_receive(sender.peer, switch)

    def connects_gateways(self) -> bool:
        """Return whether frames pass between the two gateways in both directions."""
        return all(self.carries_to_peer(machine) for machine in self.world.machines.values())

    def broadcast(self, frame: Frame, to: Machine | None = None, source: Place = Place.MIDDLE) -> None:
        """Deliver a third host's frame to the gateways."""
        for machine in self.world.machines.values():
            if to in (None, machine) and self.can_receive(machine, source):
                self.world.at(FRAME_S, machine.receive_frame, frame)

    def send_arp_probe(self, asker: Machine, address: str) -> None:
        """Send an ARP probe for the address. The peer's kernel answers if it holds the address.

        A busy machine answers at once, because its kernel runs. A paused machine answers when it resumes.
        """
        world = self.world
        holder = asker.peer
        if address == REFERENCE:
            if asker.name in self.answered and self.can_receive(asker):
                world.at(FRAME_S, asker.receive_frame, AddressClaim(REFERENCE_MAC, address))
        elif (world.now < self.forged_until and self.can_receive(asker)) or (
            self.connects_gateways()
            and holder.holds_address(address)
            and not holder.followers.is_silent()
            and not holder.paused
            and world.dice.random() >= world.loss
            and world.dice.random() >= world.loss
        ):
            world.at(FRAME_S, asker.receive_frame, AddressClaim(holder.mac, address))
        elif holder.paused and self.carries_to_peer(asker):
            holder.queued_probes.add(address)

    def answer_queued_probes(self, holder: Machine) -> None:
        """Answer the probes that waited for a paused machine. Its kernel does that before its agent runs."""
        for address in sorted(holder.queued_probes):
            if holder.holds_address(address) and self.carries_to_peer(holder):
                self.world.at(0.0, holder.peer.receive_frame, AddressClaim(holder.mac, address))
        holder.queued_probes.clear()

    def send_announcement(self, sender: Machine, address: str, to: bytes) -> None:
        """Announce an address to all hosts, or to one host."""
        world = self.world
        for guest in self.guests:
            is_reached = to in (BROADCAST, guest.mac) and self.reaches_guests(sender, guest.place)
            if is_reached and world.dice.random() >= world.loss:
                guest.hear_announcement(sender, address)
        if to == BROADCAST and self.carries_to_peer(sender) and world.dice.random() >= world.loss:
            world.at(FRAME_S, sender.peer.receive_frame, parse_frame(build_arp_request(sender.mac, address, address)))
