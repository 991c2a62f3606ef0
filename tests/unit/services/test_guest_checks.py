"""Guest checks: their declaration, and when their results cause a failover. Also the refresh of services."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision.events import GuestsChecked
from flask_hsmx_cluster.core.decision.model import CheckResult
from flask_hsmx_cluster.errors import ConfigError, RequestRefused
from flask_hsmx_cluster.services import guest_checks, guest_monitor
from flask_hsmx_cluster.services.config import GuestCheck, ServicesConfig, parse_guest_check, parse_service
from flask_hsmx_cluster.services.guest_checks import GuestProbeFailed
from flask_hsmx_cluster.services.managed_services import FirmwareServices
from flask_hsmx_cluster.services.worker_api import GuestCheckTarget
from tests.support.waiting import wait_until
from tests.unit.services.peer_requests import deliver

CHECKS = (
    GuestCheck("portal", "lan0", name="portal", runs_on="both"),
    GuestCheck("dhcp", "lan0", name="dhcp"),
    GuestCheck("uplink", "lan0", "192.0.2.1:443", name="uplink"),
    GuestCheck("dns", "lan0", "a.example", name="dns", command=("/usr/sbin/dnsmasq", "--test")),
)


class Gateway:
    """A real monitor with made-up results. It also stands in for the heartbeat loop and the requests to the peer."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.is_outdated = False
        self.reported: dict[str, CheckResult] = {}
        self.broken: set[str] = set()
        self.closed: set[str] = set()  # the checks that fail only when probed over the network
        self.monitor = guest_monitor.GuestMonitor(ServicesConfig(guest_checks=pair.checks), self, self, self.rows)  # type: ignore[arg-type]

    def rows(self) -> list[dict[str, Any]]:
        def make_probe_result(name: str, bad: set[str]) -> dict[str, Any]:
            return {
                "state": "bad" if name in bad else "good",
                "problem": "No." if name in bad else "",
                "upstream": name == "uplink",
            }

        active = self.pair.active
        missed = active.broken | (set() if self is active else active.closed)
        return [
            {
                "name": check.name,
                "port": check.port,
                "address": "192.0.2.100",
                "active": self is active,
                "served": make_probe_result(check.name, missed),
                "standby": make_probe_result(check.name, self.broken & {"portal", "dns"}),
            }
            for check in CHECKS
        ]

    def send(self, request: Any) -> Any:
        if self.pair.passive.is_outdated:
            raise RequestRefused("The other gateway does not understand the request.")
        return deliver(self.pair.passive.monitor, request)

    def snapshot(self) -> dict[str, Any]:
        return {"peer": {"role": "passive"}, "guest_path": None}

    def report_guests(self, checked: GuestsChecked) -> None:
        self.reported[checked.name] = checked.result

    def report_health(self, _cause: object, bad: bool) -> None:
        if bad and self is (pair := self.pair).active:
            pair.active = pair.passive
            pair.passive = self
            pair.moves = pair.moves + 1


class Pair:
    def __init__(self, monkeypatch: pytest.MonkeyPatch, moves_role: bool | None = None) -> None:
        self.checks = tuple(replace(check, moves_role=moves_role) for check in CHECKS)
        self.now = 0.0
        self.moves = 0
        monkeypatch.setattr(guest_monitor, "boot_time_s", lambda: self.now)
        self.active = Gateway(self)
        self.passive = Gateway(self)

    def count_failovers_within(self, seconds: int) -> int:
        for _ in range(seconds):
            self.now += 1
            for gateway in (self.active, self.passive):
                gateway.monitor.poll()
        return self.moves


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Pair:
    return Pair(monkeypatch)


@pytest.fixture
def eager_pair(monkeypatch: pytest.MonkeyPatch) -> Pair:
    return Pair(monkeypatch, moves_role=True)


