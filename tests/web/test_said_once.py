"""No card of the status page contradicts or repeats its headline, and an obstacle with another cause stays in sight."""

import re
from collections.abc import Iterator
from html import unescape
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.history.text import describe_event
from flask_hsmx_cluster.replication import text as data_text
from flask_hsmx_cluster.testing import SimulatedPair

from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import alarm, files, make_file_tree_status, make_follower_status, make_unready_status, proof


def read_at_first_sight(page: str) -> str:
    unfolded = re.sub(r"<(details|dialog|svg|head)\b.*?</\1>", " ", page.partition("<div hidden>")[0], flags=re.S)
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", unfolded)).split())


@pytest.fixture
def shop() -> Iterator[Flask]:
    app = Flask(__name__)
    app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI="sqlite://", HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
    db = SQLAlchemy(app)
    vouchers = db.Table("voucher", db.Column("id", db.Integer, primary_key=True), info={"cluster": "shared"})
    HSMXCluster(app, db, permission=lambda _action: True)

    @app.post("/buy")
    def buy() -> str:
        db.session.execute(vouchers.insert())
        db.session.commit()
        return "Sold."

    with app.app_context():
        db.create_all()
        engine = db.engine
    yield app
    engine.dispose()


@pytest.mark.slow
def test_a_loose_sync_cable_and_a_wait_are_each_told_once(shop: Flask) -> None:
    client = shop.test_client()
    with SimulatedPair(shop, wait_when_behind=True) as pair:
        assert data_text.describe(pair.b.status()).kind == "ok"
        pair.cut("sync")
        pair.wait(10)
        assert all(stream["worker_pid"] for stream in pair.b.status()["data"]["streams"])
        for gateway in pair.gateways:
            with gateway.serve():
                shown = read_at_first_sight(client.get(PREFIX + "/").text)
            verdict = gateway.status()["verdict"]
            assert (shown.count(verdict["cause"]), shown.count(verdict["remedy"])) == (1, 1)
            assert not re.findall("gateway replicates|PostgreSQL log|not confirmed|has not stored", shown)

        with pair.a.serve():
            assert client.post("/buy").status_code == 200
        pair.a.stop_agent()
        pair.a.power_off()
        pair.wait(20)
        with pair.b.serve():
            page = client.get(PREFIX + "/").text
            history = client.get(PREFIX + "/history").text
            printed = shop.test_cli_runner().invoke(args=["cluster", "status"]).output
    assert " ".join(printed.split()).count("choose Take over anyway") == 1
    assert read_at_first_sight(page).count("choose Take over anyway") == 1
    assert "unreachable on every link" not in read_at_first_sight(page)
    assert "has not stored" not in page
    assert "Guests were affected" in history
    assert "Nobody can log in or buy yet" in history
    assert not re.findall("(?:are|were) offline", history)


def test_the_history_says_that_guests_were_offline_if_all_were() -> None:
    assert describe_event({"kind": "guests_offline", "text": "Guests are offline: No power."}) == "Guests were offline"


def test_a_worker_that_still_connects_does_not_replicate(passive: RealAgent) -> None:
    data = make_follower_status()
    data["streams"][0]["reported_lsn"] = "0/0"
    assert data_text.describe(passive.status() | {"data": data}).kind == "warn"


@pytest.mark.parametrize("state", ["synchronised", "failed"])
def test_without_a_cable_the_cards_claim_nothing_and_blame_nothing_else(
    client: Any, passive: RealAgent, state: str
) -> None:
    passive.amend(
        "status",
        paths=lambda status: [path | {"state": "down"} for path in status["paths"]],
        files=files(make_file_tree_status(state, remedy="Check sshd."), role="passive"),
        data=make_follower_status(),
    )
    page = client.get(PREFIX + "/").text
    assert "Files are not replicated: The sync link is down." in page
    assert not re.findall("sshd|identical|gateway replicates", page)


def test_only_what_follows_from_an_alarm_is_folded(client: Any, paired: RealAgent) -> None:
    paired.amend(
        "status",
        alarms=[
            alarm("peer_not_following", "critical", "It has stopped.", "Migrate it."),
            alarm("certificate", "warning", "It expires.", "Renew it."),
        ],
        readiness=make_unready_status(
            proof("confirmed_writes", "Writes", "failed", "Nothing is confirmed."),
            proof("hooks", "Hooks", "failed", "A hook is missing.", "gateway-b"),
        ),
    )
    shown = read_at_first_sight(client.get(PREFIX + "/").text)
    for text in ("It has stopped.", "Migrate it.", "It expires.", "Renew it.", "A hook is missing."):
        assert shown.count(text) == 1
    assert "Nothing is confirmed." not in shown


