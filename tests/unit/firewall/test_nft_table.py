"""The agent's own nftables table and the port probes, with two gateways in one process and a fake kernel."""

import json
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.linux.nftables import ToolFailed
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from flask_hsmx_cluster.errors import ConfigError, RequestRefused
from flask_hsmx_cluster.firewall import port_probes
from flask_hsmx_cluster.firewall.manager import FirewallManager
from flask_hsmx_cluster.firewall.nft_table import NftTable
from flask_hsmx_cluster.firewall.peer_api import ProbePorts
from flask_hsmx_cluster.firewall.rules import TABLE, services
from flask_hsmx_cluster.settings import checks
from flask_hsmx_cluster.settings.api import ReportPorts
from tests.unit.gateways import World, port

SERVICES = services(["5.2.03"])
PEER = ip_address("10.9.0.2")
OTHER = ip_address("10.8.0.2")


class Kernel:
    """A fake nftables that holds one table."""

    def __init__(self) -> None:
        self.body = ""
        self.refuses = ""
        self.commits = 0

    def list_table(self, name: str) -> str:
        assert name == TABLE
        if self.refuses:
            raise ToolFailed(self.refuses, "Mend it.")
        return self.body and f"table {self.body}"

    def replace_table(self, name: str, body: str) -> None:
        self.commits += 1
        self.body = body


@pytest.fixture
def kernel() -> Kernel:
    return Kernel()


@pytest.fixture
def events() -> list[str]:
    return []


@pytest.fixture
def table(kernel: Kernel, events: list[str]) -> NftTable:
    return NftTable(True, lambda kind, *_: events.append(kind), kernel)


def test_nftables_table_is_installed_once_and_removed_when_there_is_no_peer(table: NftTable, kernel: Kernel) -> None:
    assert table.apply(SERVICES, []) == "removed"
    assert kernel.commits == 0
    assert table.apply(SERVICES, [PEER]) == "set"
    assert "ip saddr { 10.9.0.2 } accept" in kernel.body
    assert table.is_applied
    assert table.apply(SERVICES, [PEER]) == "in place"
    assert kernel.commits == 1
    assert table.apply(SERVICES, [PEER, OTHER]) == "set"
    assert "10.8.0.2" in kernel.body
    assert table.apply(SERVICES, []) == "removed"
    assert kernel.body == ""
    assert not table.is_applied
    assert table.apply(SERVICES, []) == "no other gateway yet"
    assert kernel.commits == 3


def test_flushed_or_changed_table_is_restored_with_an_event(table: NftTable, kernel: Kernel, events: list[str]) -> None:
    table.apply(SERVICES, [PEER])
    whole = kernel.body
    for changed in ("", whole.replace("drop", "accept")):
        kernel.body = changed
        assert table.apply(SERVICES, [PEER]) == "set again"
        assert kernel.body == whole
    assert events == ["firewall_restored"] * 2


def test_leftover_nftables_table_is_removed_when_the_firewall_option_is_off(kernel: Kernel) -> None:
    kernel.body = "left behind"
    assert NftTable(False, lambda *_: None, kernel).apply(SERVICES, [PEER]) == "switched off"
    assert kernel.body == ""


def test_nft_failure_raises_an_alarm_and_is_retried(table: NftTable, kernel: Kernel) -> None:
    kernel.refuses = "nft is not installed."
    assert table.apply(SERVICES, [PEER]) == "waits: nft is not installed."
    assert not table.is_applied
    ((key, severity, text, remedy, *_),) = table.alarms()
    assert (key, severity, remedy) == ("firewall_table", "warning", "Mend it.")
    assert "nft is not installed." in text
    kernel.refuses = ""
    assert table.apply(SERVICES, [PEER]) == "set"
    assert table.alarms() == []


