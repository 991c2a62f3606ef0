"""Probes the ports between the gateways, and reports each closed one with its direction and remedy."""

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence

from ..core.agent_config import AgentConfig
from ..core.i18n.sentence import Sentence
from ..core.rpc.http_client import REFUSED, PeerRoute, reachable
from ..errors import Finding
from ..files.config import read_files_config
from ..settings.preflight import GatewayInfo
from .check import USES
from .peer_api import PortResult
from .rules import Service, Use, goes_over, services


def probe_ports(routes: Mapping[str, PeerRoute], targets: Iterable[Service]) -> list[PortResult]:
    """Try to connect to the peer's TCP ports over each link. The attempts run in parallel, for at most a second."""
    wanted = [
        (kind, route, service)
        for service in targets
        if service.protocol == "tcp"
        for kind, route in routes.items()
        if goes_over(service.use, kind)
    ]
    failures: dict[int, str] = {}

    def try_tcp_connection(number: int, route: PeerRoute, port: int) -> None:
        failures[number] = reachable(route, port)

    threads = [
        threading.Thread(
            target=try_tcp_connection, args=(number, route, service.port), name=f"try {service.port}", daemon=True
        )
        for number, (_kind, route, service) in enumerate(wanted)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10)
    return [
        PortResult(kind, str(service.use), service.port, failures.get(number, Sentence("no answer in time")))
        for number, (kind, _route, service) in enumerate(wanted)
    ]


def check_probe_results(
    results: Iterable[PortResult], routes: Mapping[str, PeerRoute], sender: str, receiver: str, config: AgentConfig
) -> Iterator[Finding]:
    """Yield a finding for each port that the sending gateway could not reach.

    A file transfer port need not have a listener if no files are synchronised. The rsync daemon listens only after the
    cluster has been formed.

    :param routes: the sender's route to the receiver, by kind of link.
    """
    idle = (Use.RSYNC,) if config.files else (Use.RSYNC, Use.SSH)
    for result in results:
        if not result.why or result.kind not in routes or (result.use in idle and result.why == REFUSED):
            continue
        route = routes[result.kind]
        purpose = USES[Use(result.use)]
        yield Finding(
            "port_closed",
            Sentence(
                "%(sender)s cannot reach %(receiver)s at %(remote)s, TCP port %(port)s (%(what)s), over "
                "the %(kind)s link: %(why)s.",
                sender=sender,
                receiver=receiver,
                remote=route.remote,
                port=result.port,
                what=purpose,
                kind=result.kind,
                why=result.why,
            ),
            Sentence(
                "Allow %(local)s to reach TCP port %(port)s in the firewall of %(receiver)s (`flask "
                "cluster firewall rules` prints the rule there). Also check the cable, and that the "
                "service is running.",
                local=route.local,
                port=result.port,
                receiver=receiver,
            ),
            f"links.{result.kind}",
            blocking=False,
        )


def check_files(
    routes: Mapping[str, PeerRoute], own: GatewayInfo, peer: GatewayInfo, config: AgentConfig
) -> Iterator[Finding]:
    """Probe the peer's ssh and rsync ports while the cluster is being formed.

    :param config: this gateway's configuration. Both gateways use the same file transfer ports.
    """
    files = read_files_config(config.files)
    used = services(
        [own.firmware, peer.firmware], ssh=files.ssh_port, rsync=files.rsync_port, uses_daemon=files.uses_daemon
    )
    results = probe_ports(routes, [service for service in used if service.use in (Use.SSH, Use.RSYNC)])
    yield from check_probe_results(results, routes, own.name, peer.name, config)


def check_heartbeats(
    heard: Sequence[str], routes: Mapping[str, PeerRoute], port: int, sender: str, receiver: str
) -> Iterator[Finding]:
    """Yield a finding for each link over which heartbeats do not arrive.

    :param heard: kinds of links over which the receiver hears the sender.
    :param routes: the sender's route to the receiver, by kind of link.
    """
    for kind, route in routes.items():
        if kind not in heard:
            yield Finding(
                "port_closed",
                Sentence(
                    "Heartbeats from %(sender)s to %(receiver)s do not arrive at %(remote)s, UDP port "
                    "%(port)s, over the %(kind)s link.",
                    sender=sender,
                    receiver=receiver,
                    remote=route.remote,
                    port=port,
                    kind=kind,
                ),
                Sentence(
                    "Allow %(local)s to reach UDP port %(port)s in the firewall of %(receiver)s (`flask "
                    "cluster firewall rules` prints the rule there). Also check the cable.",
                    local=route.local,
                    port=port,
                    receiver=receiver,
                ),
                f"links.{kind}",
                blocking=False,
            )