@pytest.mark.slow
@pytest.mark.parametrize("key", ["disk", "sysctl_lan0", "files", "service_DNS"])
def test_the_headlines_remedy_is_given_once(client: Any, paired: RealAgent, key: str) -> None:
    paired.amend("status", alarms=[alarm(key, "warning", "It is broken.", "Mend it.")])
    assert read_at_first_sight(client.get(PREFIX + "/").text).count("Mend it.") == 1


def test_no_card_promises_a_failover_to_a_spare_whose_app_cannot_start(client: Any, paired: RealAgent) -> None:
    paired.amend("status", alarms=[alarm("peer_app_writes_at_start", "warning", "It cannot start.", "")])
    page = client.get(PREFIX + "/").text
    assert "without a spare gateway" in page
    assert "the app might not run" in page
    assert "These proofs do not cover" in page


def test_the_services_are_not_green_while_one_fails_on_the_other_gateway(client: Any, paired: RealAgent) -> None:
    services = {"problem": "", "checks": [{"name": "PMS", "state": "good", "checked_s": 1.0}]}
    paired.amend("status", services=services, alarms=[alarm("peer_check_PMS", "warning", "It fails.", "")])
    assert "The services work on this gateway, but" in client.get(PREFIX + "/").text


@pytest.mark.parametrize(("port", "is_shown"), [("lan1", True), ("wan0", False)])
def test_only_a_dead_uplink_explains_a_failed_test_of_the_uplink(
    client: Any, paired: RealAgent, port: str, is_shown: bool
) -> None:
    failed = proof("uplink", "Uplink", "failed", "No route.", "gateway-b")
    paired.amend(
        "status",
        alarms=[alarm(f"peer_carrier_{port}", "critical", "No carrier.", "")],
        guest_path={"uplinks": ["wan0"]},
        readiness=make_unready_status(failed) | {"reasons": ["gateway-b: No route."]},
    )
    assert ("No route." in read_at_first_sight(client.get(PREFIX + "/").text)) is is_shown


def test_a_part_that_cannot_be_tested_does_not_look_like_a_fault(client: Any, paired: RealAgent) -> None:
    proofs = [proof("peer", "Heartbeats", "proven", "Heard."), proof("uplink", "Uplink", "untested", "No address.")]
    paired.amend("status", readiness={"proofs": proofs})
    assert "Every part that can be tested was recently seen working." in client.get(PREFIX + "/").text


def test_the_settings_advise_no_address_for_a_port_with_a_shared_one(client: Any, paired: RealAgent) -> None:
    assert client.get(PREFIX + "/?tab=settings").text.count("No address yet: spare0.") == 1
    paired.amend("status", virtual_ips=lambda status: [vip | {"port": "spare0"} for vip in status["virtual_ips"]])
    assert "No address yet" not in client.get(PREFIX + "/?tab=settings").text


@pytest.mark.slow
def test_a_loose_cable_is_one_alarm_through_a_reboot(shop: Flask) -> None:
    with SimulatedPair(shop) as pair:
        for step in (lambda: pair.cut("sync"), pair.b.power_off, pair.b.power_on):
            step()
            pair.wait(8)
        events = [event for event in pair.a.call("events")["events"] if event["kind"] == "alarm_path_sync"]
    assert [event["severity"] != "info" for event in events] == [True]


@pytest.mark.slow
def test_a_join_records_nothing_critical_and_a_dead_spare_titles_its_incident(shop: Flask, monkeypatch) -> None:
    with SimulatedPair(shop, formed=False) as pair:
        call = pair.b.call
        with monkeypatch.context() as patch:  # the technician needs a moment to type the code
            patch.setattr(pair.b, "call", lambda verb, **given: pair.wait(8 * (verb == "join")) or call(verb, **given))
            pair.form()
        assert [event for event in pair.a.call("events")["events"] if event["severity"] == "critical"] == []
        pair.b.power_off()
        assert [incident["kind"] for incident in pair.a.call("history")["incidents"]] == ["alarm_peer"]