@pytest.mark.parametrize(("check", "moves_meanwhile"), [("portal", 0), ("dns", 1)])
def test_a_restore_excuses_only_the_portal_and_only_while_it_runs(pair: Pair, check: str, moves_meanwhile: int) -> None:
    restoring = pair.active
    restoring.broken = {check}
    restoring.monitor.is_migrating = lambda: True
    assert pair.count_failovers_within(300) == moves_meanwhile
    if check == "portal":
        (alarm,) = restoring.monitor.alarms()
        assert "Wait for its end" in alarm.remedy
    restoring.monitor.is_migrating = lambda: False
    assert pair.count_failovers_within(60) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("active_faults", "passive_faults", "moves", "expected"),
    [
        ("portal", "", 1, ""),
        ("dns", "", 1, ""),
        ("", "portal", 0, ""),
        ("", "dns", 0, ""),
        ("portal", "portal", 0, "either"),
        ("dns", "dns", 0, "either"),
        ("uplink", "uplink", 0, "upstream"),
        ("dhcp", "dhcp", 0, "tried only if"),
        ("dhcp", "", 0, "tried only if"),
        ("dns", "portal", 0, "fails the check portal"),
        ("portal", "dns", 0, "fails the check dns"),
    ],
)
def test_failed_guest_check_causes_a_failover_only_if_the_peer_would_do_better(
    pair: Pair, active_faults: str, passive_faults: str, moves: int, expected: str
) -> None:
    pair.active.broken = set(active_faults.split())
    pair.passive.broken = set(passive_faults.split())
    assert pair.count_failovers_within(2000) == moves
    assert [
        (alarm.severity, expected in alarm.remedy, "fail over manually" in alarm.remedy)
        for alarm in pair.active.monitor.alarms()
    ] == [("critical", True, True)] * bool(expected)


@pytest.mark.parametrize(
    ("check", "is_shared", "moves_role", "result"),
    [
        ("dhcp", False, None, CheckResult.FAILS_HERE),
        ("dns", False, None, CheckResult.FAILS_HERE),
        ("dns", True, None, CheckResult.FAILS_ON_BOTH),
        ("uplink", False, None, CheckResult.PASSES),  # the cause seems upstream, and real traffic decides
        ("dns", False, False, CheckResult.PASSES),
        ("dns", True, False, CheckResult.PASSES),
    ],
)
def test_the_decision_core_learns_where_a_check_fails_and_when_it_passes_again(
    monkeypatch: pytest.MonkeyPatch, check: str, is_shared: bool, moves_role: bool | None, result: CheckResult
) -> None:
    pair = Pair(monkeypatch, moves_role)
    pair.active.broken = {check}
    pair.passive.broken = {check} if is_shared else set()
    pair.count_failovers_within(1)
    assert CheckResult.FAILS_HERE not in pair.active.reported.values(), "one probe may span the end of an outage"
    pair.count_failovers_within(10)
    assert (pair.active.reported, pair.passive.reported) == ({check: result}, {})
    pair.active.broken = set()
    pair.count_failovers_within(1)
    assert pair.active.reported == {check: CheckResult.PASSES}


@pytest.mark.slow
@pytest.mark.parametrize("check", ["portal", "dns"])
def test_guest_fault_causes_no_failover_if_both_gateways_pass_their_self_tests(pair: Pair, check: str) -> None:
    pair.active.closed = pair.passive.closed = {check}
    assert pair.count_failovers_within(2000) == 0
    assert ["tried only if" in alarm.remedy for alarm in pair.active.monitor.alarms()] == [True]


def test_failing_guest_check_configured_as_alarm_only_causes_no_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair(monkeypatch, moves_role=False)
    pair.active.broken = {"dns"}
    assert pair.count_failovers_within(100) == 0
    assert "only raises an alarm" in next(pair.active.monitor.alarms()).remedy


def test_dhcp_probe_accepts_the_fallback_router_only_until_the_new_address_works(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def dhcp(_device: str, router: str, _limit_s: float) -> None:
        if router not in routers:
            raise GuestProbeFailed("It names another router.")

    monkeypatch.setattr(guest_checks, "probe_dhcp", dhcp)
    monkeypatch.setattr(guest_checks._GuestCheckProber, "_run_probe_loop", lambda *_: None)
    prober = guest_checks._GuestCheckProber(
        True, {}, set(), GuestCheckTarget(GuestCheck("dhcp", "lan0"), "10.20.0.1", "lan0", "10.0.0.100")
    )
    states = []
    for routers in (["10.0.0.100"], [], ["10.20.0.1"], ["10.0.0.100"]):  # noqa: B007
        states.append(prober._probe_as_guest().state)
    assert states == ["good", "doubtful", "good", "doubtful"]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["after_active", "after_passive"])
