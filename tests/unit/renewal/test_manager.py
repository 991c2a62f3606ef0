"""Certificates and renewals between two whole agents, over a link that can be cut."""

import time
from dataclasses import replace
from typing import Any

import pytest

from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.renewal.api import BeginRenewal
from flask_hsmx_cluster.renewal.certificate import DAY_S, Certificate
from flask_hsmx_cluster.renewal.manager import RenewalManager
from flask_hsmx_cluster.renewal.peer_api import ExchangeReports
from flask_hsmx_cluster.renewal.steps import Renewal
from flask_hsmx_cluster.renewal.store import RenewalStore
from tests.unit.gateways import ENDS_OF_B, FakeHeartbeat, Gateway, World


def certificate(number: int, days: float = 365) -> Certificate:
    end = int(time.time() + days * DAY_S)
    return Certificate(f"{number:064x}", ("wifi.example",), "CN=CA", min(end, int(time.time())) - 300 * DAY_S, end)


@pytest.fixture
def world(world: World) -> World:
    for number, gateway in enumerate((world.a, world.b), 1):
        serve_certificate(gateway, certificate(number))
        simulate_heartbeats(gateway.heartbeat)
    return world


def simulate_heartbeats(heartbeat: FakeHeartbeat) -> None:
    """Simulate heartbeats that tell a gateway its peer's role."""
    snapshot = heartbeat.snapshot

    def with_role() -> dict[str, Any]:
        current = snapshot()
        if current["peer"] is not None and heartbeat.other is not None:
            current["peer"]["role"] = heartbeat.other.role
        return current

    heartbeat.snapshot = with_role  # type: ignore[method-assign]


def serve_certificate(gateway: Gateway, served: Certificate | None, boot: str = "first") -> None:
    """Set the certificate, or None, that a gateway's HTTPS port serves, and set its boot id."""

    def fetch(_where: str) -> Certificate:
        if served is None:
            raise RequestRefused("nothing answers on 127.0.0.1:443")
        return served

    object.__setattr__(gateway.config, "https", "127.0.0.1:443")
    manager = gateway.agent.get(RenewalManager)
    manager._fetch = fetch
    manager._boot_id = boot
    manager._certificate = None


def get_running_renewal(gateway: Gateway) -> Any:
    return gateway.agent.get(RenewalManager).under_way()


def run_job(gateway: Gateway) -> str:
    return str(gateway.jobs()["certificates"][1]())


def list_alarms(gateway: Gateway) -> dict[str, tuple[str, str]]:
    return {alarm.key: (alarm.severity, alarm.text) for alarm in gateway.agent.get(RenewalManager).alarms()}


def test_certificate_renewal_completes_all_its_steps_on_both_gateways(world: World) -> None:
    a = world.a.service
    b = world.b.service
    status = b.renewal_begin("certificate")  # a renewal can also begin on the passive gateway
    assert status["first"] == "B"
    assert status["by"] == "B"
    assert get_running_renewal(world.a) == get_running_renewal(world.b) is not None
    assert [step["state"] for step in status["steps"]][:3] == ["now", "now", "next"]
    assert not status["may_fail_over"]
    serve_certificate(world.b, certificate(7), boot="second")
    assert run_job(world.b).startswith("sees 0000")
    assert a.renewal()["may_fail_over"], "the other gateway has told it by itself"
    assert a.failover()["to"] == "B"
    serve_certificate(world.a, certificate(8), boot="second")
    status = a.renewal_look()
    assert status["finished"]
    assert {gateway_status["certificate"]["fingerprint"] for gateway_status in status["gateways"]} == {
        f"{7:064x}",
        f"{8:064x}",
    }
    a.renewal_end()
    assert get_running_renewal(world.a) is get_running_renewal(world.b) is None
    for gateway in (world.a, world.b):
        assert {"renewal_begun", "renewal_ended"} <= set(gateway.event_kinds())


@pytest.mark.parametrize("served", [None, certificate(7, days=-1)])
def test_failover_to_a_gateway_without_a_valid_certificate_is_refused(world: World, served: Certificate | None) -> None:
    world.a.service.renewal_begin("certificate")
    serve_certificate(world.b, served, boot="second")
    for gateway in (world.a, world.b):
        with pytest.raises(RequestRefused, match="certificate") as refused:
            gateway.service.failover()
        assert "Nothing was changed" in refused.value.message
    with pytest.raises(RequestRefused):
        world.a.service.maintenance(on=True)
    assert world.a.heartbeat.role == "active"
    assert not world.a.heartbeat.requests
    world.a.service.renewal_end()
    assert world.a.service.failover()["to"] == "B", "without a renewal it is the operator's business"


