"""A changed MAC of the peer is no address conflict, but a foreign device still is."""

import struct

import pytest
from pyroute2.netlink.rtnl import RTM_NEWLINK

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.evidence import FORMER_MAC_GRACE_S
from flask_hsmx_cluster.core.decision.model import HandoverReason, Heartbeat, MessageType, PortReport, Role, Term
from flask_hsmx_cluster.core.decision.port_monitor import MAC_SIGNING_TIMEOUT_S, MAX_UNKNOWN_MACS
from tests.unit.heartbeat.runtimes import PEER_MAC, core_at, make_link_message, runtime_of

NEW = bytes.fromhex("020000001100")
GUEST = bytes.fromhex("02eeeeeeeeee")


class Watcher:
    """A passive gateway and the address conflicts that it has reported."""

    def __init__(self) -> None:
        self.core = core_at(1000.0)
        self.core.handle(events.Carrier("lan0", True), 1000.0)
        self.said: list[str] = []

    def run(self, seconds: float, signed: bytes | None, *answering: bytes, later_settings: bool = False) -> bool:
        """Let time pass; return whether there is an alarm then."""
        core = self.core
        for _ in range(round(seconds * 10)):
            now = core.now + 0.1
            coming: list[events.Event] = [events.AddressSeen("lan0", mac, "10.0.0.100") for mac in answering]
            if signed:
                beat = Heartbeat(
                    MessageType.BEAT,
                    Role.ACTIVE,
                    Term(1, "b" * 32),
                    revision=core.plan.revision + later_settings,
                    ports=(PortReport(signed, carrier=True),),
                )
                coming.insert(0, events.HeartbeatReceived("sync", beat))
            effects = [effect for event in coming for effect in core.handle(event, now)] + core.wake(now)
            self.said += [
                effect.text for effect in effects if isinstance(effect, events.Note) and effect.kind == "conflict"
            ]
        return core.ports["lan0"].conflict(core.now)


@pytest.fixture
def watcher() -> Watcher:
    watcher = Watcher()
    watcher.run(2, PEER_MAC, PEER_MAC)
    return watcher


def test_new_peer_mac_is_ignored_until_a_heartbeat_signs_it(watcher: Watcher) -> None:
    answered_at = watcher.core.now
    assert not watcher.run(2, PEER_MAC, NEW)
    assert watcher.core.ports["lan0"].answered_at == answered_at
    assert not watcher.run(5, NEW, NEW)
    assert not watcher.said


def test_conflict_alarm_ends_when_a_signed_heartbeat_shows_the_mac_is_the_peers(watcher: Watcher) -> None:
    assert watcher.run(MAC_SIGNING_TIMEOUT_S + 1, PEER_MAC, NEW)
    assert not watcher.run(0.1, NEW)


def test_former_peer_mac_counts_as_a_conflict_only_after_a_grace_period(watcher: Watcher) -> None:
    assert not watcher.run(FORMER_MAC_GRACE_S - 1, NEW, PEER_MAC)
    assert watcher.run(MAC_SIGNING_TIMEOUT_S + 2, NEW, PEER_MAC)


def test_new_peer_mac_is_learned_while_the_settings_differ(watcher: Watcher) -> None:
    watcher.run(1, NEW, NEW)
    assert not watcher.run(5, NEW, NEW, later_settings=True)


def test_peer_mac_change_while_this_gateway_was_off_raises_no_alarm() -> None:
    watcher = Watcher()
    assert not watcher.run(0.3, None, NEW)
    assert not watcher.run(5, NEW, NEW)
    assert not watcher.said


def test_conflicting_guest_raises_an_alarm_during_a_mac_change(watcher: Watcher) -> None:
    watcher.run(0.1, PEER_MAC, NEW, GUEST)
    assert watcher.run(MAC_SIGNING_TIMEOUT_S + 1, NEW, NEW)
    assert watcher.said == ["Another device (02:ee:ee:ee:ee:ee) uses 10.0.0.100 on lan0"]


def test_many_conflicting_macs_raise_one_alarm_and_only_a_few_are_remembered(watcher: Watcher) -> None:
    assert watcher.run(4, PEER_MAC, *(GUEST[:5] + bytes([last]) for last in range(50)))
    assert len(watcher.said) == 1
    assert len(watcher.core.ports["lan0"].unknown_macs) <= MAX_UNKNOWN_MACS


def test_next_heartbeat_after_a_mac_change_carries_the_new_mac() -> None:
    runtime = runtime_of(core_at(0.0))
    runtime.handle_netlink(
        [(RTM_NEWLINK, 1, memoryview(bytes(make_link_message(2, 0x10001)) + struct.pack("=HH8s", 10, 1, NEW)))]
    )
    assert runtime._build_heartbeat(MessageType.BEAT, HandoverReason.REQUEST).ports[0].mac == NEW
    assert runtime.stale