def test_self_test_command_runs_on_the_active_and_the_passive_gateway(
    step: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_for(state: str) -> str:
        wait_until(lambda: checks.status()["checks"][0]["standby"]["state"] == state, lambda: str(checks.status()))
        return str(checks.status()["checks"][0]["standby"]["problem"])

    monkeypatch.setattr(guest_checks, "GRACE_S", 0.0)
    monkeypatch.setattr(guest_checks, "probe_dhcp", lambda *_: None)
    monkeypatch.setattr(guest_checks, "find_own_address_in_network", lambda *_: "")
    check = {"kind": "dhcp", "port": "lo", "every_s": 0.1, "limit_s": 60, "command": ["/bin/cat", f"{tmp_path}/conf"]}
    checks = guest_checks.GuestChecks()
    checks.configure({"checks": [{"check": check, "address": "127.0.0.1", "device": "lo"}]})
    try:
        getattr(checks, step)()
        assert "/bin/cat failed" in wait_for("bad")
        (tmp_path / "conf").touch()
        assert wait_for("good") == ""
    finally:
        checks.configure({})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("active_faults", "passive_faults", "moves", "expected"),
    [
        ("portal", "", 1, ""),
        ("dhcp", "", 1, ""),
        ("", "portal", 0, ""),
        ("portal", "portal", 0, "either"),
        ("uplink", "uplink", 0, "upstream"),
        ("dhcp", "dhcp", 1, "also failed"),
        ("dhcp", "portal", 0, "fails the check portal"),
        ("dhcp portal", "portal", 1, "either"),
        ("portal", "dhcp", 1, "fails the check portal"),
    ],
)
def test_failing_guest_check_with_the_moves_role_option_triggers_one_failover(
    eager_pair: Pair, active_faults: str, passive_faults: str, moves: int, expected: str
) -> None:
    eager_pair.active.broken = set(active_faults.split())
    eager_pair.passive.broken = set(passive_faults.split())
    assert eager_pair.count_failovers_within(2000) == moves
    assert [expected in alarm.remedy for alarm in eager_pair.active.monitor.alarms()] == [True] * bool(expected)


def test_common_fault_seen_first_on_one_gateway_causes_no_failover(pair: Pair) -> None:
    for gateway in (pair.active, pair.passive, pair.passive, pair.active):
        gateway.broken ^= {"portal"}
        assert pair.count_failovers_within(10) == 0


def test_guest_check_failures_during_an_agent_restart_raise_no_alarm(pair: Pair) -> None:
    pair.active.closed = {"dhcp"}
    assert pair.count_failovers_within(9) == 0
    assert not list(pair.active.monitor.alarms())


@pytest.mark.slow
def test_different_faults_on_both_gateways_cause_only_one_failover(eager_pair: Pair) -> None:
    eager_pair.active.closed = {"portal"}
    eager_pair.passive.broken = {"dhcp"}
    assert eager_pair.count_failovers_within(2000) == 1


@pytest.mark.slow
def test_fault_seen_only_by_the_passive_gateway_causes_a_failover(eager_pair: Pair) -> None:
    eager_pair.active.closed = eager_pair.passive.closed = {"portal"}
    assert eager_pair.count_failovers_within(2000) == 1


@pytest.mark.parametrize(("check", "after_s"), [("dhcp", 70), ("portal", 5), ("dns", 5)])
def test_gateway_that_failed_a_check_can_become_active_again(eager_pair: Pair, check: str, after_s: int) -> None:
    for moves in (1, 2):
        eager_pair.active.broken = {check}
        assert eager_pair.count_failovers_within(60) == moves
        eager_pair.passive.broken = set()
        eager_pair.count_failovers_within(after_s)


def test_peer_too_old_for_guest_checks_causes_neither_alarm_nor_failover(pair: Pair) -> None:
    pair.passive.is_outdated = True
    assert pair.count_failovers_within(60) == 0
    assert not list(pair.active.monitor.alarms())
    pair.active.broken = {"dhcp"}
    assert pair.count_failovers_within(60) == 0
    assert len(list(pair.active.monitor.alarms())) == 1


