"""The DHCP uplink's manager, fed by the real client script: expiry, refusals, bad leases and the second copy."""

import subprocess
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.dhcp import client, kernel, manager, text, watch
from flask_hsmx_cluster.dhcp.manager import LeaseManager
from flask_hsmx_cluster.dhcp.peer_api import GetLease, LeaseReport
from flask_hsmx_cluster.errors import ConfigError, PeerUnavailable
from tests.unit.agent_core import make_core
from tests.unit.settings.examples import GOOD

ADDRESS = "203.0.113.20/24"


class Gateway:
    """Stands in for the cluster, the store and the way to the other gateway."""

    def __init__(self, directory: Path, role: str, clock: SimpleNamespace) -> None:
        (directory / "memory").mkdir(parents=True)
        self.directory = directory
        self.clock = clock
        self.role = lambda: role
        self.settings = lambda: GOOD
        self.peer = lambda: GOOD.nodes[1]
        self.record = self.reapply = lambda *_: None
        self.leased_port: Any = None
        self.other: Gateway | None = None
        self.delay_s = 0.0
        self.restart()

    def restart(self) -> None:
        config = SimpleNamespace(state_dir=str(self.directory), dhcp_uplink="wan0")
        core = make_core(cluster=self, config=config, store=self, rpc=self, wake=lambda _job: None)
        self.manager = LeaseManager(core)
        self.manager.start()

    def send(self, request: object) -> LeaseReport | None:
        if self.other is None:
            raise PeerUnavailable("no answer")
        if not isinstance(request, GetLease):
            return None
        report = read(LeaseReport, write(self.other.manager.get_lease()))
        self.clock.now += self.delay_s
        return report

    def hear(self, event: str = "bound", **changes: str) -> None:
        self.run_script(event, **changes)
        self.manager.follow()

    def run_script(self, event: str, **changes: str) -> None:
        variables = {"ip": "203.0.113.20", "mask": "24", "router": "203.0.113.1", "lease": "600", **changes}
        subprocess.run([self.directory / "dhcp-client", event], env={"PATH": "/usr/bin:/bin", **variables}, check=True)

    def hear_dhclient(self, reason: str, **variables: str) -> int:
        environment = {"PATH": "/usr/bin:/bin", "reason": reason, **variables}
        return subprocess.run([self.directory / "dhcp-client"], env=environment).returncode

    def get_address(self) -> str:
        self.manager.follow()
        return str(self.leased_port.address or "")

    def list_alarms(self) -> list[str]:
        self.manager.follow()
        return [alarm.key for alarm in self.manager.alarms()]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=1000.0)
    for module in (manager, client):
        monkeypatch.setattr(module, "boot_time_s", lambda: clock.now)
    monkeypatch.setattr(client, "_read_uptime_s", lambda: 0.0)  # no answer has aged, however slow the test is
    monkeypatch.setattr(client.Client, "find_problem", lambda _client: None)
    monkeypatch.setattr(kernel, "remove_former_addresses", lambda *_: None)
    monkeypatch.setattr(kernel, "is_port_usable", lambda _port: True)
    monkeypatch.setattr(kernel, "has_address", lambda _address: False)
    return clock


@pytest.fixture
def active(tmp_path: Path, clock: SimpleNamespace) -> Gateway:
    return Gateway(tmp_path / "a's state", "active", clock)


@pytest.fixture
def passive(tmp_path: Path, clock: SimpleNamespace, active: Gateway) -> Gateway:
    active.other = Gateway(tmp_path / "b", "passive", clock)
    active.other.other = active
    return active.other


def test_a_lease_is_dropped_before_it_expires(active: Gateway, clock: SimpleNamespace) -> None:
    active.hear()
    assert (active.get_address(), active.list_alarms()) == (ADDRESS, [])
    clock.now += 569
    assert (active.get_address(), active.list_alarms()) == (ADDRESS, ["dhcp_renewal"])
    clock.now += 20
    assert (active.get_address(), active.list_alarms()) == ("", ["dhcp_lease"])


