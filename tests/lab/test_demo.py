"""What the demo promises: the tour ends well and tells so, and the lab page's buttons do what they say."""

import contextlib
import json
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from flask_hsmx_cluster.testing.lab_page.bench import Bench, Refused
from sample_app.demo.forward import find_free_ports
from sample_app.demo.lab_page.client import COLUMNS
from sample_app.demo.lab_page.real_rig import RealRig
from sample_app.lab import Lab
from sample_app.lab.forming import create, ends, join
from sample_app.lab.namespace import TIMEOUT_S
from sample_app.lab.privileges import REPOSITORY
from sample_app.machines import APP, Machines
from tests.support.waiting import wait_until


@pytest.mark.thorough
def test_scripted_demo_tour_succeeds_and_prints_only_json() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "sample_app.demo", "--tour", "--json"],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    steps = json.loads(done.stdout)["steps"]
    assert [step["held"] for step in steps] == [True] * 6
    assert [step["active"] for step in steps] == ["A", "B", "B", "A", "B", "B"]
    assert all(step["outage_ms"] >= 0 for step in steps[1:])
    assert [step["guest"]["logins_lost"] for step in steps] == [0] * 6


def test_second_demo_instance_listens_on_different_ports() -> None:
    first = find_free_ports(23450)
    with contextlib.closing(socket.create_server(("127.0.0.1", first + 2))):
        assert find_free_ports(first) == first + 10


def test_a_cluster_that_is_formed_by_hand_serves_guests_with_its_own_settings() -> None:
    with Lab(app=APP, postgres=True, wan=True) as lab, contextlib.closing(Machines(lab, portal=True)) as machines:
        machines.start()
        with contextlib.closing(RealRig(machines)) as rig, contextlib.closing(Bench(rig)) as bench:
            code = create(lab.a, "--virtual-ip", f"{lab.virtual_ip}/24@lan0", *ends(lab, lab.a))["code"]

            def list_guest_checks() -> list[str]:
                services = lab.a.call("status")["services"] or {}
                return [check["served"]["state"] for check in services.get("guest_checks", ())]

            wait_until(lambda: list_guest_checks() == ["good"] * 4, lambda: str(list_guest_checks()))
            join(lab, lab.b, code)
            wait(bench, lambda state: bool(state["guest"] and state["guest"]["pages"]))
            assert lab.a.call("settings")["revision"] == 2, "a revision of the demo's would outdate an open form"
            wait_until(lambda: not lab.a.call("definitions")["obstacle"])
            assert lab.a.call("definitions")["differences"] == []


@pytest.fixture(scope="module")
def bench() -> Iterator[Bench]:
    with Lab(app=APP, postgres=True) as lab, contextlib.closing(Machines(lab)) as machines:
        machines.start()
        with contextlib.closing(RealRig(machines)) as rig, contextlib.closing(Bench(rig)) as bench:
            bench.act("form")
            wait(bench, lambda state: not state["forming"] and state["gateways"]["b"]["ready"], 120)
            yield bench


def wait(bench: Bench, true: Callable[[dict[str, Any]], bool], timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
    """Return the first snapshot of which something is true."""
    states: list[dict[str, Any]] = []
    wait_until(lambda: states.append(bench.snapshot()) or true(states[-1]), lambda: str(states[-1]), timeout_s)
    return states[-1]


def active(name: str) -> Callable[[dict[str, Any]], bool]:
    return lambda state: state["gateways"][name]["role"] == "active" and state["gateways"][name]["holds"]


@pytest.mark.thorough
def test_the_lab_page_reports_power_off_and_repair(bench: Bench) -> None:
    wait(bench, active("a"))
    bench.act("power_off", "a")
    snapshot = wait(bench, active("b"))
    assert snapshot["gateways"]["a"]["role"] == "off"
    assert not snapshot["gateways"]["a"]["holds"]
    # The client's answers arrive a moment after the address: the line is told when the silence has ended.
    wait(
        bench,
        lambda state: any(
            entry["text"] == "Gateway A powered off" and entry["outage_ms"] > 0 for entry in state["log"]
        ),
    )
    wait(bench, lambda state: state["client"]["silent_ms"] == 0)
    with pytest.raises(Refused, match="Switch it on first"):
        bench.act("freeze", "a")
    bench.act("mend")
    wait(bench, lambda state: state["gateways"]["a"]["ready"])
    assert active("b")(bench.snapshot())  # No fail-back.


@pytest.mark.thorough
def test_the_lab_page_controls_cables_and_agents(bench: Bench) -> None:
    wait(bench, active("b"))
    bench.act("pull", "b", "lan")
    wait(bench, active("a"))
    assert bench.snapshot()["pulled"] == ["lan-b"]
    bench.act("plug", "b", "lan")
    bench.act("freeze", "b")
    assert bench.snapshot()["gateways"]["b"]["role"] == "frozen"
    bench.act("thaw", "b")
    bench.act("kill", "b")
    wait(bench, lambda state: state["gateways"]["b"]["role"] == "dead")
    bench.act("start", "b")
    wait(bench, lambda state: state["gateways"]["b"]["role"] == "passive")


@pytest.mark.parametrize(
    "asked",
    [
        ("explode", "a"),
        ("power_off", "c"),
        ("pull", "a", "power"),
        ("pull", "a"),
        ("power_on", "a"),
        ("start", "a"),
        ("form",),
    ],
)
@pytest.mark.thorough
def test_the_lab_page_refuses_invalid_actions(bench: Bench, asked: tuple[str, ...]) -> None:
    with pytest.raises(Refused):
        bench.act(*asked)


@pytest.mark.thorough
def test_chart_on_the_demo_page_has_a_fixed_size(bench: Bench) -> None:
    assert len(bench.snapshot()["client"]["columns"]) == COLUMNS
