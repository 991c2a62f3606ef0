"""The request with which a gateway has its ports probed by the other one."""

from dataclasses import dataclass
from typing import Annotated

from ..core.rpc.request import PeerRequest
from ..core.values import PortNumber, Text, max_length, one_of, read
from .rules import Service, Use

#: Maximum number of ports that are probed on one gateway.
MAX_SERVICES = 8


def _read_service(data: object) -> Service:
    service = read(Service, data)
    read(PortNumber, service.port)
    return service


_Services = Annotated[list[Annotated[Service, _read_service]], max_length(MAX_SERVICES)]


@dataclass(frozen=True)
class PortResult:
    """The result of probing one port over one link.

    :param kind: the kind of link.
    :param why: why the port is not reachable; empty if it is.
    """

    kind: Text
    use: Annotated[str, one_of(*Use)]
    port: PortNumber
    why: Text


@dataclass(frozen=True)
class ProbeReport:
    """The peer's reply to a request to probe this gateway's ports.

    :param services: the peer's own ports, which this gateway then probes.
    :param heard: the kinds of links over which the peer receives heartbeats.
    """

    tried: Annotated[list[PortResult], max_length(3 * MAX_SERVICES)]
    services: _Services
    heard: list[str]


class ProbePorts(PeerRequest[ProbeReport], name="try_ports", timeout_s=6.0):
    """Have the other gateway connect to this gateway's TCP ports over each link. That takes a second."""

    services: _Services
