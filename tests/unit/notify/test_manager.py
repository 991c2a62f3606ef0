"""Which gateway sends which notification: two whole agents, a fake target, and a link that can be cut."""

import json
from dataclasses import replace
from typing import Any

import pytest

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.notify import state
from flask_hsmx_cluster.notify.api import SendTestMessage
from flask_hsmx_cluster.notify.manager import (
    NotifyManager,
    build_cluster_wide_alarm_id,
    collect_events,
    find_failover_readiness_alarm,
)
from flask_hsmx_cluster.notify.message import Message
from flask_hsmx_cluster.notify.peer_api import ForwardNotices
from flask_hsmx_cluster.notify.policy import DEFERRAL_DELAYS_S
from tests.unit.gateways import LAN_ADDRESS, World

from .pair import TARGET, FakeSender, Pair, pair

__all__ = ["pair"]


def test_notification_target_is_stored_on_both_gateways_and_its_secret_is_never_exposed(
    world: World, pair: Pair
) -> None:
    assert pair.notifiers["B"].targets() == {"noc": TARGET}
    for gateway in (world.a, world.b):
        serialized = json.dumps([gateway.service.settings(), gateway.service.status()])
        assert "https://x.example/" in serialized
        assert "geheim" not in serialized
    current = world.b.service.settings()
    # Resubmit the settings without the password, as a form does.
    world.b.service.propose(current["settings"], current["revision"])
    assert pair.notifiers["A"].targets() == {"noc": TARGET}


def test_active_gateway_sends_the_notifications_of_both_gateways(pair: Pair) -> None:
    pair.alarms = {"A": ["path_sync", "disk"], "B": ["path_sync", "disk"]}
    assert sorted(pair.run(30)) == ["A: raised disk", "A: raised disk", "A: raised path_sync"]
    pair.alarms = {"A": [], "B": ["disk"]}
    assert sorted(pair.run(60)) == ["A: over disk", "A: over path_sync"]


@pytest.mark.slow
def test_a_failover_repeats_no_notification(pair: Pair) -> None:
    pair.alarms = {"A": ["path_sync"], "B": ["path_sync", "carrier_lan0"]}
    assert len(pair.run(60)) == 2
    pair.run(40)  # the passive gateway receives the notification history
    pair.world.a.service.failover()
    pair.world.b.store.record("active", "info", "Became active in term 2: a request")
    assert pair.run(120) == ["B: event active"]


@pytest.mark.slow
def test_surviving_gateway_sends_a_notification_about_its_takeover(pair: Pair) -> None:
    pair.alarms["A"] = ["carrier_lan0"]
    assert pair.run(60) == ["A: raised carrier_lan0"]
    pair.run(40)
    pair.dead.add("A")
    pair.world.cut = True
    pair.world.b.heartbeat.role = "active"
    pair.world.b.store.record("active", "info", "Became active in term 2: A is silent")
    pair.alarms["B"] = ["peer"]
    assert sorted(pair.run(60)) == ["B: event active", "B: raised peer"], "A's alarm is not over: nobody can know"


@pytest.mark.slow
def test_a_passive_gateway_notifies_directly_if_the_active_one_is_unreachable(pair: Pair) -> None:
    pair.world.cut = True
    pair.alarms["B"] = ["hold"]
    assert pair.run(60) == ["B: raised hold"]
    pair.world.cut = False
    pair.alarms["B"] = []
    assert pair.run(60) == ["A: over hold"]


@pytest.mark.slow
def test_the_active_gateway_sends_the_passive_gateways_events(pair: Pair) -> None:
    pair.world.b.store.record("verify_differs", "critical", "This gateway's data differs from A's")
    assert pair.run(30) == ["A: event verify_differs"]


@pytest.mark.slow
def test_a_lost_reply_causes_no_duplicate_notification(pair: Pair) -> None:
    lost = []

    def tap(to: str, path: str, deliver: Any) -> bytes:
        answer: bytes = deliver()
        if to == "A" and not lost:
            lost.append(path)
            raise PeerUnavailable("The answer was lost.")
        return answer

    pair.world.tap = tap
    pair.world.b.store.record("verify_differs", "critical", "This gateway's data differs from A's")
    assert pair.run(60) == ["A: event verify_differs"]
    assert lost


