"""The passive gateway's internet access: which packets are forwarded, and how it follows the role."""

import socket
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.values import read
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.services import passive_internet
from flask_hsmx_cluster.services.passive_internet import PassiveInternet, render_nft_rules
from flask_hsmx_cluster.services.worker_api import DirectLink
from tests.support.waiting import within

LINK = {"port": "sync0", "own": "10.99.0.1", "peer": "10.99.0.2"}


def setup(directory: Path, target: str = "127.0.0.1:1", **link: Any) -> dict[str, Any]:
    return {"marker": str(directory / "marker"), "target": target, "link": {**LINK, **link}}


class Kernel:
    """Stands in for nft and ip, and records the rules and routes that they would set."""

    def __init__(self) -> None:
        self.table = self.route = ""
        self.route_lookup = "dev sync0 "

    def run(self, *argv: str, stdin: str = "", timeout_s: float = 5.0) -> str:
        if argv[0] == "nft":
            self.table = stdin.partition("delete table inet hsmx_passive_internet\n")[2]
        elif argv[2:4] == ("route", "replace"):
            self.route = " ".join(argv[4:])
        elif argv[2:4] == ("route", "flush"):
            assert argv[4:] == ("proto", "73")
            self.route = ""
        else:
            assert argv[:3] == ("ip", "route", "get")
            return f"{argv[3]} {self.route_lookup}"
        return ""


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    kernel = Kernel()
    monkeypatch.setattr(nftables, "run", kernel.run)
    monkeypatch.setattr(passive_internet, "run", kernel.run)
    return kernel


@pytest.mark.parametrize(
    "hostile", [{"port": "sync0; drop"}, {"own": "10.99.0.1 }"}, {"peer": "10.99.0.0/24"}, {"peer": ""}]
)
def test_packet_rules_reject_invalid_ports_and_addresses(tmp_path: Path, hostile: dict[str, str]) -> None:
    with pytest.raises(ClusterError):
        PassiveInternet().configure(setup(tmp_path, **hostile))


def test_packet_rules_forward_only_the_peers_own_traffic(tmp_path: Path) -> None:
    active = [
        line.strip() for line in render_nft_rules(read(DirectLink, setup(tmp_path)["link"]), active=True).splitlines()
    ]
    assert [line for line in active if line.endswith("accept")] == [
        'iifname "sync0" oifname != "sync0" ip saddr 10.99.0.2 accept',
        'oifname "sync0" iifname != "sync0" ip daddr 10.99.0.2 ct state established,related accept',
    ]
    assert 'oifname "sync0" drop' in active
    assert 'iifname "sync0" drop' in active
    assert [line for line in active if "masquerade" in line] == ['oifname != "sync0" ip saddr 10.99.0.2 masquerade']
    passive = render_nft_rules(read(DirectLink, setup(tmp_path)["link"]), active=False)
    assert "masquerade" not in passive
    assert "accept\n" not in passive.replace("policy accept;\n", "")


def test_passive_gateway_gets_a_default_route_and_the_active_gateway_gets_nat(tmp_path: Path, kernel: Kernel) -> None:
    participant = PassiveInternet()
    participant.configure(setup(tmp_path))
    assert not kernel.route
    assert not kernel.table
    assert (tmp_path / "marker").exists()
    participant.after_passive()
    assert kernel.route == "default via 10.99.0.2 dev sync0 src 10.99.0.1 metric 20000 proto 73"
    assert "masquerade" not in kernel.table
    participant.before_active()
    assert not kernel.route
    assert not kernel.table
    participant.after_active()
    assert not kernel.route
    assert "masquerade" in kernel.table
    participant.before_passive()
    participant.after_passive()
    assert kernel.route
    assert "masquerade" not in kernel.table


def test_late_role_change_step_does_not_undo_an_emergency_stop(tmp_path: Path, kernel: Kernel) -> None:
    participant = PassiveInternet()
    participant.configure(setup(tmp_path))
    participant.before_active()
    participant.after_active()
    participant.stop_now()
    assert not kernel.table
    assert not kernel.route
    participant.after_active()
    participant.tick(1000)
    assert not kernel.table
    assert not kernel.route
    participant.after_passive()
    assert kernel.route


def test_externally_removed_default_route_and_packet_rules_are_restored(tmp_path: Path, kernel: Kernel) -> None:
    participant = PassiveInternet()
    participant.configure(setup(tmp_path))
    participant.after_passive()
    kernel.route = kernel.table = ""
    participant.tick(1000)
    assert kernel.route
    assert kernel.table


def test_disabling_passive_internet_access_removes_its_route_and_packet_rules(tmp_path: Path, kernel: Kernel) -> None:
    participant = PassiveInternet()
    participant.configure(setup(tmp_path))
    participant.after_passive()
    kernel.table = "left by an agent that was killed"
    another = PassiveInternet()
    another.configure({"marker": str(tmp_path / "marker")})
    assert not kernel.route
    assert not kernel.table
    assert not (tmp_path / "marker").exists()
    assert another.status()["state"] == "off"


def test_status_reports_whether_the_target_is_reachable(tmp_path: Path, kernel: Kernel) -> None:
    with socket.create_server(("127.0.0.1", 0)) as outside:
        port = outside.getsockname()[1]
        participant = PassiveInternet()
        participant.configure(setup(tmp_path, target=f"127.0.0.1:{port}"))
        participant.after_passive()
        assert probe(participant, 0) == "reachable"
        assert participant.status()["through_peer"] is True
        kernel.route_lookup = "dev lo "
        assert probe(participant, 100) == "reachable"
        assert participant.status()["through_peer"] is False
    assert probe(participant, 200) == "unreachable"
    status = participant.status()
    assert (status["host"], status["port"]) == ("127.0.0.1", port)
    assert status["problem"]
    participant.before_active()
    participant.after_active()
    assert participant.status()["state"] == "lending"


def probe(participant: PassiveInternet, at_s: float) -> str:
    """Let the participant probe the target, and return the resulting state."""
    participant._probe_result = {}
    participant.tick(at_s)
    assert within(10, lambda: participant.status()["state"] != "unknown")
    return str(participant.status()["state"])