def test_firewall_temporarily_allows_peer_addresses_that_are_about_to_be_probed(
    table: NftTable, kernel: Kernel, monkeypatch: pytest.MonkeyPatch
) -> None:
    table.expect(["10.7.0.2", "fe80::1%lan0", "no address"])
    for malformed in ([7], [None], [{}], {"not": "a list"}):
        with pytest.raises(RequestRefused):
            ReportPorts.from_json({"expect": malformed})
    table.apply(SERVICES, [PEER])
    assert "{ 10.7.0.2, 10.9.0.2 }" in kernel.body
    assert "fe80" not in kernel.body
    monkeypatch.setattr("flask_hsmx_cluster.firewall.nft_table.boot_time_s", lambda: 1e12)
    table.apply(SERVICES, [PEER])
    assert "{ 10.9.0.2 }" in kernel.body


def test_number_of_temporarily_allowed_peer_addresses_is_limited(table: NftTable, kernel: Kernel) -> None:
    for number in range(200):
        table.expect([f"10.7.{number}.{host}" for host in range(200)])
    table.apply(SERVICES, [PEER])
    assert kernel.body.count("10.7.") <= 16


# In a cluster


@pytest.fixture
def kernels(world: World) -> dict[str, Kernel]:
    """Enable the firewall table on both gateways, and form the cluster again."""
    kernels = {}
    for name, gateway in world.gateways.items():
        firewall = gateway.agent.get(FirewallManager)
        kernels[name] = Kernel()
        firewall.table = NftTable(True, gateway.store.record, kernels[name])
        firewall.maintain_nftables_table()
    return kernels


def test_each_gateways_firewall_allows_the_peer_until_it_leaves_the_cluster(
    world: World, kernels: dict[str, Kernel]
) -> None:
    assert "{ 10.8.0.2, 10.9.0.2 }" in kernels["A"].body
    assert "{ 10.8.0.1, 10.9.0.1 }" in kernels["B"].body
    world.b.service.leave()
    assert kernels["B"].body == ""
    world.a.agent.get(FirewallManager).maintain_nftables_table()
    assert kernels["A"].body == ""


def test_firewall_allows_new_link_addresses_before_they_are_probed(
    world: World, kernels: dict[str, Kernel], monkeypatch: pytest.MonkeyPatch
) -> None:
    probes: list[tuple[str, bool, bool]] = []

    def probe(route: PeerRoute, _port: int) -> str:
        probes.append((route.remote, "10.7.0.2" in kernels["A"].body, "10.7.0.1" in kernels["B"].body))
        return ""

    for number, gateway in ((1, world.a), (2, world.b)):
        gateway.heartbeat.own_ports.append(port("new0", f"02:00:00:00:07:0{number}", f"10.7.0.{number}/24"))
    current = world.a.service.settings()
    for end in current["settings"]["links"][1]["ends"].values():
        end.update(port="new0", address=end["address"].replace("10.8.", "10.7."))
    monkeypatch.setattr(checks, "reachable", probe)
    world.a.service.propose(current["settings"], current["revision"])
    assert probes == [("10.7.0.2", True, True)]
    assert "10.7.0.2" in kernels["A"].body
    assert "10.7.0.1" in kernels["B"].body


# Rules and port probes, as the agent reports them


def test_firewall_request_returns_the_rules(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nftables, "ruleset", lambda: json.loads('{"nftables": []}'))
    report = world.a.service.firewall()
    assert {rule["source"] for rule in report["rules"]} == {"10.9.0.2", "10.8.0.2"}
    assert (report["firmware"], report["peer_firmware"], report["closes"], report["table"]) == (
        "5.3",
        "5.3",
        False,
        "off",
    )
    assert {rule["source"] for rule in world.a.service.firewall(["fd00::2"])["rules"]} == {"fd00::2"}
    for wrong in ("10.0.0.0/24", "everybody", "ff02::1", "127.0.0.1", "fe80::1%lan0", ""):
        with pytest.raises(RequestRefused):
            world.a.service.firewall([wrong])


