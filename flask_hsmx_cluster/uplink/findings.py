"""Alarms and proofs about the guests' paths, in words."""

from __future__ import annotations

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence, join_sentences
from .model import GuestInternetPath, Step, UplinkTestResult

_CHECK_NAT = Sentence("Check the firewall's rules for NAT and connection tracking.")
_REMEDIES = {
    Step.CARRIER: Sentence("Check its cable and switch port."),
    Step.ROUTER: Sentence("Check the router, the way to it, and `ip neighbour` for a wrong permanent entry."),
    Step.ROUTE: Sentence("Check the default route, `ip rule`, and the settings `forwarding` and `rp_filter`."),
    Step.LOCAL_ROUTE: Sentence("Check the routes, `ip rule` and the firewall."),
    Step.ARP: Sentence("Check the settings `arp_ignore`, `arp_filter` and `rp_filter`, and the firewall."),
    Step.FORWARD: Sentence("Check the firewall, `ip rule` and the uplink's MTU."),
    Step.NAT: _CHECK_NAT,
    Step.LOCAL_NAT: _CHECK_NAT,
    Step.UPLINK_ARP: Sentence("Check the address in the NAT rule, and the setting `arp_ignore`."),
    Step.REPLY: Sentence("Check the firewall, `ip rule`, the MTU, and the uplink's `forwarding` and `rp_filter`."),
    Step.TCP: Sentence("Check the routes, `ip rule` and the firewall."),
    Step.PING: Sentence("Check the firewall and the MTU."),
    Step.PEER: Sentence("Check the switch port and the VLAN of this interface on both gateways."),
}
#: Uplink test steps that a hotel's firewall or network may block on purpose.
_MAY_BE_INTENDED = frozenset(
    {Step.ROUTE, Step.FORWARD, Step.NAT, Step.LOCAL_NAT, Step.UPLINK_ARP, Step.REPLY, Step.TCP, Step.PING}
)


def describe_failure(step: Step, path: GuestInternetPath, trace: UplinkTestResult) -> str:
    network = str(path.address.network)
    port = path.port
    uplink = trace.uplink
    match step:
        case Step.CARRIER:
            return Sentence("The uplink %(uplink)s has no carrier.", uplink=uplink)
        case Step.ROUTER:
            return Sentence("The router on the uplink %(uplink)s does not answer.", uplink=uplink)
        case Step.ROUTE:
            return Sentence("The kernel does not route packets from %(network)s to the uplink.", network=network)
        case Step.LOCAL_ROUTE:
            return Sentence("Packets to %(network)s do not leave through %(port)s.", network=network, port=port)
        case Step.ARP:
            return Sentence("The kernel does not answer ARP or neighbour discovery on %(port)s.", port=port)
        case Step.FORWARD:
            return Sentence(
                "A test packet from %(network)s does not leave through %(uplink)s.", network=network, uplink=uplink
            )
        case Step.NAT | Step.LOCAL_NAT:
            return Sentence(
                "A test packet from %(network)s leaves through %(uplink)s without NAT.", network=network, uplink=uplink
            )
        case Step.UPLINK_ARP:
            return Sentence("The kernel does not answer ARP for the NAT address on %(uplink)s.", uplink=uplink)
        case Step.REPLY:
            return Sentence(
                "A test reply from %(uplink)s does not get through to %(network)s.", network=network, uplink=uplink
            )
        case Step.TCP:
            return Sentence(
                "Pings from %(network)s leave through %(uplink)s, but TCP port 80 does not.",
                network=network,
                uplink=uplink,
            )
        case Step.PING:
            return Sentence("Pings and TCP port 80 from %(network)s get no answer.", network=network)
        case Step.PEER:
            return Sentence("The active gateway does not answer on %(port)s.", port=port)


def describe_step_failing_while_passive(step: Step, path: GuestInternetPath, trace: UplinkTestResult) -> str:
    """Describe an uplink test step that fails on the passive gateway, but might work once that gateway is active."""
    excuse = Sentence("So far this has worked only on the active gateway, so only a failover can test it here.")
    return join_sentences([describe_failure(step, path, trace), excuse])


def describe_success(path: GuestInternetPath, trace: UplinkTestResult) -> str:
    """Describe how far the test packets have come on a path that has no fault."""
    network = str(path.address.network)
    uplink = trace.uplink
    if trace.results.get(Step.REPLY):
        return Sentence(
            "A test packet from %(network)s left through %(uplink)s, and a test reply came back.",
            network=network,
            uplink=uplink,
        )
    if trace.results.get(Step.FORWARD):
        return Sentence(
            "A test packet from %(network)s left through %(uplink)s. No test reply was seen.",
            network=network,
            uplink=uplink,
        )
    if trace.portal:
        return Sentence(
            "Packets from %(network)s are routed to %(uplink)s. The firewall stops test packets, as a captive portal "
            "does, so forwarding was not seen.",
            network=network,
            uplink=uplink,
        )
    if trace.results.get(Step.ROUTE):
        return Sentence(
            "Packets from %(network)s are routed to %(uplink)s. No test packet left, so forwarding was not seen.",
            network=network,
            uplink=uplink,
        )
    if path.is_negotiated and trace.results.get(Step.CARRIER):
        return Sentence("The uplink %(uplink)s has a carrier. Only the active gateway can test more.", uplink=uplink)
    return Sentence("No uplink was seen for %(network)s, so none was tested.", network=network)


def build_alarm(
    step: Step, path: GuestInternetPath, trace: UplinkTestResult, active: bool, worse_than_peer: bool
) -> Alarm:
    problem = describe_failure(step, path, trace)
    if active:
        text = Sentence("Guests on %(port)s are not served: %(problem)s", port=path.port, problem=problem)
    else:
        text = Sentence(
            "This gateway could not serve guests on %(port)s after a failover: %(problem)s",
            port=path.port,
            problem=problem,
        )
    remedy = [_REMEDIES[step]]
    if active and not worse_than_peer:
        remedy.append(Sentence("There is no failover unless the other gateway passes this test."))
    if step in _MAY_BE_INTENDED and not worse_than_peer:
        remedy.append(Sentence("If you changed this on both gateways on purpose, restart both agents."))
    return Alarm(
        f"uplink_{path.port}", "critical" if active or step is Step.PEER else "warning", text, join_sentences(remedy)
    )
