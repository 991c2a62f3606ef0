"""PPPoE on a running pair and a real access concentrator: dialled where the role is, and never on both.

Where the kernel has no PPP the lab's stand-in for pppd dials (tests/README.md).
"""

import json
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.concentrator import Concentrator, pppd_on_this_kernel
from sample_app.lab.pppoe_watch import PPPoEWatch
from tests.support.waiting import wait_until

USER = "hotel@provider.example"
PASSWORD = 'a "secret" \\ #1'
FIBRE = {"name": "fibre", "port": "lan1", "user": USER, "password": PASSWORD}


@pytest.fixture(scope="module")
def provider(lab: Lab) -> Iterator[Concentrator]:
    with Concentrator(lab, {USER: PASSWORD}, single_session=True).running() as provider:
        yield provider


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch", lans=2) as lab:
        for gateway in lab.gateways:
            gateway.environment["HSMX_CLUSTER_PPPD"] = pppd_on_this_kernel()
        lab.start()
        form(lab)
        yield lab


@pytest.fixture(scope="module", autouse=True)
def watch(lab: Lab, provider: Concentrator) -> Iterator[PPPoEWatch]:
    with PPPoEWatch.at(provider) as watch:
        propose(lab, [FIBRE])
        yield watch


def propose(lab: Lab, connections: list[dict[str, Any]]) -> None:
    current = lab.a.call("settings")
    lab.a.call("propose", settings={**current["settings"], "pppoe": connections}, base_revision=current["revision"])


def shown(gateway: Gateway) -> dict[str, Any]:
    rows = gateway.call("status")["pppoe"]
    return rows[0] if rows else {"state": "unknown", "text": ""}


def has_session(gateway: Gateway) -> bool:
    """Return whether its kernel has the address that the provider gave."""
    return "peer 10.60.0.1" in gateway.namespace.run("ip", "-4", "addr")


def wait_for_session(lab: Lab, gateway: Gateway) -> None:
    wait_until(lambda: has_session(gateway), lambda: f"{gateway} has no session: {shown(gateway)}")
    gateway.namespace.run("ping", "-c", "1", "-i", "0.2", "-w", "10", "10.60.0.1")  # until one is answered
    wait_until(lambda: "default dev ppp0" in gateway.namespace.run("ip", "route"), lambda: "no default route")
    assert not has_session(lab.other(gateway))


def test_pppoe_is_dialled_on_the_active_gateway_only(lab: Lab) -> None:
    active = wait_for_roles(lab)
    wait_for_session(lab, active)
    wait_until(lambda: shown(active)["state"] == "up", lambda: "it is not shown")
    wait_until(lambda: "is not active" in shown(lab.other(active))["text"], lambda: "it is not shown on the passive")
    for gateway in lab.gateways:
        output = json.dumps([gateway.call(verb) for verb in ("status", "settings", "events")])
        assert "secret" not in output + gateway.log("agent")
        assert not list((gateway.state / "pppoe").glob("*"))


@pytest.mark.parametrize(
    "how",
    [
        pytest.param("request", marks=pytest.mark.thorough),
        pytest.param("power-off", marks=pytest.mark.thorough),
        pytest.param("agent killed", marks=pytest.mark.thorough),
    ],
)
def test_the_pppoe_session_follows_the_role_and_is_never_on_both_gateways(
    lab: Lab, watch: PPPoEWatch, how: str
) -> None:
    active = wait_for_roles(lab)
    wait_for_session(lab, active)
    other = lab.other(active)
    if how == "request":
        active.call("failover")
    elif how == "power-off":
        stored = other.state / "pppoe-sessions"
        wait_until(
            lambda: stored.exists() and bool(json.loads(stored.read_text())["peer"]),
            lambda: "the session is not reported",
        )
        lab.faults.power_off(active)
    else:
        active.signal_agent(signal.SIGKILL)
    wait_until(lambda: other.role() == "active", lambda: "the role did not move")
    wait_for_session(lab, other)
    role_at = time.monotonic() - other.call("status")["node"]["since_s"]
    before, after = watch.engagements[-2:] if len(watch.engagements) > 1 else (None, watch.engagements[-1])
    print(
        f"{how}: up {(after.up_at or 0) - role_at:.2f} s after the role; a free line for "
        f"{after.began - before.last if before else -1:.2f} s"
    )
    if how == "power-off":
        lab.faults.power_on(active)
    elif how == "agent killed":
        active.start_agent()
    assert wait_for_roles(lab) is other
    assert watch.engagements
    assert not watch.overlaps()


def test_a_session_that_could_not_be_hung_up_is_ended_by_the_other_gateway(lab: Lab, watch: PPPoEWatch) -> None:
    for _ in lab.gateways:
        active = wait_for_roles(lab)
        wait_for_session(lab, active)
        lab.faults.pull(active, "lan1")
        with suppress(ClusterError):  # the role may have moved already
            active.call("failover")
        wait_for_session(lab, lab.other(active))
        lab.faults.plug(active, "lan1")
    assert not watch.overlaps()


def test_a_wrong_pppoe_password_is_reported_and_can_be_corrected(lab: Lab) -> None:
    active = wait_for_roles(lab)
    propose(lab, [{**FIBRE, "password": "wrong"}])

    def alarms() -> list[str]:
        return [alarm["text"] for alarm in active.call("status")["alarms"] if alarm["key"] == "pppoe_fibre"]

    wait_until(lambda: any("refused the user name or password" in text for text in alarms()), lambda: "no alarm")
    assert not has_session(active)
    propose(lab, [FIBRE])
    wait_for_session(lab, active)
    wait_until(lambda: not alarms(), lambda: "the alarm stays")


def test_operator_can_disconnect_and_reconnect_pppoe_from_either_gateway(lab: Lab) -> None:
    active = wait_for_roles(lab)
    wait_for_session(lab, active)
    lab.other(active).call("pppoe", name="fibre", connect=False)
    wait_until(lambda: not has_session(active), lambda: "it is still there")
    active.call("pppoe", name="fibre", connect=True)
    wait_for_session(lab, active)