def test_failover_is_refused_while_the_peers_certificate_is_unknown(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    world.cut = True
    with pytest.raises(RequestRefused, match="status is unknown"):
        world.a.service.failover()


def test_the_peers_certificate_is_read_again_before_the_failover(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    serve_certificate(world.b, certificate(7), boot="second")
    assert world.a.service.renewal_look()["may_fail_over"]
    serve_certificate(world.b, None, boot="second")  # B's web server has just stopped
    assert world.a.service.renewal()["may_fail_over"]
    with pytest.raises(RequestRefused, match="serves no certificate"):
        world.a.service.failover()


def test_a_renewal_survives_restarts_and_an_unreachable_peer(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    begun = get_running_renewal(world.a)
    world.cut = True
    world.restart("A")
    assert get_running_renewal(world.a) == begun
    serve_certificate(world.a, certificate(1))
    world.a.service.renewal_end()
    assert get_running_renewal(world.b) == begun, "it could not be told"
    world.cut = False
    run_job(world.b)
    assert get_running_renewal(world.b) is None
    world.a.heartbeat.role = "active"
    world.b.heartbeat.role = "passive"
    assert world.b.service.renewal_begin("firmware")["steps"][0]["name"] == "B"
    assert get_running_renewal(world.a).number == begun.number + 1


def test_a_renewal_does_not_begin_without_its_preconditions(world: World) -> None:
    object.__setattr__(world.b.config, "https", "")
    with pytest.raises(RequestRefused, match="not configured on B") as refused:
        world.a.service.renewal_begin("certificate")
    assert "HSMX_CLUSTER_HTTPS" in refused.value.remedy
    world.a.service.renewal_begin("extension")
    with pytest.raises(RequestRefused, match="already in progress"):
        world.b.service.renewal_begin("firmware")
    world.b.service.renewal_end()
    with pytest.raises(RequestRefused, match="No renewal is in progress"):
        world.a.service.renewal_end()
    world.cut = True
    with pytest.raises(PeerUnavailable):
        world.a.service.renewal_begin("firmware")
    assert get_running_renewal(world.a) is None


def test_a_start_that_is_overtaken_on_its_own_gateway_does_not_blame_the_peer(world: World) -> None:
    manager = world.a.agent.get(RenewalManager)

    def overtake() -> None:
        del manager._read_certificate
        manager.begin_renewal(BeginRenewal(kind="firmware"))

    manager._read_certificate = overtake
    with pytest.raises(RequestRefused, match="already in progress"):
        world.a.service.renewal_begin("firmware")
    assert world.a.event_kinds().count("renewal_begun") == 1


def test_a_start_that_loses_to_the_peers_reports_no_success(world: World) -> None:
    manager = world.a.agent.get(RenewalManager)
    save = manager._save_renewal

    def save_on_both(renewal: Renewal) -> None:
        del manager._save_renewal
        save(renewal)
        world.b.agent.get(RenewalManager)._save_renewal(replace(renewal, kind="extension", by="B"))

    manager._save_renewal = save_on_both
    with pytest.raises(RequestRefused, match="started on the other gateway"):
        world.a.service.renewal_begin("firmware")
    assert get_running_renewal(world.a).kind == get_running_renewal(world.b).kind == "extension"


def test_critical_database_replication_alarm_blocks_a_failover_during_an_upgrade(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    alarm = {"key": "peer_not_following", "severity": "critical", "text": "B lacks a column.", "remedy": "Migrate B."}
    monkeypatch.setattr(world.a.agent.get(RenewalManager), "_list_alarms", lambda: [alarm])
    world.a.service.renewal_begin("firmware")
    with pytest.raises(RequestRefused, match="B lacks a column") as refused:
        world.a.service.failover()
    assert "Migrate B." in refused.value.remedy
    alarm |= {"key": "peer_schema_column_more", "severity": "warning"}
    assert world.a.service.failover()["to"] == "B"


def test_gateways_replicating_different_sets_of_tables_do_not_block_an_upgrade(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other gateway gets the new replication scope only after the failover."""
    alarm = {"key": "scopes_differ", "severity": "critical", "text": "Only B shares loyalty.", "remedy": "Upgrade A."}
    monkeypatch.setattr(world.a.agent.get(RenewalManager), "_list_alarms", lambda: [alarm])
    world.a.service.renewal_begin("firmware")
    assert world.a.service.failover()["to"] == "B"


def test_upgrade_compatibility_check_uses_the_peers_current_protocol_version(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = world.a.service
    a.renewal_begin("firmware")
    serve_certificate(world.b, None, boot="second")  # a missing certificate does not affect an upgrade
    object.__setattr__(world.b.config, "firmware_version", "5.4")
    assert a.renewal_look()["may_fail_over"]
    # Applies to the next report that is built.
    monkeypatch.setattr("flask_hsmx_cluster.core.settings.model.MIN_PROTOCOL", 99)
    report = world.b.agent.get(RenewalManager).build_report()
    monkeypatch.undo()
    world.a.agent.get(RenewalManager)._store_peer_report(report, None)
    status = a.renewal()
    assert not status["may_fail_over"]
    assert status["checks"][0]["key"] == "renewal_protocol"
    assert a.failover()["to"] == "B", "it is asked anew, and speaks what both understand"


def test_a_renewal_is_discarded_when_the_gateway_leaves_the_cluster(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    world.cut = True
    world.b.service.leave(force=True)
    assert RenewalStore(world.b.store.file).load() is None
    assert get_running_renewal(world.b) is None


@pytest.mark.slow
@pytest.mark.parametrize("has_ended", [True, False])
def test_a_renewal_does_not_come_back_when_a_gateway_leaves_and_joins(world: World, has_ended: bool) -> None:
    world.a.service.renewal_begin("certificate")
    if has_ended:
        world.a.service.renewal_end()
    world.b.service.leave()
    world.b.service.join("10.9.0.1", world.a.service.pairing_code()["code"], ENDS_OF_B)
    run_job(world.b)
    assert [RenewalStore(gateway.store.file).load() for gateway in (world.a, world.b)] == [None, None]


@pytest.mark.slow
def test_an_expiring_certificate_is_an_alarm_on_both_gateways(world: World) -> None:
    serve_certificate(world.a, certificate(1, days=20.5))
    serve_certificate(world.b, certificate(2, days=2.5))
    run_job(world.a)
    run_job(world.b)
    assert list_alarms(world.a) == {
        "certificate": ("warning", "The certificate of A expires in 20 days."),
        "peer_certificate": ("critical", "The certificate of B expires in 2 days."),
    }
    assert {key: severity for key, (severity, _) in list_alarms(world.b).items()} == {
        "certificate": "critical",
        "peer_certificate": "warning",
    }
    serve_certificate(world.b, certificate(2, days=-3))
    run_job(world.b)
    assert list_alarms(world.a)["peer_certificate"][1] == "The certificate of B has expired. Browsers show a warning."
    assert any(alarm["key"] == "certificate" for alarm in world.a.service.status()["alarms"])


@pytest.mark.slow
def test_a_missing_certificate_is_an_alarm_after_a_delay(world: World) -> None:
    serve_certificate(world.a, None)
    run_job(world.a)
    assert world.a.service.status()["alarms"] == []
    assert world.a.agent.status.registry.is_delaying
    assert "nothing answers on 127.0.0.1:443" in list_alarms(world.a)["certificate_unseen"][1]
    serve_certificate(world.a, certificate(1))
    run_job(world.a)
    assert list_alarms(world.a) == {}


def test_certificate_polling_is_more_frequent_during_a_renewal_or_without_a_certificate(world: World) -> None:
    period: Any = world.a.jobs()["certificates"][0]
    run_job(world.a)
    assert period() == 3600
    serve_certificate(world.a, None)
    assert period() == 15
    world.a.service.renewal_begin("firmware")
    assert period() == 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [{}, {"facts": None, "guide": None}, {"facts": {}, "guide": None}, {"facts": [1], "guide": {}}],
)
def test_malformed_certificate_report_from_the_peer_is_refused(world: World, arguments: dict[str, Any]) -> None:
    with pytest.raises(RequestRefused, match="argument facts"):
        world.b.agent.rpc.send(ExchangeReports(**arguments))
    assert get_running_renewal(world.a) is None


def test_the_report_of_a_gateway_outside_the_cluster_is_refused(world: World) -> None:
    stranger = replace(world.b.agent.get(RenewalManager).build_report(), node_id="c" * 32)
    with pytest.raises(RequestRefused, match="not in this cluster"):
        world.b.agent.rpc.send(ExchangeReports(facts=stranger, guide=None))


def send_renewal_from_b(world: World, renewal: Renewal) -> None:
    world.b.agent.rpc.send(ExchangeReports(facts=world.b.agent.get(RenewalManager).build_report(), guide=renewal))


def test_renewal_record_that_names_gateways_outside_the_cluster_is_ignored(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    begun = get_running_renewal(world.a)
    first, second = begun.before
    send_renewal_from_b(world, replace(begun, number=99, before=(replace(first, node_id="c" * 32), second)))
    assert get_running_renewal(world.a).number == 1


def test_peers_renewal_with_an_implausibly_high_sequence_number_is_ignored(world: World) -> None:
    world.a.service.renewal_begin("certificate")
    send_renewal_from_b(
        world, replace(get_running_renewal(world.a), number=2**31 - 1, ended_at="2030-01-01T00:00:00+00:00")
    )
    assert get_running_renewal(world.a).number == 1
    world.a.service.renewal_end()
    world.b.service.renewal_begin("certificate")
    assert get_running_renewal(world.a).number == get_running_renewal(world.b).number == 2
