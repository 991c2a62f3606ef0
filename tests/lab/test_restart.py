"""An agent restarts, as after an upgrade, and nobody notices; a gateway that was off or is damaged comes back."""

import ctypes
import signal
import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision.model import MAX_RESTART_S, RESTART_S
from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import AddressWatch, Gateway, Lab, Pinger
from sample_app.lab.forming import ends
from sample_app.lab.namespace import TIMEOUT_S
from tests.support.waiting import wait_until

from .hotel import Writers, connect, needs_postgres, sell, vouchers, wait_for_ready_pair
from .queries import term
from .stand_ins import service_manager

pytestmark = needs_postgres


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


def kinds(gateway: Gateway) -> list[str]:
    return [event["kind"] for event in gateway.call("events", limit=10)["events"]]


@pytest.mark.parametrize("way", ["command", pytest.param("signal", marks=pytest.mark.thorough)])
def test_restarting_the_active_agent_causes_no_outage(lab: Lab, way: str) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    old_term = term(active)
    with (
        AddressWatch(lab.a.namespace, lab.b.namespace) as watch,
        Pinger(lab.client, lab.virtual_ip) as pinger,
        Writers(lab) as writers,
    ):
        pinger.wait_for_reply(0)
        at = time.monotonic()
        with service_manager(active):
            if way == "command":
                options = ("--within-s", str(MAX_RESTART_S))
                assert active.cli("agent", "restart", *options)["role"] in ("active", "passive")
            else:
                active.signal_agent(signal.SIGHUP)
        if way == "signal" and time.monotonic() - at > RESTART_S:
            pytest.skip(f"a signal announces {RESTART_S} s, and this machine needed longer to start an agent")
        wait_until(lambda: active.role() == "active", lambda: active.log("agent")[-3000:])
        before = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > before + 50)
        pinger.wait_for_reply(time.monotonic())
        assert len(watch.held(active.namespace, lab.virtual_ip)) <= 1, "the address was never let go"
        assert not watch.held(passive.namespace, lab.virtual_ip)
        ping_ms = pinger.outage_ms(at)
    assert term(active) == old_term and passive.role() == "passive", "the same term"
    assert "peer_restarts" in kinds(passive)
    assert set(writers.acknowledged) <= vouchers(active)
    print(
        f"{way}: ping {ping_ms:.0f} ms, longest pause of writes {writers.longest_s * 1000:.0f} ms, "
        f"{len(writers.acknowledged)} writes"
    )


def test_agent_exits_on_a_signal_that_is_delivered_to_a_non_main_thread(lab: Lab) -> None:
    passive = lab.other(wait_for_ready_pair(lab))
    agent = passive.agent
    assert agent is not None
    thread = next(int(task.name) for task in Path(f"/proc/{agent.pid}/task").iterdir() if int(task.name) != agent.pid)
    with service_manager(passive):
        assert ctypes.CDLL(None).tgkill(agent.pid, thread, signal.SIGTERM) == 0
        agent.wait(TIMEOUT_S)
    wait_for_ready_pair(lab)


@pytest.mark.thorough
def test_the_peer_takes_over_after_the_announced_restart_time(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    assert active.agent is not None
    with AddressWatch(lab.a.namespace, lab.b.namespace) as watch:
        at = time.monotonic()
        active.call("restart", within_s=5)
        active.agent.wait(TIMEOUT_S)
        active.agent = None
        wait_until(lambda: passive.role() == "active", lambda: passive.log("agent")[-3000:])
        assert time.monotonic() - at > 5, "not before"
        assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0
    active.start_agent()
    active.wait_until_ready()
    assert wait_for_ready_pair(lab) is passive, "the late one follows"


@pytest.mark.thorough
def test_incomplete_requests_from_guests_do_not_prevent_a_gateway_from_rejoining(lab: Lab) -> None:
    """More of them than the web app has threads, before the passive gateway needs its answers."""
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    with ExitStack() as guests:
        lab.faults.power_off(passive)
        for _ in range(8):
            guest = guests.enter_context(lab.client.socket(socket.AF_INET, socket.SOCK_STREAM))
            guest.settimeout(5)
            guest.connect((lab.virtual_ip, 80))
            guest.sendall(b"POST /login HTTP/1.1\r\nHost: gat")
        lab.faults.power_on(passive)
        assert wait_for_ready_pair(lab) is active


def told(gateway: Gateway) -> str:
    """Return what the agent says instead of its status."""
    try:
        gateway.call("status")
    except ClusterError as error:
        return f"{error.message} {error.remedy}"
    return ""


@pytest.mark.thorough
@pytest.mark.parametrize("was", ["passive", "active"])
def test_a_gateway_with_a_damaged_store_can_be_repaired_and_joins_again(lab: Lab, was: str) -> None:
    """It catches up, although its database has the old node id."""
    active = wait_for_ready_pair(lab)
    damaged = active if was == "active" else lab.other(active)
    other = lab.other(damaged)
    lab.faults.kill_agent(damaged)
    wait_until(lambda: other.role() == "active" and other.holds(lab.virtual_ip))
    store = damaged.state / "node.sqlite"
    store.with_name("node.sqlite-wal").unlink(missing_ok=True)
    store.write_bytes(store.read_bytes()[: store.stat().st_size // 2])
    damaged.start_agent()
    wait_until(lambda: "is damaged" in told(damaged), lambda: damaged.log("agent")[-2000:])
    assert "flask cluster agent repair" in told(damaged)
    assert not damaged.holds(lab.virtual_ip)
    assert other.role() == "active"
    with service_manager(damaged):
        damaged.cli("agent", "repair", "--yes")
    assert damaged.role() == "standalone"
    assert other.role() == "active"
    assert [path.name for path in damaged.state.glob("node.sqlite.damaged-*")]
    with connect(other) as connection:
        sold = {sell(connection) for _ in range(5)}
    other.cli("replace")
    address = other.address("sync0").split("/")[0]
    damaged.cli("join", address, other.cli("pairing-code")["code"], *ends(lab, damaged))
    assert wait_for_ready_pair(lab) is other
    assert sold <= vouchers(damaged)
    assert other.cli("verify")["equal"]