def test_guest_check_fails_only_after_three_consecutive_failures_and_the_grace_period() -> None:
    def failing() -> None:
        raise GuestProbeFailed("No.")

    for since, last in ((float("-inf"), "bad"), (float("inf"), "doubtful")):
        make_probe_result = guest_checks.ProbeState(since=since)
        states = []
        for probe in (failing, failing, lambda: None, failing, failing, failing):
            make_probe_result.run(probe)
            states.append(make_probe_result.state)
        assert states == ["doubtful", "doubtful", "good", "doubtful", "doubtful", last]


@pytest.mark.parametrize(
    ("declaration", "expected"),
    [
        ({}, "kind is missing"),
        ({"kind": ["dns"]}, "kind must not"),
        ({"kind": "dhcp", "port": 67}, "network interface"),
        ({"kind": "dhcp", "runs_on": "both"}, "runs_on"),
        ({"kind": "dhcp", "ipv6": True}, "DHCPv6"),
        ({"kind": "dhcp", "command": "dnsmasq --test"}, "command"),
        ({"kind": "dhcp", "moves_role": 1}, "moves_role"),
        *(({"kind": "portal", "ask": ask}, "ask") for ask in ("http://a/", "/a b", ":0/", "/\r\n", None)),
        *(({"kind": "dns", "ask": ask}, "ask") for ask in ("", "a..b", "ü.example", "a" * 64)),
        *(({"kind": "uplink", "ask": ask}, "ask") for ask in (" ", "a.example:80", "192.0.2.1", "[2001:db8::1]:80")),
    ],
)
def test_invalid_guest_check_is_refused_with_the_field_name(declaration: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        parse_guest_check({"port": "lan0", **declaration})


def test_service_refresh_command_is_retried_until_it_succeeds_and_is_never_undone(tmp_path: Path) -> None:
    table = tmp_path / "table"
    services = FirmwareServices()
    declaration = {
        "name": "set",
        "start": ["/bin/true"],
        "status": ["/bin/true"],
        "stop": ["/bin/rm", "-r", str(table)],
        "refresh": ["/usr/bin/touch", str(table / "guests")],
        "limit_s": 60,
    }
    with pytest.raises(ConfigError, match="both"):
        parse_service(declaration)
    services.configure({"owner": str(tmp_path), "services": [{**declaration, "runs_on": "both"}]})
    services.before_active()
    assert "could not be refreshed" in services.status()["alarms"][0]["text"]
    table.mkdir()
    services.tick(float("inf"))
    assert not services.status()["alarms"]
    (table / "guests").unlink()
    for step in (services.before_active, services.before_passive, services.stop_now, services.after_passive):
        step()
        assert (table / "guests").exists()


@pytest.mark.parametrize(("check", "moves"), [("portal", 0), ("dns", 1)])
def test_a_waiting_app_excuses_only_the_portal(pair: Pair, check: str, moves: int) -> None:
    pair.active.broken = {check}
    pair.active.monitor.is_app_busy = lambda: True
    assert pair.count_failovers_within(100) == moves


def test_a_gateway_without_a_peer_advises_no_failover(pair: Pair) -> None:
    pair.active.broken = {"uplink", "dns"}
    pair.active.snapshot = lambda: {"peer": None, "guest_path": None}
    pair.active.monitor.poll()
    remedies = [alarm.remedy for alarm in pair.active.monitor.alarms()]
    assert len(remedies) == 2
    assert not [remedy for remedy in remedies if "fail" in remedy]


@pytest.mark.parametrize("is_nat_wrong", [True, False])
def test_nat_is_not_blamed_for_an_outage_that_ends_during_the_probe(
    monkeypatch: pytest.MonkeyPatch, is_nat_wrong: bool
) -> None:
    sources: list[str] = []

    def probe_internet(_targets: object, _limit_s: float, source: str = "") -> None:
        sources.append(source)
        if len(sources) == 1 or (source and is_nat_wrong):
            raise GuestProbeFailed("The internet is not reachable.")

    monkeypatch.setattr(guest_checks, "probe_internet", probe_internet)
    monkeypatch.setattr(Path, "read_text", lambda _path: "1")
    with pytest.raises(GuestProbeFailed, match="NAT") if is_nat_wrong else nullcontext():
        guest_checks.probe_uplink("lan0", "10.0.0.1", [("192.0.2.1", 443)], 2.0)
    assert sources == ["10.0.0.1", "", "10.0.0.1"]