@pytest.mark.slow
def test_a_restart_neither_loses_nor_repeats_notifications(pair: Pair) -> None:
    pair.alarms["A"] = ["disk"]
    assert pair.run(30) == ["A: raised disk"]
    pair.post.refuses = "refused"
    pair.alarms["A"] = ["disk", "database"]
    pair.run(60)
    pair.world.a.store.record("handover_failed", "warning", "x")
    pair.restart("A")
    pair.post.refuses = ""
    assert sorted(pair.run(120)) == ["A: event handover_failed", "A: raised database"]


@pytest.mark.slow
def test_an_unreachable_target_raises_an_alarm(pair: Pair) -> None:
    pair.post.refuses = "x.example refuses the connection."
    pair.alarms["A"] = ["disk"]
    pair.run(300)
    (alarm,) = pair.notifiers["A"].alarms()
    assert alarm.key == "notify_noc"
    assert "refuses the connection" in alarm[2]
    (target_status,) = pair.world.a.service.status()["notify"]
    assert target_status["waiting"] == 1
    assert target_status["failures"] >= 3
    assert target_status["next_s"] > 0
    assert pair.world.a.service.notify_test("noc")["delivered"] is False
    pair.post.refuses = ""
    assert pair.world.a.service.notify_test("noc")["answer"] == "200 OK"
    assert "A: raised disk" in pair.run(10), "it is reachable again, so nothing waits any longer"


def set_mail_recipients(pair: Pair, *recipients: str) -> None:
    target = Target("night", "mail", "mail.example", sender="gateway@x.org", recipients=recipients)
    current = pair.world.a.service.settings()
    pair.world.a.service.propose({**current["settings"], "notify": [target.as_dict()]}, current["revision"])


@pytest.mark.slow
def test_refused_mail_recipient_raises_an_alarm_until_corrected_and_no_mail_is_sent_twice(pair: Pair) -> None:
    set_mail_recipients(pair, "a@x.org", "b@x.org")
    pair.post.warning = "b@x.org is unknown."
    pair.alarms["A"] = ["disk"]
    assert pair.run(90) == ["A: raised disk"]
    (alarm,) = pair.notifiers["A"].alarms()
    assert "b@x.org is unknown." in alarm[2]
    assert not pair.world.a.service.notify_test("night")["delivered"]
    set_mail_recipients(pair, "a@x.org")
    assert pair.run(6) == []
    assert not pair.notifiers["A"].alarms()


@pytest.mark.slow
@pytest.mark.parametrize("for_ever", [False, True])
def test_mail_is_resent_only_to_the_temporarily_refused_recipient_even_after_a_restart(
    pair: Pair, for_ever: bool
) -> None:
    set_mail_recipients(pair, "a@x.org", "b@x.org")
    pair.post.deferred_recipients = ("b@x.org",)
    pair.alarms["A"] = ["disk"]
    pair.run(12)
    pair.notifiers["A"]._state_file = state.StateFile.load(str(pair.world.root / "A"))
    pair.post.deferred_recipients = ()
    pair.post.refuses = "452 full" if for_ever else ""
    for wait_s in (*DEFERRAL_DELAYS_S, 3600):
        pair.clock.now += wait_s
        pair.run(6)
    assert pair.post.to == [("a@x.org", "b@x.org")] + [("b@x.org",)] * (len(DEFERRAL_DELAYS_S) if for_ever else 1)
    assert bool(pair.notifiers["A"].alarms()) is for_ever


