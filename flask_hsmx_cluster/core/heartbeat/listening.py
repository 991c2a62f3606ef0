"""Listens for a running gateway of the cluster, on a machine that takes no part in it yet.

It sends no heartbeats, because the others would take them for a clone's. It runs outside of the loop.
"""

import secrets
import select
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing

from ...errors import NetworkError
from ..i18n.sentence import Sentence
from ..linux.packet_socket import AddressClaim, HeartbeatFrame, PortSocket
from . import topology
from .datagram import CloneDatagram, Codec, DropReason
from .devices import build_probe, open_socket, ports_now, require_virtual_ip_ports
from .topology import Membership
from .transport import GROUP_INTERVAL_S, UdpPath

#: At the slowest heartbeats, one that all machines hear may come only every other second.
LISTEN_S = 4 * GROUP_INTERVAL_S
PROBE_INTERVAL_S = 1.0
#: Any other datagram names this cluster. Its key may be unknown, if the cluster has changed since this disk left it.
_NOT_OF_THIS_CLUSTER = (DropReason.MALFORMED, DropReason.VERSION, DropReason.OTHER_CLUSTER)


def find_running_gateway(membership: Membership, udp_port: int) -> str:
    """Return the first sign that a gateway of the cluster runs, as a sentence; "" if there is none.

    :raises NetworkError: this machine can't hear the guests' network, so its silence would prove nothing.
    """
    ports = {port.name: port for port in ports_now()}
    require_virtual_ip_ports(membership.settings, ports)
    watched = topology.watched_port_names(membership.settings)
    if not any(ports[name].carrier for name in watched if name in ports):
        raise NetworkError(
            Sentence("Interface %(name)s has no carrier.", name=watched[0]),
            Sentence("Connect this machine as the former one was connected, and try again."),
        )
    probed = {name: found for name, found in _list_addresses(membership).items() if name in ports and ports[name].mac}
    own_macs = {port.mac for port in ports.values()}  # another port on the same switch may answer too
    codec = topology.create_codec(membership, secrets.token_bytes(8))
    with ExitStack() as stack:
        wires = {name: stack.enter_context(open_socket(ports[name])) for name in probed}
        plans = topology.udp_paths(membership, udp_port)
        paths = [stack.enter_context(closing(UdpPath(plan.name, plan.tag, plan.ends))) for plan in plans]
        for path in paths:
            path.open()  # it stays closed if this machine lacks the link's address
        descriptors = [*(wire.fileno() for wire in wires.values()), *filter(None, (path.fileno() for path in paths))]
        for _ in range(round(LISTEN_S / PROBE_INTERVAL_S)):
            for name, addresses in probed.items():
                for address in addresses:
                    wires[name].send(build_probe(ports[name], address))
            end = time.monotonic() + PROBE_INTERVAL_S
            while (left_s := end - time.monotonic()) > 0:
                select.select(descriptors, [], [], left_s)
                if sign := next(filter(None, _read_signs(wires, paths, probed, own_macs, codec)), ""):
                    return sign
    return ""


def _list_addresses(membership: Membership) -> dict[str, list[str]]:
    """Return the addresses to probe, by port. The former machine answers for its links even without its agent."""
    watched = topology.list_watched_addresses(membership.settings)
    addresses = {name: [str(planned.address.ip) for planned in shared] for name, shared in watched.items()}
    for link in membership.settings.links:
        if end := link.ends.get(membership.node_id):
            addresses.setdefault(end.port, []).append(str(end.address.ip))
    return addresses


def _read_signs(
    wires: Mapping[str, PortSocket],
    paths: list[UdpPath],
    probed: Mapping[str, list[str]],
    own_macs: set[str],
    codec: Codec,
) -> Iterator[str]:
    for path in paths:
        yield from (_describe_heartbeat(codec, data, path.ends.device) for data in path.receive())
    for name, wire in wires.items():
        for frame in wire.receive():
            if isinstance(frame, HeartbeatFrame):
                yield _describe_heartbeat(codec, frame.payload, name)
            elif (
                isinstance(frame, AddressClaim) and frame.address in probed[name] and frame.mac.hex(":") not in own_macs
            ):
                yield Sentence(
                    "Another machine (%(macs)s) answers for %(ip)s on %(port)s.",
                    macs=frame.mac.hex(":"),
                    ip=frame.address,
                    port=name,
                )


def _describe_heartbeat(codec: Codec, data: bytes, port: str) -> str:
    result = codec.decode(data, tag=0, now=0.0)  # only its sender matters, not its path or its age
    if isinstance(result, CloneDatagram):
        return Sentence("Another machine with this gateway's identity is heard on %(port)s.", port=port)
    return "" if result in _NOT_OF_THIS_CLUSTER else Sentence("The other gateway is heard on %(port)s.", port=port)