def test_a_restarted_agent_has_the_lease_at_once_unless_it_has_expired(active: Gateway, clock: SimpleNamespace) -> None:
    active.hear()
    active.restart()
    assert str(active.leased_port.address) == ADDRESS
    clock.now += 600
    active.restart()
    assert active.leased_port.address is None


@pytest.mark.parametrize("reload_s, address", [(60, ADDRESS), (590, "")])
def test_a_renewal_just_before_a_reload_counts_with_its_age(
    active: Gateway, clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch, reload_s: float, address: str
) -> None:
    active.hear()
    clock.now += 560
    active.run_script("renew")
    uptime = (active.directory / "memory/dhcp-answer").read_text().partition("\n")[0]
    monkeypatch.setattr(client, "_read_uptime_s", lambda: float(uptime) + reload_s)
    clock.now += reload_s
    active.restart()
    assert str(active.leased_port.address or "") == address


def test_a_refusal_ends_the_lease_on_both_gateways(active: Gateway, passive: Gateway, clock: SimpleNamespace) -> None:
    active.hear()
    passive.manager.share()
    active.hear("deconfig")
    assert active.get_address() == passive.get_address() == ADDRESS
    clock.now += 1
    active.hear("nak", ip="", mask="", router="", lease="")
    active.manager.share()
    passive.manager.share()
    assert active.get_address() == passive.get_address() == ""


@pytest.mark.parametrize("reason", ["BOUND", "RENEW", "REBIND", "REBOOT"])
def test_only_the_providers_refusal_ends_a_lease_from_dhclient(active: Gateway, reason: str) -> None:
    lease = {"new_ip_address": "203.0.113.20", "new_subnet_mask": "255.255.255.0", "new_dhcp_lease_time": "600"}
    assert active.hear_dhclient(reason, new_routers="203.0.113.1 203.0.113.2", **lease) == 0
    assert (active.get_address(), str(active.leased_port.router)) == (ADDRESS, "203.0.113.1")
    assert [active.hear_dhclient(other, **lease) for other in ("PREINIT", "TIMEOUT", "FAIL")] == [0, 1, 0]
    active.clock.now += 1
    active.hear_dhclient("EXPIRE", old_expiry="1000")  # the wall clock was set forward
    assert active.get_address() == ADDRESS
    active.hear_dhclient("EXPIRE", old_expiry=f"{time.time() + 600:.0f}")
    assert active.get_address() == ""


