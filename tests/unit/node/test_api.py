"""The verbs of a formed pair: settings in two phases, absence, conflicts, handing over."""

import base64
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.health.status import SECTIONS
from flask_hsmx_cluster.core.linux import clock
from flask_hsmx_cluster.core.linux.clock import Moment
from flask_hsmx_cluster.core.node.api import Ping
from flask_hsmx_cluster.core.node.failover import maintenance_left_s
from flask_hsmx_cluster.core.rpc.envelope import MessageRefusalReason
from flask_hsmx_cluster.core.store.sqlite import StoreError
from flask_hsmx_cluster.core.store.store import NodeStore
from flask_hsmx_cluster.errors import ChecksFailed, ClusterError, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.interfaces.other_managers.detection import OtherNetworkManager
from flask_hsmx_cluster.membership import preflight
from flask_hsmx_cluster.settings.sync import SettingsSync
from tests.unit.gateways import (
    CrashAtMessage,
    FakeHeartbeat,
    World,
    deliver,
    full_disk,
    get_applied_hold_s,
    make_single_node_settings,
    port,
)

# -- settings -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("author", ["A", "B"])
def test_saved_settings_apply_on_both_gateways(world: World, author: str) -> None:
    assert world.edited(author, boot_hold_s=7) == {"revision": 3, "delivered": True, "unprobed": 0}
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (7, 7)
    for gateway in (world.a, world.b):
        settings = gateway.service.settings()
        assert (settings["revision"], settings["author"], settings["pending"]) == (3, author, False)
        assert gateway.store.revision_state().prepared is None


