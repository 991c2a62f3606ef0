"""The questions of a gateway whose ports are VLANs on one cable. The simulation has the pair on one port."""

from collections import Counter
from collections.abc import Callable

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import NEVER, Heartbeat, MessageType, PortReport, Role, Start
from flask_hsmx_cluster.core.decision.questions import MAX_HOSTS, max_round_s
from tests.tools.guarantees.cores import MAC, NOW, make_plan


def make_busy_gateway(ports: int, last_port_hosts: int = 100) -> Core:
    """Return a gateway whose busy ports all fell silent a second ago."""
    core = Core(make_plan(ports=ports), Start(hold_s=0.0), NOW)
    core.peer = Heartbeat(MessageType.BEAT, Role.PASSIVE, ports=(PortReport(MAC, carrier=True),) * ports)
    for name, port in core.ports.items():
        port.carrier = True
        port.both_ways_at = port.peer_heard_at = NOW
        for number in range(last_port_hosts if name == core.plan.ports[-1] else 100):
            core.handle(events.OtherHostSeen(name, bytes((2, 0, 0, 0, 1, number)), address=f"10.0.0.{number}"), NOW)
        core.questions.on_heartbeat(name)
    core.now = core.peer_at = NOW + 1
    return core


def ask(core: Core, is_answered: Callable[[str], bool] = lambda _port: False) -> list[tuple[float, str]]:
    """Run the rounds to their end, and return the time and port of each question."""
    asked = []
    for _ in range(1000):
        core.questions.step()
        for question in core._drain():
            asked.append((core.now, question.port))
            if is_answered(question.port):
                answer = events.OtherHostSeen(question.port, question.mac, address=question.address, is_reply=True)
                core.questions.on_other_host(answer)
        if core.questions.deadline() == NEVER:
            return asked
        core.now = core.questions.deadline()
    raise AssertionError("the questions do not end")


@pytest.mark.parametrize("ports", [1, 2, 4, 8])
def test_ports_share_the_arp_rate_and_take_turns(ports: int) -> None:
    core = make_busy_gateway(ports)
    asked = ask(core)
    assert not any(map(core.questions.rules_out_guess, core.ports))
    probes_per_s = 2.5 * (ports + 1) + 4  # of the virtual IPs, and of the reference addresses
    assert max(sum(start <= at < start + 1 for at, _port in asked) for start, _port in asked) + probes_per_s < 50
    assert core.now - (NOW + 1) <= max_round_s(core.plan.timing) + 1e-6
    counts = Counter(port for _at, port in asked).values()
    assert len(counts) == ports
    assert max(counts) - min(counts) <= 1
    assert min(counts) == MAX_HOSTS or ports > 4


@pytest.mark.parametrize("ports", [1, 8])
def test_isolated_gateway_whose_hosts_all_answer_does_not_guess(ports: int) -> None:
    """With eight ports, the time does not suffice to ask half of the hosts."""
    core = make_busy_gateway(ports)
    core.peer.ports = (PortReport(MAC, carrier=True, asked_hosts=True, host_answered=True),) * ports
    asked = ask(core, lambda _port: True)
    assert len(asked) <= ports * MAX_HOSTS / 2
    assert all(map(core.questions.rules_out_guess, core.ports))


@pytest.mark.parametrize(
    ("earlier_s", "missing", "is_ruled_out"),
    [(0.0, 1, True), (0.2, 16, True), (0.0, 17, False), (0.0, 0, False), (30.0, 1, False)],
)
def test_only_answer_counts_for_a_port_with_fewer_hosts_that_fell_silent_with_it(
    earlier_s: float, missing: int, is_ruled_out: bool
) -> None:
    core = make_busy_gateway(2, last_port_hosts=missing)
    answering, other = core.ports.values()
    answering.both_ways_at = answering.carrier_since = NOW - earlier_s
    ask(core, lambda port: port == answering.port)
    assert core.questions.rules_out_guess(answering.port)
    assert core.questions.rules_out_guess(other.port) == is_ruled_out
