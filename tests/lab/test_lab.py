"""The lab proves itself, without the extension's agent: what it measures of the others rests on this."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from sample_app.lab import AddressWatch, ArpWatch, Gateway, Lab, LabError, Pinger, neighbour
from sample_app.lab.measure import Interval, longest_gap_ms, overlap_ms
from sample_app.lab.namespace import TIMEOUT_S, Namespace
from sample_app.lab.privileges import AGENT_CAPABILITIES, AGENT_UID, NO_CAPABILITIES, WEB_UID
from sample_app.lab.topology import remove_stale_labs

from ..support.waiting import within

REPOSITORY = Path(__file__).resolve().parents[2]
LAB_OWNER = """
import time
from sample_app.lab import Lab
with Lab() as lab:
    print(lab.name, flush=True)
    time.sleep(60)
"""
VIRTUAL_IPS = ("10.0.0.100/24", "fd00:0:0:1::100/64")


@pytest.fixture(scope="module")
def shared_lab() -> Iterator[Lab]:
    with Lab(sync="direct", backup="switch") as lab:
        yield lab


@pytest.fixture
def lab(shared_lab: Lab) -> Iterator[Lab]:
    """Its sync cable is direct, its backup cable goes through a switch. No gateway holds a virtual IP at first."""
    yield shared_lab
    for gateway in shared_lab.gateways:
        release(gateway)


def leftovers(name: str, directory: Path) -> list[str]:
    return [path.name for path in (*Path("/run/netns").glob(f"{name}*"), *directory.glob(f"{name}*"))]


def has_carrier(gateway: Gateway, port: str) -> bool:
    (link,) = json.loads(gateway.namespace.run("ip", "-j", "link", "show", port))
    assert "UP" in link["flags"], "pulling a cable sets no port administratively down"
    return "LOWER_UP" in link["flags"]


def reaches(lab: Lab, address: str, within_s: float = TIMEOUT_S) -> bool:
    with Pinger(lab.client, address) as pinger:
        try:
            pinger.wait_for_reply(0, within_s)
        except LabError:
            return False
        return True


def hold(gateway: Gateway) -> None:
    gateway.namespace.ip(*(f"addr add {each} dev lan0 nodad" for each in VIRTUAL_IPS))


def release(gateway: Gateway) -> None:
    for each in VIRTUAL_IPS:
        if gateway.holds(each.split("/")[0]):
            gateway.namespace.ip(f"addr del {each} dev lan0")


def packets(namespace: Namespace, port: str, direction: str) -> int:
    return int(namespace.run("cat", f"/sys/class/net/{port}/statistics/{direction}_packets"))


def mac_of(gateway: Gateway) -> str:
    (link,) = json.loads(gateway.namespace.run("ip", "-j", "link", "show", "lan0"))
    return str(link["address"])


# What it is made of


def test_a_closed_lab_leaves_no_namespace_or_process() -> None:
    with Lab() as lab:
        assert len(leftovers(lab.name, lab.directory.parent)) == 6
    assert leftovers(lab.name, lab.directory.parent) == []


def test_a_lab_cleans_up_after_an_exception() -> None:
    with pytest.raises(RuntimeError, match="in the middle"), Lab() as lab:
        sleeper = lab.a.namespace.popen("sleep", "600")
        raise RuntimeError("in the middle")
    assert sleeper.wait(TIMEOUT_S) == -signal.SIGKILL
    assert leftovers(lab.name, lab.directory.parent) == []


def test_a_process_is_in_its_namespace_before_it_has_run(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    namespace = lab.a.namespace
    monkeypatch.setattr(namespace, "command", lambda *argv: argv)  # an `ip` that never gets the processor
    with namespace.popen("sleep", "600") as sleeper:
        found = namespace.pids()
        sleeper.kill()
    assert sleeper.pid in found


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_a_lab_cleans_up_after_a_signal(number: signal.Signals) -> None:
    owner = subprocess.Popen(
        [sys.executable, "-c", LAB_OWNER], cwd=REPOSITORY, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    )
    with owner:
        assert owner.stdout
        name = owner.stdout.readline().strip()
        directory = Path(Lab().directory).parent
        assert leftovers(name, directory)
        owner.send_signal(number)
    if number == signal.SIGKILL:
        remove_stale_labs()  # As the next lab does.
    assert leftovers(name, directory) == []


def test_two_labs_run_at_the_same_time(lab: Lab) -> None:
    with Lab() as other:
        assert reaches(other, "10.0.0.1")
        other.faults.power_off(other.a)
        assert reaches(lab, "10.0.0.1")


@pytest.mark.parametrize(
    "address", ["10.0.0.1", "10.0.0.2", "10.0.0.254", "fd00:0:0:1::1", "fd00:0:0:1::2", "fd00:0:0:1::254"]
)
def test_the_client_reaches_both_gateways(lab: Lab, address: str) -> None:
    assert reaches(lab, address)


@pytest.mark.parametrize("address", ["10.99.0.2", "10.98.0.2"])
def test_the_gateways_reach_each_other_over_both_cables(lab: Lab, address: str) -> None:
    with Pinger(lab.a.namespace, address) as pinger:
        pinger.wait_for_reply(0)


def test_a_gateways_process_has_its_own_user_its_capabilities_and_its_boot_id(lab: Lab) -> None:
    show = "grep -E '^(Uid|Cap)' /proc/self/status; cat /proc/sys/kernel/random/boot_id"
    samples = []
    for gateway in lab.gateways:
        command = gateway._command(AGENT_UID, AGENT_CAPABILITIES, "sh", "-c", show)
        *status, boot_id = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        assert status[0].split() == ["Uid:", *[str(AGENT_UID)] * 4]
        assert {line.split()[1] for line in status[1:]} == {f"{(1 << 12) | (1 << 13) | (1 << 28):016x}"}
        samples.append(boot_id)
    assert len({*samples, Path("/proc/sys/kernel/random/boot_id").read_text().strip()}) == 3


def test_an_unprivileged_process_can_start_another_python_and_read_the_code(lab: Lab) -> None:
    program = "import os, sys; os.execv(sys.executable, [sys.executable, '-c', 'import sample_app.lab.topology'])"
    command = lab.a._command(WEB_UID, NO_CAPABILITIES, sys.executable, "-c", program)
    subprocess.run(command, check=True, env=lab.a._environment(), cwd=lab.a.directory)


def test_lab_processes_that_start_concurrently_can_all_open_the_tun_device(lab: Lab) -> None:
    command = lab.a._command(WEB_UID, NO_CAPABILITIES, "sh", "-c", "exec 3<>/dev/net/tun")
    started = [subprocess.Popen(command) for _ in range(20)]
    assert [process.wait(TIMEOUT_S) for process in started] == [0] * 20


# Faults


def test_simulated_power_off_stops_all_traffic_and_drops_carrier_only_on_a_direct_cable(lab: Lab) -> None:
    sleeper = lab.a.namespace.popen("sleep", "600")
    with Pinger(lab.client, "10.0.0.1") as lan, Pinger(lab.b.namespace, "10.98.0.1") as backup:
        lan.wait_for_reply(0)
        backup.wait_for_reply(0)
        lab.faults.power_off(lab.a)
        off_since = time.monotonic()
        assert sleeper.wait(TIMEOUT_S) == -signal.SIGKILL
        assert not has_carrier(lab.b, "sync0")
        assert has_carrier(lab.b, "backup0")
        assert has_carrier(lab.b, "lan0")
        time.sleep(0.1)
        off_until = time.monotonic()
        back = lab.faults.power_on(lab.a, start=False)
        assert has_carrier(lab.b, "sync0")
        assert lan.wait_for_reply(back) > back
        assert backup.wait_for_reply(back) > back
        replies = [*lan.replies(), *backup.replies()]
    assert not [reply for reply in replies if off_since < reply.sent and reply.answered < off_until]


def test_simulated_power_off_leaves_the_peers_carrier_up_behind_a_switch() -> None:
    with Lab(sync="switch", backup=None) as lab:
        lab.faults.power_off(lab.a)
        assert has_carrier(lab.b, "sync0")


def test_a_boot_gives_a_new_boot_id(lab: Lab) -> None:
    before = (lab.a.directory / "boot-id").read_text()
    lab.faults.power_off(lab.a)
    lab.faults.power_on(lab.a, start=False)
    assert (lab.a.directory / "boot-id").read_text() != before


def test_a_pulled_cable_has_no_carrier_at_its_ends(lab: Lab) -> None:
    lab.faults.pull(lab.a, "sync")
    assert not has_carrier(lab.a, "sync0")
    assert not has_carrier(lab.b, "sync0")
    lab.faults.plug(lab.a, "sync")
    lab.faults.pull(lab.a, "backup")
    assert not has_carrier(lab.a, "backup0")
    assert has_carrier(lab.b, "backup0"), "its own cable ends at the switch"
    lab.faults.plug(lab.a, "backup")
    lab.faults.pull(lab.a, "lan")
    assert not reaches(lab, "10.0.0.1", 0.1)
    assert reaches(lab, "10.0.0.2")
    lab.faults.plug(lab.a, "lan")
    assert all(has_carrier(gateway, port) for gateway in lab.gateways for port in gateway.addresses)
    assert reaches(lab, "10.0.0.1")


@pytest.mark.parametrize("direction", ["out", "in"])
def test_simulated_cable_can_be_cut_in_one_direction_only(lab: Lab, direction: str) -> None:
    def received(gateway: Gateway) -> int:
        return packets(gateway.namespace, "sync0", "rx")

    hearing, deaf = (lab.a, lab.b) if direction == "out" else (lab.b, lab.a)
    with Pinger(lab.a.namespace, "10.99.0.2") as from_a, Pinger(lab.b.namespace, "10.99.0.1") as from_b:
        from_a.wait_for_reply(0)
        from_b.wait_for_reply(0)
        lab.faults.cut(lab.a, "sync", "out" if direction == "out" else "in")
        before = {gateway: received(gateway) for gateway in lab.gateways}
        assert within(1, lambda: received(hearing) > before[hearing] + 50)
        assert received(deaf) == before[deaf]
        mended = lab.faults.mend(lab.a, "sync")
        assert from_a.wait_for_reply(mended) > mended


def test_simulated_packet_loss_is_close_to_the_configured_rate(lab: Lab) -> None:
    with Pinger(lab.client, "10.0.0.1") as pinger:
        pinger.wait_for_reply(0)
        lab.faults.loss(20)
        since = time.monotonic()
        try:
            assert within(2, lambda: sum(reply.sent > since for reply in pinger.replies()) > 640)
            replies = [reply for reply in pinger.replies() if reply.sent > since]
        finally:
            lab.faults.loss(0)
    sent = replies[-1].number - replies[0].number + 1
    assert 0.56 < len(replies) / sent < 0.72, "a round trip crosses two cables: 0.8 * 0.8"


def test_isolated_gateways_reach_the_client_but_not_each_other(lab: Lab) -> None:
    lab.faults.isolate()
    try:
        assert reaches(lab, "10.0.0.1")
        assert reaches(lab, "10.0.0.2")
        with Pinger(lab.a.namespace, "10.0.0.2") as pinger, pytest.raises(LabError, match="no answer"):
            pinger.wait_for_reply(0, 0.2)
    finally:
        lab.faults.isolate(False)


def test_a_port_in_the_wrong_vlan_or_blocked_by_spanning_tree_keeps_its_carrier(lab: Lab) -> None:
    for fault in (lab.faults.wrong_vlan, lab.faults.spanning_tree):
        fault(lab.a)
        assert has_carrier(lab.a, "lan0")
        assert not reaches(lab, "10.0.0.1", 0.1)
        fault(lab.a, False)
        assert reaches(lab, "10.0.0.1")


def test_simulated_cpu_load_uses_processor_time_and_then_stops(lab: Lab) -> None:
    def ticks(pid: int) -> int:
        return int(Path(f"/proc/{pid}/stat").read_text().rsplit(")")[1].split()[11])

    with lab.faults.busy_for(loops=2):
        processes = list(lab.faults._busy)
        assert within(1, lambda: all(ticks(each.pid) for each in processes))
    assert all(each.poll() is not None for each in processes)


def test_a_cable_that_is_not_there_cannot_be_pulled() -> None:
    with Lab(backup=None) as lab, pytest.raises(LabError, match="no backup cable, only lan, sync"):
        lab.faults.pull(lab.a, "backup")


# Measuring


@pytest.mark.parametrize("address", ["10.0.0.1", "fd00:0:0:1::1"])
def test_the_pinger_measures_a_known_outage(lab: Lab, address: str) -> None:
    with Pinger(lab.client, address) as pinger:
        answered_before = pinger.wait_for_reply(time.monotonic())
        at = lab.faults.cut(lab.a, "lan", "in")
        sent = packets(lab.client, "lan0", "tx")
        assert within(1, lambda: packets(lab.client, "lan0", "tx") > sent + 10)  # so it has read the last answer
        time.sleep(0.2)
        lab.faults.mend(lab.a, "lan")
        answered_after = pinger.wait_for_reply(time.monotonic())
        assert 200 <= pinger.outage_ms(at, answered_after - at) <= (answered_after - answered_before) * 1000


def test_an_outage_is_the_longest_gap_after_the_fault() -> None:
    times = [0.0, 0.5, 0.502, 0.6, 0.9, 0.902, 2.0]
    assert longest_gap_ms(times, at=0.55, until=0.95) == pytest.approx(1098.0)
    assert longest_gap_ms(times, at=0.55, until=0.901) == pytest.approx(300.0)
    assert longest_gap_ms([0.0, 1.0], at=1.5, until=5.0) == float("inf")


def test_address_watcher_records_which_gateway_held_an_address_at_what_time(lab: Lab) -> None:
    a = lab.a.namespace
    b = lab.b.namespace
    addresses = (lab.virtual_ip, lab.virtual_ip6)

    def is_seen_released() -> bool:
        now = time.monotonic()
        return all(watch.held(a, address)[-1].end < now for address in addresses)

    with AddressWatch(a, b) as watch:
        hold(lab.a)
        both_since = time.monotonic()
        hold(lab.b)
        assert within(1, lambda: all(watch.held(each, address) for each in (a, b) for address in addresses))
        time.sleep(0.2)
        release(lab.a)
        assert within(1, is_seen_released)
        both_until = time.monotonic()
        for address in addresses:
            assert 200 <= watch.overlap_ms(a, b, address) <= (both_until - both_since) * 1000
            assert watch.moves(address, 0, a, b) == 2
        assert watch.overlap_ms(a, b, lab.virtual_ip, since=both_until) == 0
        assert [len(watch.held(each, lab.virtual_ip)) for each in (a, b)] == [1, 1]


def test_address_watcher_sees_existing_addresses_and_does_not_count_a_renewal_as_new(lab: Lab) -> None:
    hold(lab.a)
    with AddressWatch(lab.a.namespace) as watch:
        lab.a.namespace.ip("addr replace 10.0.0.100/24 dev lan0 valid_lft 5 preferred_lft 5")
        time.sleep(0.1)
        assert len(watch.held(lab.a.namespace, "10.0.0.100")) == 1


def test_overlap_of_two_interval_lists_is_the_sum_of_their_intersections() -> None:
    first = [Interval(0, 1), Interval(2, 3)]
    assert overlap_ms(first, [Interval(0.9, 2.2)]) == pytest.approx(300)
    assert overlap_ms(first, [Interval(1, 2)]) == 0


def test_arp_watcher_detects_two_macs_without_changing_the_clients_arp_cache(lab: Lab) -> None:
    hold(lab.a)
    began = time.monotonic()
    with ArpWatch(lab.client, lab.virtual_ip) as watch:
        assert within(1, lambda: len(watch.answers()) >= 20)
        assert {answer.mac for answer in watch.answers()} == {mac_of(lab.a)}
        assert watch.two_macs_ms() == 0
        hold(lab.b)
        since = time.monotonic()
        assert within(1, lambda: watch.two_macs_ms(since) >= 200)
        assert watch.two_macs_ms(since) < (time.monotonic() - began) * 1000
    assert neighbour(lab.client, lab.virtual_ip) == ""


@pytest.mark.parametrize("version", [4, 6])
def test_the_clients_neighbour_cache_keeps_its_entry(lab: Lab, version: int) -> None:
    address = lab.virtual_ip if version == 4 else lab.virtual_ip6
    hold(lab.a)
    lab.client.ip("neigh flush dev lan0")
    with Pinger(lab.client, address) as pinger:
        pinger.wait_for_reply(0)
        release(lab.a)
        hold(lab.b)  # Without an announcement.
        time.sleep(0.3)
    assert neighbour(lab.client, address) == mac_of(lab.a)
