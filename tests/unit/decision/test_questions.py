"""The questions of a gateway whose ports are VLANs on one cable. The simulation has the pair on one port."""

from __future__ import annotations

from collections import Counter

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Heartbeat, MessageType, PortReport, Role, Start
from flask_hsmx_cluster.core.decision.questions import MAX_HOSTS, max_round_s
from tests.tools.guarantees.cores import MAC, NOW, make_plan


def ask_in_vain(ports: int) -> tuple[Core, list[tuple[float, str]]]:
    """Return a gateway whose busy ports all fell silent at once, and the time and port of each of its questions."""
    core = Core(make_plan(ports=ports), Start(hold_s=0.0), NOW)
    core.peer = Heartbeat(MessageType.BEAT, Role.PASSIVE, ports=(PortReport(MAC, carrier=True),) * ports)
    for name, port in core.ports.items():
        port.carrier = True
        port.both_ways_at = port.peer_heard_at = NOW
        for number in range(100):
            core.handle(events.OtherHostSeen(name, bytes((2, 0, 0, 0, 1, number)), address=f"10.0.0.{number}"), NOW)
        core.questions.on_heartbeat(name)
    core.now = core.peer_at = NOW + 1
    asked = []
    for _ in range(1000):
        core.questions.step()
        asked += [(core.now, effect.port) for effect in core._drain()]
        if not any(map(core.questions.rules_out_guess, core.ports)):
            return core, asked
        core.now = core.questions.deadline()
    raise AssertionError("the questions do not end")


@pytest.mark.parametrize("ports", [1, 2, 4, 8])
def test_ports_share_the_arp_rate_and_take_turns(ports: int) -> None:
    core, asked = ask_in_vain(ports)
    probes_per_s = 2.5 * (ports + 1) + 4  # of the virtual IPs, and of the reference addresses
    assert max(sum(start <= at < start + 1 for at, _port in asked) for start, _port in asked) + probes_per_s < 50
    assert core.now - (NOW + 1) <= max_round_s(core.plan.timing) + 1e-6
    counts = Counter(port for _at, port in asked).values()
    assert len(counts) == ports
    assert max(counts) - min(counts) <= 1
    assert min(counts) == MAX_HOSTS or ports > 4
