"""A real etcd as arbiter: exactly one gateway serves where two of them alone cannot tell, and nothing else changes."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from signal import SIGTERM
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.forming import roles

from ..etcd import LabArbiter
from ..support.waiting import wait_until, within


class ArbiterLab(Lab):
    """Two gateways that know of an arbiter on the router."""

    def __init__(self, directory: Path) -> None:
        super().__init__(sync="switch", backup="switch")
        self.arbiter = LabArbiter(self, directory)

    def separate(self, on: bool = True) -> None:
        """Let nothing pass between the two gateways; both reach everybody else."""
        for cable in ("sync", "backup"):
            (self.faults.pull if on else self.faults.plug)(self.a, cable)
        self.faults.isolate(on)


@pytest.fixture(scope="module")
def formed() -> Iterator[ArbiterLab]:
    with tempfile.TemporaryDirectory() as text, contextlib.ExitStack() as stack:
        directory = Path(text)
        directory.chmod(0o755)
        lab = stack.enter_context(ArbiterLab(directory))
        lab.arbiter.start()
        stack.callback(lab.arbiter.kill)
        for gateway in lab.gateways:
            lab.arbiter.state_at(gateway)
        lab.start()
        form(lab)
        yield lab


@pytest.fixture
def lab(formed: ArbiterLab) -> ArbiterLab:
    """The pair, healed: gateway a active, both sure that the arbiter answers."""
    formed.separate(False)
    for gateway in formed.gateways:
        if gateway.agent is None:
            gateway.start_agent()
            gateway.wait_until_ready()
    formed.arbiter.start()
    wait_until(lambda: all(arbiter(gateway)["answers"] for gateway in formed.gateways), lambda: str(seen(formed)))
    if wait_for_roles(formed) is formed.b:
        formed.b.call("failover")
        wait_for_roles(formed, formed.a)
    return formed


def arbiter(gateway: Gateway) -> dict[str, Any]:
    return dict(gateway.call("status")["arbiter"])


def seen(lab: Lab) -> list[Any]:
    return [(gateway.name, gateway.role(), arbiter(gateway)) for gateway in lab.gateways]


def claims(gateway: Gateway) -> int:
    return sum(event["kind"] == "active" for event in gateway.call("events", limit=200)["events"])


def holders(lab: Lab) -> list[str]:
    return [gateway.name for gateway in lab.gateways if gateway.holds(lab.virtual_ip)]


def test_with_an_arbiter_only_one_partitioned_gateway_serves_and_the_other_takes_over_when_it_dies(
    lab: ArbiterLab,
) -> None:
    lab.separate()
    role_by_reply = {"granted": "active", "denied": "passive"}
    wait_until(
        lambda: {arbiter(gateway)["word"] for gateway in lab.gateways} == {*role_by_reply}, lambda: str(seen(lab))
    )
    wait_until(lambda: all(gateway.role() == role_by_reply[arbiter(gateway)["word"]] for gateway in lab.gateways))
    active = next(gateway for gateway in lab.gateways if gateway.role() == "active")  # on a busy machine it may be b
    other = lab.other(active)
    assert holders(lab) == [active.name]
    assert f"the arbiter lets gateway-{active.name} serve" in other.call("status")["node"]["phase_text"]
    lab.faults.kill_agent(active)
    assert within(20, lambda: other.role() == "active"), seen(lab)
    assert holders(lab) == [other.name]
    assert within(2, lambda: "the arbiter allowed this gateway" in str(other.call("events", limit=20)))


@pytest.mark.thorough
def test_an_unreachable_optional_arbiter_causes_no_failover_and_changes_no_decision(lab: ArbiterLab) -> None:
    before = [claims(gateway) for gateway in lab.gateways]
    lab.arbiter.kill()
    wait_until(lambda: not any(arbiter(gateway)["answers"] for gateway in lab.gateways))
    assert "the connection was refused" in arbiter(lab.a)["text"]
    assert "arbiter" in [finding["key"] for finding in lab.a.call("preflight")["findings"]]
    assert roles(lab) == {"a": "active", "b": "passive"}
    assert [claims(gateway) for gateway in lab.gateways] == before
    lab.separate()
    assert within(10, lambda: roles(lab) == {"a": "active", "b": "active"}), seen(lab)
    lab.separate(False)
    assert within(5, lambda: sorted(roles(lab).values()) == ["active", "passive"]), seen(lab)


@pytest.mark.thorough
def test_a_gateway_that_loses_the_required_arbiter_releases_its_addresses_first(lab: ArbiterLab) -> None:
    for gateway in (lab.b, lab.a):
        lab.arbiter.state_at(gateway, required=True)
        gateway.signal_agent(SIGTERM)
        gateway.start_agent()
        gateway.wait_until_ready()
        wait_until(lambda gateway=gateway: bool(arbiter(gateway)["answers"]))  # type: ignore[misc]
        wait_for_roles(lab)
    active = wait_for_roles(lab)
    other = lab.other(active)
    lab.arbiter.keep_away(active)
    lab.separate()
    both = []

    def moved() -> bool:
        both.append(holders(lab) == ["a", "b"])
        return bool(other.role() == "active")

    assert within(15, moved), seen(lab)
    assert not any(both)
    assert holders(lab) == [other.name]
    assert "nor the arbiter confirmed" in str(active.call("events", limit=20))
    lab.arbiter.keep_away(active, False)
