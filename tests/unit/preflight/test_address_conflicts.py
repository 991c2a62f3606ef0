"""New shared addresses are looked for on the wire before they are saved: how many, how fast, and what is said."""

import os
from ipaddress import ip_interface

import pytest

from flask_hsmx_cluster.core.heartbeat import devices
from flask_hsmx_cluster.core.heartbeat.devices import probe_at_safe_rate
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, Frame
from flask_hsmx_cluster.core.settings.networks import Alias
from flask_hsmx_cluster.errors import ChecksFailed, NetworkError
from flask_hsmx_cluster.settings import address_conflicts
from tests.unit.gateways import World

GUEST = "02:00:00:00:00:66"


class FakePort:
    """A fake port on which some addresses answer probes. A pipe makes it usable with ``select``."""

    def __init__(self, answers: dict[bytes, AddressClaim]) -> None:
        self.answers = answers
        self.sent = []
        self.waiting = []
        self._reader, self._writer = os.pipe()

    def fileno(self) -> int:
        return self._reader

    def send(self, frame: bytes) -> bool:
        self.sent.append(frame)
        if frame in self.answers:
            self.waiting.append(self.answers[frame])
            os.write(self._writer, b"x")
        return True

    def receive(self) -> list[Frame]:
        os.read(self._reader, 4096)
        replies = self.waiting
        self.waiting = []
        return replies

    def close(self) -> None:
        os.close(self._reader)
        os.close(self._writer)


def test_conflict_check_probes_all_ports_together_and_each_address_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(devices, "PROBES_PER_S", 1000)
    monkeypatch.setattr(devices, "LAST_ANSWER_TIMEOUT_S", 0.01)
    mac = bytes.fromhex(GUEST.replace(":", ""))
    lan = FakePort({b"ask 2": AddressClaim(mac, "10.0.0.2"), b"ask 3": AddressClaim(mac, "10.0.0.99")})
    wan = FakePort({b"ask 8": AddressClaim(mac, "10.0.0.8")})
    probes = {"lan0": [(f"10.0.0.{n}", f"ask {n}".encode()) for n in range(1, 5)], "lan1": [("10.0.0.8", b"ask 8")]}
    replies = probe_at_safe_rate({"lan0": lan, "lan1": wan}, probes)  # type: ignore[dict-item]
    assert replies == {("lan0", "10.0.0.2"): {GUEST}, ("lan1", "10.0.0.8"): {GUEST}}, "only what was asked for"
    assert lan.sent == [b"ask 1", b"ask 2", b"ask 3", b"ask 4"]
    assert wan.sent == [b"ask 8"]
    lan.close()
    wan.close()


def test_arp_probe_rate_stays_below_the_limit_of_switches_with_arp_inspection() -> None:
    assert devices.PROBES_PER_S + 4 < 15, "two virtual IPs are asked for twice a second"


def build_aliases(count: int, port: str = "lan0") -> list[tuple[str, Alias]]:
    return [(f"aliases.{n}", Alias(ip_interface(f"10.1.{n // 200}.{n % 200 + 1}/32"), port)) for n in range(count)]


def test_only_a_limited_number_of_addresses_per_port_is_probed_for_conflicts() -> None:
    probed: list[dict[str, int]] = []

    def probe(wanted: dict[str, list[str]]) -> dict[tuple[str, str], list[str]]:
        probed.append({port: len(some) for port, some in wanted.items()})
        return {("lan1", "10.1.0.1"): [GUEST]}

    new = [*build_aliases(address_conflicts.MAX_PROBED + 7), *build_aliases(3, "lan1")]
    (replies,) = address_conflicts.check_shared_addresses(new, probe)  # type: ignore[arg-type]
    assert probed == [{"lan0": address_conflicts.MAX_PROBED, "lan1": 3}]
    assert address_conflicts.count_unprobed_addresses(new) == 7
    assert replies.key == "address_in_use"
    assert replies.field == "aliases.0.address"
    assert GUEST in replies.text


def test_failed_probe_is_reported_and_nothing_is_probed_without_new_addresses() -> None:
    def probe(_wanted: object) -> dict[tuple[str, str], list[str]]:
        raise NetworkError("no", "Mend it.")

    assert [finding.key for finding in address_conflicts.check_shared_addresses(build_aliases(1), probe)] == [
        "probe_failed"
    ]
    assert list(address_conflicts.check_shared_addresses([], probe)) == []


@pytest.mark.slow
def test_saving_settings_probes_only_new_addresses_for_conflicts(world: World) -> None:
    service = world.a.service
    heartbeat = world.a.heartbeat

    def save(*addresses: str) -> dict[str, object]:
        current = service.settings()
        rows = [{"address": address, "port": "lan0"} for address in addresses]
        return service.propose({**current["settings"], "aliases": rows}, current["revision"])

    assert save("10.0.0.7/32")["unprobed"] == 0
    heartbeat.guests = {"10.0.0.7": GUEST, "10.0.0.8": GUEST, "10.0.0.9": world.b.heartbeat.mac}
    with pytest.raises(ChecksFailed) as failed:
        save("10.0.0.7/32", "10.0.0.8/32")
    assert [(finding.key, finding.field) for finding in failed.value.findings] == [
        ("address_in_use", "aliases.1.address")
    ]
    save("10.0.0.7/32", "10.0.0.9/32")  # an answer from the peer for a shared address is no conflict
    assert heartbeat.probed[0] == {"lan0": ["10.0.0.7"]}
    assert heartbeat.probed[-1] == {"lan0": ["10.0.0.9"]}