def test_the_peer_is_warned_before_settings_are_applied(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer still probes the former addresses, and must not take their silence for a failure."""
    peer_heartbeat = world.b.heartbeat
    observed: list[int] = []
    apply = world.a.heartbeat.apply
    monkeypatch.setattr(
        world.a.heartbeat, "apply", lambda membership: (observed.append(peer_heartbeat.expected), apply(membership))
    )
    world.edited("A", boot_hold_s=7)
    assert observed
    assert observed[0] == 1


def test_settings_based_on_an_old_revision_are_refused(world: World) -> None:
    settings = world.a.service.settings()["settings"]
    world.edited("B", boot_hold_s=7)
    with pytest.raises(RequestRefused, match="changed meanwhile: revision 3"):
        world.a.service.propose(settings, 2)


def test_unchanged_settings_create_no_revision(world: World) -> None:
    assert world.edited("A") == {"revision": 2, "delivered": True, "unprobed": 0}


def test_invalid_settings_are_refused_with_the_field_name(world: World) -> None:
    with pytest.raises(ChecksFailed) as failed:
        world.edited("A", lease_s=1)
    assert {finding.field for finding in failed.value.findings} == {"advanced.lease_s"}
    assert world.a.store.revision_state().applied.number == 2


def test_editing_settings_cannot_add_or_remove_members(world: World) -> None:
    settings = world.a.service.settings()["settings"]
    del settings["nodes"][1]
    with pytest.raises(ChecksFailed, match="cannot be added or removed"):
        world.a.service.propose(settings, 2)


def test_a_virtual_ip_that_is_in_use_is_refused(world: World) -> None:
    settings = world.a.service.settings()["settings"]
    settings["virtual_ips"][0]["address"] = "10.0.0.101/24"
    world.a.heartbeat.stranger = "02:66:66:66:66:66"
    with pytest.raises(ChecksFailed) as failed:
        world.a.service.propose(settings, 2)
    assert failed.value.findings[0].key == "virtual_ip_in_use"
    world.a.heartbeat.stranger = ""
    assert world.a.service.propose(settings, 2)["delivered"]


def test_settings_that_are_invalid_on_the_peer_are_applied_on_neither_gateway(world: World) -> None:
    world.b.heartbeat.own_ports = [port for port in world.b.heartbeat.own_ports if port["name"] != "backup0"]
    with pytest.raises(ChecksFailed, match="no interface backup0"):
        world.edited("A", boot_hold_s=7)
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (3, 3)


@pytest.mark.parametrize("name", ["A", "B"])
def test_settings_rejected_by_the_kernel_are_rolled_back(world: World, name: str) -> None:
    gateway = world.gateways[name]
    gateway.heartbeat.refuse = "No buffer space"
    real = gateway.heartbeat.apply

    def refuse_new_only(membership: Any) -> None:
        gateway.heartbeat.refuse = "No buffer space" if membership.revision == 3 else ""
        real(membership)

    gateway.heartbeat.apply = refuse_new_only  # type: ignore[method-assign]
    with pytest.raises(ClusterError, match="No buffer space"):
        world.gateways[name].service.propose(
            {**world.a.service.settings()["settings"], "advanced": {"boot_hold_s": 7}}, 2
        )
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (3, 3)
    assert world.a.store.revision_state().prepared is None
    assert world.b.store.revision_state().prepared is None


def test_offline_gateway_receives_changed_settings_later(world: World) -> None:
    world.cut = True
    assert world.edited("A", boot_hold_s=7) == {"revision": 3, "delivered": False, "unprobed": 0}
    assert world.edited("A", boot_hold_s=8) == {"revision": 4, "delivered": False, "unprobed": 0}
    assert world.a.service.settings()["pending"]
    assert world.a.service.status()["cluster"]["pending"]
    assert "absent" in str(deliver(world.a))
    world.cut = False
    assert deliver(world.a) == "same"
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (8, 8)
    assert not world.a.service.settings()["pending"]
    assert not world.b.service.settings()["pending"]
    assert deliver(world.a) == "nothing to deliver"


def test_a_returning_gateway_fetches_new_settings_automatically(world: World) -> None:
    world.cut = True
    world.edited("A", boot_hold_s=7)
    world.cut = False
    world.restart("B")
    world.b.heartbeat.peer_revision = lambda: 3
    assert deliver(world.b) == "adopted"
    assert get_applied_hold_s(world.b) == 7


def test_settings_invalid_on_a_returning_gateway_raise_an_alarm_on_both(world: World) -> None:
    world.cut = True
    world.a.heartbeat.own_ports[0]["addresses"].append("10.20.0.1/24")
    reply = world.a.service.settings()
    world.a.service.propose({**reply["settings"], "virtual_ips": [{"address": "10.20.0.100/24", "port": "lan0"}]}, 2)
    world.cut = False
    world.b.heartbeat.peer_revision = lambda: 3
    for gateway in (world.a, world.b):
        assert "10.20.0.100 is not in a subnet that B has" in str(deliver(gateway))
        status = gateway.service.status()
        alarm = next(alarm for alarm in status["alarms"] if alarm["key"] == "settings_unfit")
        assert "10.20.0.100" in alarm["text"]
        assert alarm["remedy"]
        assert not status["readiness"]["ready"]
        assert not gateway.agent.status.get_summary()["readiness"]["ready"]
    for ask in (world.a.service.failover, world.b.service.failover, lambda: world.a.service.maintenance(True)):
        with pytest.raises(RequestRefused, match="has other settings"):
            ask()
    world.b.heartbeat.own_ports[0]["addresses"].append("10.20.0.2/24")
    assert deliver(world.a) == "same"
    assert deliver(world.b) == "same"
    for gateway in (world.a, world.b):
        assert not gateway.service.status()["alarms"]
    assert world.a.service.failover()


@pytest.mark.slow
@pytest.mark.parametrize("asker", ["A", "B"])
@pytest.mark.parametrize("keep", ["mine", "theirs"])
def test_edits_on_both_gateways_during_a_partition_become_a_conflict(world: World, asker: str, keep: str) -> None:
    world.cut = True
    world.edited("A", boot_hold_s=7)
    world.edited("B", boot_hold_s=9)
    world.cut = False
    deliver(world.gateways[asker])
    deliver(world.b if asker == "A" else world.a)
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (7, 7)  # A is the active one
    for gateway in (world.a, world.b):
        settings = gateway.service.settings()
        assert settings["author"] == "A"
        assert settings["conflict"]["author"] == "B"
        assert settings["conflict"]["settings"]["advanced"]["boot_hold_s"] == 9
        assert settings["conflict"]["mine"] == (gateway is world.b)
        assert [alarm["key"] for alarm in gateway.service.status()["alarms"]] == ["settings_conflict"]
        assert gateway.event_kinds().count("settings_conflict") == 1
        with pytest.raises(RequestRefused, match="Both gateways") as refused:
            gateway.service.propose(settings["settings"], settings["revision"])
        assert "`flask cluster settings --keep mine`" in refused.value.remedy
    assert world.b.service.resolve_conflict(keep) == {"revision": 4}
    wanted = 9 if keep == "mine" else 7
    assert (get_applied_hold_s(world.a), get_applied_hold_s(world.b)) == (wanted, wanted)
    assert not world.a.service.settings()["conflict"]
    assert not world.b.service.settings()["conflict"]
    with pytest.raises(ClusterError, match="nothing to choose"):
        world.b.service.resolve_conflict("mine")


@pytest.mark.slow
@pytest.mark.parametrize("delivered", [True, False])
@pytest.mark.parametrize("at", range(1, 5))
@pytest.mark.parametrize("author", ["A", "B"])
def test_gateways_agree_on_settings_after_a_crash_at_any_step_of_a_change(
    world: World, author: str, at: int, delivered: bool
) -> None:
    world.tap = CrashAtMessage(at, delivered)
    with pytest.raises(CrashAtMessage.Died):
        for _ in range(2):
            world.edited(author, boot_hold_s=7)
            world.edited(author, boot_hold_s=6)
    world.tap = lambda _to, _path, deliver: deliver()
    world.restart(author)
    for gateway in (world.a, world.b, world.a, world.b):
        gateway.heartbeat.peer_revision = lambda: 0
        deliver(gateway)
    assert get_applied_hold_s(world.a) == get_applied_hold_s(world.b)
    for gateway in (world.a, world.b):
        assert gateway.store.revision_state().conflict is None
        assert not gateway.service.settings()["pending"]
    other = world.gateways["B" if author == "A" else "A"]
    # The revision that the crashed gateway prepared has expired.
    other.agent.get(SettingsSync)._prepared_at = float("-inf")
    assert world.edited("A", boot_hold_s=11)["delivered"]
    assert get_applied_hold_s(world.b) == 11


def test_gateway_with_a_full_disk_starts_after_an_interrupted_settings_change(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def power_off(_to: str, _path: str, deliver: Callable[[], bytes]) -> bytes:
        answer = deliver()
        if world.b.store.revision_state().prepared is not None:
            raise PeerUnavailable("The other gateway is off.")
        return answer

    def full(*_arguments: Any) -> None:
        raise StoreError("The node store cannot be used: database or disk is full.")

    world.tap = power_off
    assert not world.edited("A", boot_hold_s=7)["delivered"]
    world.tap = lambda _to, _path, deliver: deliver()
    with monkeypatch.context() as disk:
        disk.setattr(NodeStore, "save_revision_state", full)
        assert world.restart("B").heartbeat.role == "passive"
    deliver(world.a)
    assert get_applied_hold_s(world.b) == 7
    assert world.b.store.revision_state().prepared is None


# -- the rest -----------------------------------------------------------------------------------------------------


def test_a_failover_can_be_requested_on_either_gateway(world: World) -> None:
    assert world.b.service.failover()["took_ms"] == 1.0  # relayed to the active
    assert (world.a.heartbeat.role, world.b.heartbeat.role) == ("passive", "active")
    world.b.service.failover()
    assert (world.a.heartbeat.role, world.b.heartbeat.role) == ("active", "passive")
    world.b.heartbeat.role = "standalone"
    with pytest.raises(RequestRefused, match="not ready"):
        world.a.service.failover()


def test_peer_requests_work_when_the_peers_new_version_cannot_be_stored(world: World) -> None:
    upgraded = world.a.agent.cluster
    upgraded._config = replace(upgraded._config, firmware_version="5.4")
    with full_disk(world.b.store):
        assert world.a.service.peer_ports()["node_name"] == "B"
        assert world.b.service.failover()["took_ms"] == 1.0
        assert world.b.service.status()["peer"]["firmware"] == "5.4"
    world.b.service.peer_ports()  # any request, now that the disk has room
    assert world.restart("B").service.status()["peer"]["firmware"] == "5.4"


def test_settings_are_applied_when_a_missing_port_appears(world: World) -> None:
    """At boot a port may come up later than the agent: the gateway must not stay out of its cluster for that."""
    heartbeat = world.b.heartbeat
    job = world.b.jobs()["put settings in force"][1]
    assert job() == "in force"
    heartbeat.membership = None
    heartbeat.refuse = "There is no port lan0 on this gateway."
    world.b.agent.membership.resume()
    assert "no port lan0" in (job() or "")
    assert heartbeat.membership is None
    heartbeat.refuse = ""
    assert job() == "in force"
    assert heartbeat.membership == world.b.agent.cluster.membership()
    applied = len(heartbeat.applied)
    assert job() == "in force" and len(heartbeat.applied) == applied, "once"


def test_settings_that_cannot_be_applied_raise_an_alarm_with_the_reason(world: World) -> None:
    service = world.b.service
    heartbeat = world.b.heartbeat

    def alarms() -> list[str]:
        return [alarm["key"] for alarm in service.status()["alarms"]]

    assert "settings_not_in_force" not in alarms()
    heartbeat.membership = None
    heartbeat.role = "standalone"
    heartbeat.refuse = "There is no port lan0 on this gateway."
    world.b.agent.membership.resume()
    status = service.status()
    assert status["node"]["role"] == "standalone"
    assert status["node"]["phase"] == "out_of_force"
    assert "not in force: There is no port lan0" in status["node"]["why"]
    assert status["cluster"]["revision"] == 2
    assert not status["readiness"]["ready"]
    assert "not in force" in status["readiness"]["reasons"][0]
    (alarm,) = status["alarms"]
    assert alarm["severity"] == "critical"
    assert "no port lan0" in alarm["text"]
    assert "Mend it." in alarm["remedy"]
    heartbeat.refuse = "No buffer space"
    job = world.b.jobs()["put settings in force"][1]
    job()
    assert "No buffer space" in service.status()["node"]["why"], "the present reason, not the first one"
    heartbeat.refuse = ""
    job()
    assert alarms() == []
    assert service.status()["node"]["role"] == "passive"


def test_leaving_clears_the_alarm_about_unapplied_settings(world: World) -> None:
    service = world.b.service
    heartbeat = world.b.heartbeat
    heartbeat.membership = None
    heartbeat.role = "standalone"
    heartbeat.refuse = "There is no port lan0 on this gateway."
    world.b.agent.membership.resume()
    service.leave(force=True)
    status = service.status()
    assert status["alarms"] == []
    assert status["cluster"] is None
    assert status["node"].get("phase") != "out_of_force"


def test_maintenance_survives_a_restart_and_expires(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clock, "boot_time_s", lambda: 100.0)
    assert world.b.service.maintenance(True, 600) == {"on": True, "left_s": 600}
    world.restart("B")
    assert world.b.heartbeat.maintenance_left_s == 600
    world.b.store.set_maintenance_until(Moment.after(-5))
    world.restart("B")
    assert world.b.heartbeat.maintenance_left_s == 0
    world.b.jobs()["housekeeping"][1]()
    assert world.b.store.maintenance_until() is None
    world.b.service.maintenance(True, 600)
    assert world.b.service.maintenance(False, 600)["on"] is False
    assert world.b.store.maintenance_until() is None


@pytest.mark.slow
@pytest.mark.parametrize(("step_s", "left_s"), [(-50 * 365 * 86400, 600), (-100, 600), (100, 500), (700, 0)])
def test_maintenance_never_gets_longer_by_the_clock_after_a_boot(
    world: World, monkeypatch: pytest.MonkeyPatch, step_s: int, left_s: int
) -> None:
    world.b.service.maintenance(True, 600)
    now = datetime.now(UTC) + timedelta(seconds=step_s)
    monkeypatch.setattr(clock, "datetime", SimpleNamespace(now=lambda _: now, fromisoformat=datetime.fromisoformat))
    monkeypatch.setattr(clock, "machine_boot_id", lambda: "another boot")
    world.restart("B")
    assert left_s - 30 < world.b.heartbeat.maintenance_left_s <= left_s
    later = clock.boot_time_s() + 601
    monkeypatch.setattr(clock, "boot_time_s", lambda: later)
    assert maintenance_left_s(world.b.store) <= 0, "the boot clock ends it, although the wall clock stands still"


def test_maintenance_still_expires_if_the_clock_goes_back_at_reboot(world: World) -> None:
    world.b.store.set_maintenance_until(replace(Moment.after(4000 * 86400), boot_id="another"))
    world.restart("B")
    assert world.b.heartbeat.maintenance_left_s <= 24 * 3600


def test_status_has_the_documented_keys(world: World) -> None:
    status = world.a.service.status()
    assert set(status) == {
        "node",
        "peer",
        "cluster",
        "paths",
        "virtual_ips",
        "router_advertisements",
        "preference",
        "alarms",
        "readiness",
        "jobs",
        "counters",
        "pairing",
        "active",
        "guest_path",
        "verdict",
        "next_step",
        *SECTIONS,
    }
    assert {"id", "name", "role", "firmware", "version", "protocol"} <= set(status["node"])
    assert status["peer"]["firmware"] == "5.3"
    assert status["cluster"]["revision"] == 2


def test_the_ports_of_both_gateways_are_listed(world: World) -> None:
    assert world.a.service.ports() == {"ports": world.a.heartbeat.own_ports}
    assert world.a.service.peer_ports() == {"ports": world.b.heartbeat.own_ports, "node_name": "B"}
    world.cut = True
    with pytest.raises(PeerUnavailable):
        world.a.service.peer_ports()


def test_peer_requests_prefer_live_links_and_use_own_addresses(world: World) -> None:
    world.a.heartbeat.path_states = {"sync": "down", "backup": "up"}
    world.posted.clear()
    world.a.service.peer_ports()
    routes = world.posted[0][0]
    assert [(route.local, route.remote) for route in routes] == [("10.8.0.1", "10.8.0.2"), ("10.9.0.1", "10.9.0.2")]


def test_preflight_runs_on_member_and_standalone_gateways(world: World) -> None:
    for gateway in (world.a, world.b):
        gateway.heartbeat.path_states = {"sync": "up", "backup": "up"}
    report = world.a.service.preflight()
    assert report["findings"] == []
    assert all(check["ok"] for check in report["checked"])
    assert {"settings", "carrier", "virtual_ip", "disk"} <= {check["key"] for check in report["checked"]}
    world.b.service.leave()
    assert [check["key"] for check in world.b.service.preflight()["checked"]] == ["disk", "files"]
    world.b.heartbeat.own_ports[0]["carrier"] = False
    entered = make_single_node_settings(
        virtual_ips=[{"address": "10.0.0.150/24", "port": "lan0"}],
        links=[{"kind": "sync", "ends": {"": {"port": "sync0", "address": "10.9.0.2/24"}}}],
    )
    report = world.b.service.preflight(entered)
    assert [finding["key"] for finding in report["findings"]] == ["no_carrier"]
    assert {check["key"]: check["ok"] for check in report["checked"]}["carrier"] is False


@pytest.mark.slow
def test_event_list_is_limited_to_the_reply_size(world: World) -> None:
    for _ in range(40):
        world.a.store.record("x", "info", "t" * 500, ["e" * 500] * 20)
    first = world.a.service.events(1000)["events"]
    assert 10 < len(first) < 40
    rest = world.a.service.events(1000, before=first[-1]["id"])["events"]
    assert rest[0]["id"] == first[-1]["id"] - 1


def test_request_refused_after_its_caller_was_answered_is_recorded_as_an_event(world: World) -> None:
    world.a.service.record_refusal("The data is behind.", "Try again.")
    [event] = world.a.service.events(1)["events"]
    assert (event["kind"], event["evidence"]) == ("request_refused", ["Try again."])
    assert event["text"].endswith("refused: The data is behind.")


def test_malformed_peer_messages_are_counted(world: World) -> None:
    for message in (b"junk", b"HSMs" + bytes(200)):
        with pytest.raises(RequestRefused, match="not accepted"):
            world.a.service.peer(base64.b64encode(message).decode(), "127.0.0.1")
    assert world.a.agent.rpc.refused[MessageRefusalReason.MALFORMED] == 1
    assert world.a.service.status()["counters"]["peer_refused_malformed"] == 1


@pytest.mark.parametrize(
    "answer",
    [
        b'{"ok": true, "result": []}',
        b'{"ok": true, "result": null}',
        b'{"ok": true, "result": {"text": "half of a \\ud83d"}}',
        b'{"ok": false, "error": {"code": "refused", "message": "half of a \\ud83d"}}',
        b'{"ok": true, "result": ' + b"[" * 100_000,
    ],
)
def test_a_peer_reply_that_cannot_be_displayed_is_refused(
    world: World, monkeypatch: pytest.MonkeyPatch, answer: bytes
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.node.peer.open_answer", lambda _sealed, _request: answer)
    with pytest.raises(PeerUnavailable, match="cannot be read"):
        world.a.agent.rpc.send(Ping())


STRANGE = ["192.0.2.9", "10.9.0.1", "", "nonsense", "10.9.0.2, 192.0.2.9", "::ffff:192.0.2.9"]


@pytest.mark.parametrize("address", STRANGE)
def test_peer_requests_are_accepted_from_link_addresses_only(world: World, address: str) -> None:
    assert not world.a.agent.cluster.is_peer_address(address)
    world.tap = lambda to, path, deliver: world.answer_from(address) if path.endswith("/peer") else deliver()
    with pytest.raises(ClusterError, match="address that is not"):
        world.b.service.failover()
    assert world.a.heartbeat.role == "active"


@pytest.mark.parametrize("address", ["10.9.0.2", "::ffff:10.9.0.2", "127.0.0.1", "::1"])
def test_peer_requests_are_accepted_through_a_local_proxy(world: World, address: str) -> None:
    assert world.a.agent.cluster.is_peer_address(address)


def test_replayed_peer_messages_are_refused(world: World) -> None:
    world.posted.clear()
    world.b.service.failover()
    relayed = world.posted[-1][2]
    world.b.service.failover()
    with pytest.raises(RequestRefused, match="not accepted"):
        world.a.service.peer(base64.b64encode(relayed).decode(), "127.0.0.1")
    assert world.a.heartbeat.role == "active"


def test_cloned_gateway_is_excluded_with_an_alarm(world: World) -> None:
    node_id = world.b.store.node_id
    world.b.store.close()
    heartbeat = FakeHeartbeat(2)
    heartbeat.own_ports = [{**port, "mac": port["mac"].replace("02:00", "02:99")} for port in heartbeat.own_ports]
    clone = world.start("B", heartbeat)
    assert heartbeat.membership is None
    assert not clone.service.settings()["formed"]
    assert [alarm["key"] for alarm in clone.service.status()["alarms"]] == ["foreign_machine"]
    assert "foreign_machine" in clone.event_kinds()
    with pytest.raises(RequestRefused):
        clone.service.peer_ports()
    with pytest.raises(PeerUnavailable):
        world.a.service.peer_ports()  # the clone answers no request with its copied keys
    shown_id = clone.service.settings()["node_id"]  # the id that the page and the command line show
    clone.service.create(
        make_single_node_settings(
            nodes=[{"node_id": shown_id, "name": "B"}],
            virtual_ips=[{"address": "10.0.0.150/24", "port": "lan0"}],
            links=[{"kind": "sync", "ends": {shown_id: {"port": "sync0", "address": "10.9.0.2/24"}}}],
            advanced={"preferred": shown_id},
        )
    )
    assert clone.store.node_id != node_id
    assert heartbeat.membership is not None
    settings = clone.service.settings()["settings"]
    assert node_id not in str(settings)
    assert settings["advanced"]["preferred"] == clone.store.node_id


def test_gateway_with_late_network_cards_resumes_its_membership(world: World) -> None:
    world.b.service.maintenance(True, 600)
    world.b.store.close()
    heartbeat = FakeHeartbeat(2)
    cards = heartbeat.own_ports
    heartbeat.own_ports = [port("new0", "02:99:00:00:00:01")]
    late = world.start("B", heartbeat)
    job = late.jobs()["put settings in force"][1]
    assert "not the machine" in (job() or "")
    assert heartbeat.membership is None
    assert late.event_kinds().count("foreign_machine") == 1
    heartbeat.own_ports = [*heartbeat.own_ports, cards[1]]
    assert job() == "in force"
    assert get_applied_hold_s(late) == 3
    assert heartbeat.maintenance_left_s > 0
    assert late.service.status()["alarms"] == []
    assert world.a.service.peer_ports()["node_name"] == "B"


def test_virtual_devices_do_not_identify_the_machine(world: World) -> None:
    """Virtual devices get new MACs at each boot, and may appear before any network card."""
    world.b.store.close()
    heartbeat = FakeHeartbeat(2)
    heartbeat.own_ports = [{**port("ifb0", "c6:00:00:00:00:01"), "kind": "ifb"}]
    assert world.start("B", heartbeat).heartbeat.membership is not None


def test_cloned_gateway_with_late_network_cards_is_excluded(world: World) -> None:
    world.b.store.close()
    heartbeat = FakeHeartbeat(2, refuse="There is no port lan0 on this gateway.")
    strange = [port("lan0", "02:99:00:00:00:01")]
    heartbeat.own_ports = []
    clone = world.start("B", heartbeat)
    heartbeat.own_ports = strange
    heartbeat.refuse = ""
    assert "not the machine" in (clone.jobs()["put settings in force"][1]() or "")
    assert heartbeat.membership is None
    assert not clone.service.settings()["formed"]


def test_settings_that_fail_to_apply_at_start_are_reported(world: World) -> None:
    world.b.heartbeat.membership = None
    world.b.heartbeat.refuse = "No such device"
    world.b.store.close()
    world.start("B", world.b.heartbeat)
    assert "apply_failed" in world.b.event_kinds()


def test_competing_network_manager_is_reported_by_preflight_alarms_and_job_status(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    other_managers = [OtherNetworkManager("systemd-networkd", ("lan0",), ("lan0",))]
    monkeypatch.setattr(
        "flask_hsmx_cluster.interfaces.manager.find_managers_for_settings", lambda _settings: other_managers
    )
    monkeypatch.setattr(preflight, "find_managers_for_settings", lambda _settings: other_managers)
    report = world.a.service.preflight()
    assert {"key": "managers", "text": "No other program configures the shared interfaces", "ok": True} in report[
        "checked"
    ]
    assert "port_managed" in {finding["key"] for finding in report["findings"]}
    _period, look = world.a.jobs()["network managers"]
    assert "systemd-networkd manages lan0" in str(look())
    (alarm,) = [alarm for alarm in world.a.service.status()["alarms"] if alarm["key"] == "port_managed"]
    assert alarm["severity"] == "warning"
    assert "KeepConfiguration=yes" in alarm["remedy"]
    other_managers.clear()
    look()
    assert "port_managed" not in {alarm["key"] for alarm in world.a.service.status()["alarms"]}