@pytest.mark.slow
def test_notice_that_the_gateway_is_already_sending_is_not_also_forwarded_to_the_peer(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair.world.a.store.record("verify_differs", "critical", "x")
    with monkeypatch.context() as slow:
        slow.setattr(FakeSender, "result", lambda _: None)
        assert pair.run(9) == ["A: event verify_differs"]
        pair.world.a.service.failover()
        assert pair.run(15) == []
    assert pair.run(15) == []


def test_notice_delivered_just_before_the_agent_stops_is_removed_from_the_queue(pair: Pair) -> None:
    pair.alarms["A"] = ["disk"]
    assert pair.run(6) == ["A: raised disk"]
    pair.notifiers["A"].cancel()
    assert not state.StateFile.load(str(pair.world.root / "A")).targets["noc"].waiting


@pytest.mark.slow
def test_the_delivery_alarm_clears_when_the_gateway_becomes_passive(pair: Pair) -> None:
    pair.post.refuses = "x.example refuses the connection."
    pair.alarms["A"] = ["disk"]
    pair.run(120)
    assert pair.notifiers["A"].alarms()
    pair.world.a.service.failover()
    pair.run(10)
    assert not pair.notifiers["A"].alarms()
    assert not pair.notifiers["A"].is_sender


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"alarms": [{}], "events": [], "waiting": {}},
        {"alarms": [], "events": [1], "waiting": {}},
        {"alarms": [], "events": [], "waiting": [1]},
        {"alarms": 7, "events": [], "waiting": {}},
        {"alarms": [], "events": [], "waiting": {"noc": [{"kind": "x"}]}},
    ],
)
def test_malformed_forwarded_notices_are_refused(pair: Pair, arguments: dict[str, Any]) -> None:
    with pytest.raises(RequestRefused, match="argument"):
        pair.world.b.agent.rpc.send(ForwardNotices(**arguments))


@pytest.mark.parametrize("content", ["", "{}", "[1", '{"boot_id": "x", "voices": 7, "seen": 1}', "\x00" * 100])
def test_a_damaged_state_file_counts_as_empty(world: World, content: str) -> None:
    path = world.root / "A" / state.FILE_NAME
    path.write_text(content)
    assert state.StateFile.load(str(world.root / "A")).targets == {}


def test_alarm_raised_by_both_gateways_for_one_cause_has_the_same_id_on_both() -> None:
    assert build_cluster_wide_alarm_id("path_sync", "a", "b") == build_cluster_wide_alarm_id("path_sync", "b", "a")
    assert build_cluster_wide_alarm_id("disk", "a", "b") != build_cluster_wide_alarm_id("disk", "b", "a")
    assert build_cluster_wide_alarm_id("peer_apply", "a", "b") == build_cluster_wide_alarm_id("apply", "b", "a")
    assert build_cluster_wide_alarm_id("peer", "a", "b") != build_cluster_wide_alarm_id("peer", "b", "a")


def test_event_is_notified_only_if_no_alarm_reports_the_same_thing() -> None:
    def rows(*kinds: tuple[str, str]) -> list[dict[str, Any]]:
        return [
            {"id": at, "kind": kind, "severity": severity, "text": "x", "at": "t"}
            for at, (kind, severity) in enumerate(kinds)
        ]

    notices = collect_events(
        rows(
            ("active", "info"),
            ("settings", "info"),
            ("alarm_disk", "warning"),
            ("degraded", "critical"),
            ("was_replaced", "critical"),
            ("terms_used_up", "critical"),
            ("both_active", "critical"),
            ("own_addresses_failed", "warning"),
        ),
        "A",
    )
    assert [(notice.key, notice.severity) for notice in notices] == [
        ("active", "warning"),
        ("both_active", "critical"),
        ("own_addresses_failed", "warning"),
    ]


@pytest.mark.slow
def test_routine_event_is_not_notified(pair: Pair) -> None:
    pair.world.a.store.record("pppoe_down", "warning", "It has ended.", facts={"routine": True})
    assert pair.run(60) == []
    pair.world.a.store.record("pppoe_down", "warning", "It has ended again.")
    assert pair.run(60) == ["A: event pppoe_down"]


def test_not_ready_for_failover_alarm_is_raised_only_if_no_other_alarm_gives_the_cause() -> None:
    status: dict[str, Any] = {
        "node": {"role": "active", "maintenance_left_s": None},
        "peer": {"maintenance": False},
        "has_critical_alarm": False,
        "readiness": {"ready": False, "reasons": ["The passive gateway is not healthy."]},
    }
    alarm = find_failover_readiness_alarm(status)
    assert alarm is not None
    assert "The passive gateway is not healthy." in alarm.text
    assert find_failover_readiness_alarm({**status, "has_critical_alarm": True}) is None
    assert find_failover_readiness_alarm({**status, "node": {"role": "passive", "maintenance_left_s": None}}) is None
    assert find_failover_readiness_alarm({**status, "peer": {"maintenance": True}}) is None