def test_unreadable_ruleset_is_reported(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> Any:
        raise ToolFailed("nft is not installed.")

    monkeypatch.setattr(nftables, "ruleset", refuse)
    report = world.a.service.firewall()
    assert report["closes"] is None
    assert report["findings"] == []


@pytest.fixture
def connected(world: World) -> World:
    for gateway in (world.a, world.b):
        gateway.heartbeat.path_states = {"sync": "up", "backup": "up"}
    return world


def finding_texts(world: World, name: str = "A") -> list[str]:
    return [finding["text"] for finding in world.gateways[name].service.preflight()["findings"]]


@pytest.mark.parametrize(("policy", "tick"), [("accept", None), ("drop", True)])
def test_ports_are_ticked_as_closed_only_behind_a_firewall(
    world: World, monkeypatch: pytest.MonkeyPatch, policy: str, tick: bool | None
) -> None:
    monkeypatch.setattr(nftables, "ruleset", lambda: {"nftables": [{"chain": {"hook": "input", "policy": policy}}]})
    assert {check["key"]: check["ok"] for check in world.a.service.preflight()["checked"]}.get("firewall") is tick


def test_closed_port_is_reported_with_its_direction(connected: World, monkeypatch: pytest.MonkeyPatch) -> None:
    assert finding_texts(connected) == []

    def closed(route: PeerRoute, port: int) -> str:
        return "no answer in time" if (route.remote, port) == ("10.9.0.1", 22) else ""

    monkeypatch.setattr(port_probes, "reachable", closed)
    expected = "B cannot reach A at 10.9.0.1, TCP port 22 (files), over the sync link: no answer in time."
    assert finding_texts(connected, "A") == finding_texts(connected, "B") == [expected]
    checked = {finding["key"]: finding["ok"] for finding in connected.a.service.preflight()["checked"]}
    assert not checked["ports"]
    assert "firewall" not in checked, "without a firewall there is nothing to tick"


def test_closed_ssh_port_is_not_reported_if_no_files_are_synchronised(
    connected: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port_probes, "reachable", lambda route, port: port_probes.REFUSED if port == 22 else "")
    assert finding_texts(connected) == []


def test_missing_heartbeats_are_reported_with_their_direction(connected: World) -> None:
    connected.b.heartbeat.path_states["backup"] = "down"
    (finding,) = finding_texts(connected)
    assert finding.startswith("Heartbeats from A to B do not arrive at 10.8.0.2, UDP port 5555, over the backup link")


def test_only_one_direction_is_probed_if_the_peer_does_not_answer(connected: World) -> None:
    connected.cut = True
    (finding,) = finding_texts(connected)
    assert finding.startswith("B could not be asked to test the TCP ports of A")


@pytest.mark.parametrize(
    "report",
    [
        None,
        7,
        [7],
        [{}],
        [{"use": "ssh", "protocol": "tcp", "port": 0}],
        [{}] * 99,
        [{"use": "shell", "protocol": "tcp", "port": 22}],
    ],
)
def test_malformed_ports_in_a_probe_request_are_not_probed(report: Any) -> None:
    with pytest.raises(RequestRefused):
        ProbePorts.from_json({"services": report})


def test_malformed_reply_to_a_port_probe_is_reported(connected: World, monkeypatch: pytest.MonkeyPatch) -> None:
    firewall = connected.b.agent.get(FirewallManager)
    for answer in ({}, {"tried": 7}, {"tried": [], "services": [{}]}, {"tried": [], "services": [], "heard": 7}):
        monkeypatch.setattr(firewall, "probe_ports", lambda _request, answer=answer: answer)
        assert any("its answer cannot be read" in text for text in finding_texts(connected))


# Configuration


def test_firewall_option_accepts_only_the_values_table_and_off() -> None:
    values = {"HSMX_CLUSTER_FIREWALL_URL": "/fw", "HSMX_CLUSTER_FIRMWARE_VERSION": "5.2.03"}
    assert Config.load(values).firewall == "off"
    assert Config.load(values).firewall_url == "/fw"
    assert Config.load({**values, "HSMX_CLUSTER_FIREWALL": "table"}).firewall == "table"
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_FIREWALL"):
        Config.load({**values, "HSMX_CLUSTER_FIREWALL": "open"})


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        (None, 5432),
        ("sqlite:///x", 5432),
        ("postgresql://u@h:5433/d", 5433),
        ("postgresql://u@/d?port=5434", 5434),
        ("postgresql://u@/d?port=x", 5432),
        ("nonsense", 5432),
    ],
)
def test_database_port_is_read_from_the_url(world: World, url: str | None, expected: int) -> None:
    assert replace(world.a.config, database_url=url).database_port == expected