class Modem:
    """Stands in for the uplink's wire, and records when the client is told to ask."""

    def __init__(self, gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
        self.gateway = gateway
        self.macs = {b"router"}
        self.carrier_returns = 0
        self.requests = 0
        self.asked = 0
        monkeypatch.setattr(watch, "ArpRequest", self.send_request)
        monkeypatch.setattr(watch, "count_carrier_returns", lambda _port: self.carrier_returns)
        monkeypatch.setattr(client.Client, "ask_again", lambda _client: setattr(self, "asked", self.asked + 1))
        gateway.restart()
        gateway.hear()

    def send_request(self, *_: object) -> SimpleNamespace:
        self.requests += 1
        return SimpleNamespace(finish=lambda: self.macs)

    def count_questions(self, seconds: int) -> int:
        self.asked = 0
        for _ in range(seconds):
            self.gateway.clock.now += 1
            self.gateway.manager.watch()
        return self.asked

    def insists_for(self, seconds: int) -> bool:
        return f"reboot {seconds};" in (self.gateway.directory / "memory/dhclient.conf").read_text()


@pytest.fixture
def modem(active: Gateway, monkeypatch: pytest.MonkeyPatch) -> Modem:
    modem = Modem(active, monkeypatch)
    assert modem.count_questions(2) == 1, "the modem may have changed before its first answer"
    assert modem.count_questions(58) == 0
    return modem


@pytest.mark.parametrize(
    "change",
    [{"carrier_returns": 1}, {"macs": {b"another"}}, {"macs": {b"router", b"another"}}],
    ids=["carrier", "MAC", "both MACs within one poll"],
)
def test_a_modem_that_may_be_new_is_asked_once_for_the_known_address(modem: Modem, change: dict[str, Any]) -> None:
    vars(modem).update(change)
    assert (modem.count_questions(4), modem.count_questions(100)) == (1, 0)
    assert modem.insists_for(client.LONG_REBOOT_S)


def test_a_silent_router_makes_the_client_ask_for_any_address_until_it_returns(modem: Modem) -> None:
    modem.macs = set()
    assert (modem.count_questions(2), modem.count_questions(5), modem.count_questions(100)) == (0, 1, 2)
    assert modem.insists_for(client.SHORT_REBOOT_S)
    assert modem.gateway.get_address() == ADDRESS
    modem.macs = {b"router"}
    assert (modem.count_questions(1), modem.count_questions(100)) == (1, 0)
    assert modem.insists_for(client.LONG_REBOOT_S)


def test_a_late_renewal_is_asked_for_before_it_raises_an_alarm(modem: Modem) -> None:
    assert (modem.count_questions(240), modem.count_questions(1)) == (0, 1)
    assert modem.gateway.list_alarms() == []


def test_the_passive_gateway_sends_nothing_and_prepares_the_known_address(
    passive: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    modem = Modem(passive, monkeypatch)
    modem.carrier_returns = 1
    assert (modem.count_questions(400), modem.requests) == (0, 0)
    assert (passive.directory / "memory/dhcp-wanted").read_text() == "203.0.113.20"


def test_slow_exchanges_never_extend_a_lease(active: Gateway, passive: Gateway, clock: SimpleNamespace) -> None:
    active.hear()
    active.delay_s = passive.delay_s = 1.5
    for _ in range(190):
        passive.manager.share()
        active.manager.share()
    assert clock.now == 1570
    assert active.get_address() == passive.get_address() == ""


@pytest.mark.parametrize(
    "changes",
    [
        {"ip": "127.0.0.2"},
        {"ip": "203.0.113.255"},
        {"mask": "0"},
        {"router": "224.0.0.1"},
        {"ip": str(GOOD.virtual_ips[0].address.ip + 1)},
        {"ip": "$(reboot)"},
        {"dns": "a\nb"},
        {"lease": "-1"},
    ],
    ids=str,
)
def test_a_bad_lease_is_not_used(active: Gateway, clock: SimpleNamespace, changes: dict[str, str]) -> None:
    active.hear(**changes)
    clock.now += 20
    assert (active.get_address(), active.list_alarms()) == ("", ["dhcp_lease"])


def test_the_passive_gateway_is_ready_only_after_comparing_the_lease(active: Gateway, passive: Gateway) -> None:
    def get_state() -> str:
        (proof,) = passive.manager.proofs()
        return proof.evaluate("b", passive.clock.now).state

    active.hear()
    assert get_state() == "unknown"
    passive.manager.share()
    assert get_state() == "failed"
    passive.manager.follow()
    assert get_state() == "proven"
    passive.other = None
    passive.clock.now += 60
    passive.manager.share()
    assert get_state() == "unknown"


def test_the_status_says_held_only_if_the_kernel_has_the_address(
    active: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    def describe() -> str:
        return text.describe({"dhcp_uplink": active.manager.status()}).text

    assert describe().startswith("wan0 has no lease")
    active.hear()
    assert describe() == f"This gateway has a copy of the DHCP lease {ADDRESS}."
    monkeypatch.setattr(kernel, "has_address", lambda _address: True)
    assert describe().startswith(f"{ADDRESS} is on wan0")


def test_the_key_declares_the_client_as_a_service() -> None:
    def load(name: str) -> Config:
        return Config.load({"HSMX_CLUSTER_FIRMWARE_VERSION": "1.0", "HSMX_CLUSTER_DHCP_UPLINK": name})

    assert [service.name for service in load("wan0").services] == ["DHCP client on wan0"]
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_DHCP_UPLINK"):
        load("wan0; reboot")