def test_the_summary_matches_the_status_without_reading_the_store(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    service = world.a.service
    world.a.agent.membership._apply_error = RequestRefused("No port lan0.", "Plug it in.")
    world.a.heartbeat.role = "standalone"
    status = service.status()
    for name in ("peer", "pairing", "joining", "events"):
        monkeypatch.delattr(type(world.a.store), name)
    summary = world.a.agent.status.get_summary()
    assert [alarm["key"] for alarm in summary["alarms"]] == [alarm["key"] for alarm in status["alarms"]]
    assert "settings_not_in_force" in {alarm["key"] for alarm in summary["alarms"]}
    assert summary["readiness"] == status["readiness"]
    assert summary["node"]["why"] == status["node"]["why"]
    assert summary["peer"]["id"] == status["peer"]["id"]
    assert world.a.agent.get(NotifyManager)._get_summary == world.a.agent.status.get_summary


@pytest.mark.slow
def test_message_parts_delivered_before_a_failure_are_not_resent(pair: Pair) -> None:
    def send_first(_target: Target, message: Message) -> FakeSender:
        arrived.append(message.news[0].key)
        return FakeSender(message, "429", "", (), (message.news[0].id,))

    arrived: list[str] = []
    pair.notifiers["A"]._send = send_first
    pair.alarms["A"] = ["disk", "wal", "clock"]
    pair.run(200)
    assert arrived == ["disk", "wal", "clock"]
    assert pair.notifiers["A"].alarms() == []


@pytest.mark.slow
def test_the_status_page_link_uses_the_virtual_ip_on_the_active_gateway(pair: Pair) -> None:
    notifier = pair.notifiers["A"]
    assert notifier._build_message((), "").link == f"http://{LAN_ADDRESS}/network/cluster/"
    notifier._config = replace(notifier._config, https="127.0.0.1:8443", peer_path="/ha/peer")
    assert notifier._build_message((), "").link == f"https://{LAN_ADDRESS}:8443/ha/"


def test_a_new_target_is_in_the_status_before_the_first_poll(pair: Pair) -> None:
    pair.notifiers["A"]._state_file.targets.clear()
    assert [row["name"] for row in pair.notifiers["A"].get_status()] == ["noc"]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "key"), [("A", "path_sync"), ("B", "disk"), ("B", "peer_web_app")])
def test_unchecked_alarm_gets_no_all_clear(pair: Pair, name: str, key: str) -> None:
    pair.alarms[name] = [key]
    assert pair.run(15) == [f"A: raised {key}"]
    pair.alarms[name], pair.unchecked[name] = [], [key]
    assert pair.run(45) == []
    pair.unchecked[name] = []
    assert pair.run(15) == [f"A: over {key}"]


@pytest.mark.slow
def test_alarm_of_the_pair_does_not_end_with_the_gateway_that_found_it(pair: Pair) -> None:
    pair.alarms["B"] = ["loss_sync"]
    assert pair.run(15) == ["A: raised loss_sync"]
    pair.dead.add("B")
    assert pair.run(120) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "successor"), [*((key, key) for key in ("dhcp_lease", "guests_dns", "service_dns")), ("not_ready", "peer")]
)
def test_alarm_that_gives_way_to_another_gets_no_all_clear(pair: Pair, key: str, successor: str) -> None:
    pair.is_ready = False
    pair.alarms["B"] = [key]
    assert pair.run(15) == [f"A: raised {key}"]
    pair.alarms = {"A": [successor], "B": []}
    assert pair.run(45) == [f"A: raised {successor}"]


@pytest.mark.slow
def test_test_message_counts_as_a_delivery_until_the_target_is_edited(world: World, pair: Pair) -> None:
    notifier = pair.notifiers["A"]
    notifier.send_test_message(SendTestMessage(name="noc"))
    assert notifier.get_status()[0]["delivered_s"] == 0
    current = world.a.service.settings()
    edited = replace(TARGET, address="https://y.example/").as_dict()
    world.a.service.propose({**current["settings"], "notify": [edited]}, current["revision"])
    notifier.poll()
    assert notifier.get_status()[0]["delivered_s"] is None
