"""Both gateways say whether guests are online, why not, and what to do."""

import re
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.health.alarms import add_peer_alarms
from flask_hsmx_cluster.core.health.cause_wording import advise_journal
from flask_hsmx_cluster.core.health.verdict import HEADLINES, judge
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.startup.loader import Failure
from flask_hsmx_cluster.startup.manager import build_not_loaded_alarm
from flask_hsmx_cluster.status.diagram import draw_diagram
from flask_hsmx_cluster.status.metrics import render_metrics
from flask_hsmx_cluster.status.nagios import Level, evaluate_status
from flask_hsmx_cluster.status.next_step import next_step
from flask_hsmx_cluster.status.repairs import find_repair
from flask_hsmx_cluster.status.terminal import print_status
from flask_hsmx_cluster.status.text import (
    choose_status_indicator_colour,
    describe_last_served,
    describe_next_step,
    describe_readiness,
)
from flask_hsmx_cluster.testing import Gateway, SimulatedPair

from .conftest import PREFIX
from .pages import find_texts, primary_buttons
from .real_agent import RealAgent
from .replies import alarm


@pytest.fixture(scope="module")
def broken() -> list[bool]:
    return []


@pytest.fixture(scope="module")
def firmware(broken: list[bool]) -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0", WTF_CSRF_ENABLED=False)
    HSMXCluster(app, permission=lambda action: True).health_check("licence", lambda: not broken)
    return app


@pytest.fixture(scope="module")
def formed_pair(firmware: Flask) -> Iterator[SimulatedPair]:
    with SimulatedPair(firmware) as pair:
        yield pair


@pytest.fixture
def pair(formed_pair: SimulatedPair, broken: list[bool]) -> Iterator[SimulatedPair]:
    yield formed_pair
    broken.clear()
    formed_pair.reset()


def cut(a: str = "", b: str = "") -> Callable[[SimulatedPair], None]:
    def cause(pair: SimulatedPair) -> None:
        for gateway, links in ((pair.b, b), (pair.a, a)):
            if links:
                gateway.cut(*links.split())

    return cause


def cut_during_maintenance(pair: SimulatedPair) -> None:
    pair.b.call("maintenance", on=True)
    pair.a.cut("wan")


#: A fault, and the verdict, a part of its cause and the filled button on each gateway that runs.
STATES: dict[str, tuple[Callable[[SimulatedPair], object], str, str, str]] = {
    "healthy": (cut(), "protected", "", ""),
    "WAN of A": (cut(a="wan"), "unprotected", "The WAN cable of gateway-a", "Reconnect wan0 of gateway-a"),
    "WAN of B": (cut(b="wan"), "unprotected", "The WAN cable of gateway-b", "Reconnect wan0 of gateway-b"),
    "both WAN": (cut("wan", "wan"), "offline", "The WAN switch or modem", "Power on the WAN switch and modem"),
    "LAN of A": (cut(a="lan"), "unprotected", "The guest cable of gateway-a", "Reconnect lan0 of gateway-a"),
    "LAN of B": (cut(b="lan"), "unprotected", "The guest cable of gateway-b", "Reconnect lan0 of gateway-b"),
    "both LAN": (cut("lan", "lan"), "offline", "The guest switch", "Power on the guest switch"),
    "one of each": (cut("wan", "lan"), "offline", "The WAN cable of gateway-a", "Reconnect wan0 of gateway-a"),
    "A dead": (lambda pair: pair.a.power_off(), "unprotected", "gateway-a is unreachable", "Bring gateway-a back"),
    "B dead": (lambda pair: pair.b.power_off(), "unprotected", "gateway-b is unreachable", "Bring gateway-b back"),
    "maintenance": (
        lambda pair: pair.b.call("maintenance", on=True),
        "unprotected",
        "gateway-b is in maintenance",
        "End maintenance",
    ),
    "maintenance and a switch": (
        lambda pair: (cut_during_maintenance(pair), pair.b.cut("wan")),
        "offline",
        "The WAN switch or modem",
        "Power on the WAN switch and modem",
    ),
    "maintenance and a death": (
        lambda pair: (pair.b.call("maintenance", on=True), pair.a.power_off(), pair.wait(8)),
        "unprotected",
        "gateway-b is in maintenance, but it serves the guests. gateway-a is unreachable",
        "Bring gateway-a back",
    ),
    "maintenance and a cable": (
        cut_during_maintenance,
        "unprotected",
        "gateway-b is in maintenance, but it serves the guests. The WAN cable of gateway-a",
        "Reconnect wan0 of gateway-a",
    ),
}


def read_page(firmware: Flask, gateway: Gateway) -> str:
    with gateway.serve():
        return firmware.test_client().get(f"{PREFIX}/").text


@pytest.mark.slow
@pytest.mark.parametrize("name", STATES)
def test_both_gateways_show_the_same_verdict_cause_and_button(firmware: Flask, pair: SimulatedPair, name: str) -> None:
    cause_fault, state, cause, button = STATES[name]
    cause_fault(pair)
    pair.wait(8)
    for gateway in (gateway for gateway in (pair.a, pair.b) if gateway.is_on):
        status = gateway.status()
        page = read_page(firmware, gateway)
        assert status["verdict"]["state"] == state
        assert status["verdict"]["cause"].startswith(cause)
        assert (
            find_texts(r"<h1.*?>(.*?)</h1>", page)
            == find_texts(r"<title>(.*?)</title>", page)[:1]
            == [HEADLINES[state]]
        )
        assert re.findall(r"hsmx-lamp hsmx-(\w+)", page) == [{"protected": "ok", "offline": "bad"}.get(state, "warn")]
        with gateway.serve():
            filled = primary_buttons(firmware.test_client())
        assert [label.partition(" …")[0] for label in filled] == ([button] if button else [])
        assert (f">Show the steps: {button}<" in page) == (button not in ("", "End maintenance"))
        assert "End the maintenance, so that" not in page
        assert f'hsmx_cluster_verdict{{state="{state}"}} 1' in render_metrics(status)
        level, line = evaluate_status(status)
        assert line.startswith(HEADLINES[state])
        assert state != "offline" or level is Level.CRITICAL


@pytest.mark.slow
@pytest.mark.parametrize("asked", ["a", "b"])
def test_a_gateway_in_maintenance_that_serves_warns_against_work_and_hands_the_role_back(
    firmware: Flask, pair: SimulatedPair, asked: str
) -> None:
    pair.b.call("maintenance", on=True)
    pair.a.power_off()
    pair.wait(30)
    pair.a.power_on()
    pair.wait(180)
    assert pair.active is pair.b, "the role does not move by itself"
    for gateway in (pair.a, pair.b):
        status = gateway.status()
        page = read_page(firmware, gateway)
        assert "gateway-b is in maintenance, but it serves the guests." in page
        assert "Do not work on gateway-b" in page
        assert "Finish the work" not in page
        assert (next_step(status), describe_readiness(status)[1]) == ("failover", "Yes.")
        assert evaluate_status(status)[0] is Level.WARNING

    getattr(pair, asked).call("failover")
    pair.wait(8)
    assert pair.active is pair.a
    assert pair.a.status()["verdict"]["cause"] == "gateway-b is in maintenance."
    assert not pair.a.status()["readiness"]["ready"]


@pytest.mark.slow
def test_a_switch_without_power_is_one_alarm_and_is_marked_in_the_picture(firmware: Flask, pair: SimulatedPair) -> None:
    cut("lan", "lan")(pair)
    pair.wait(8)
    for gateway in (pair.a, pair.b):
        status = gateway.status()
        assert [each["key"] for each in status["alarms"] if not each["cause"]] == ["carrier_lan0"]
        drawing = draw_diagram(status)
        way = drawing["way"]
        assert (way["guest_switch"], way["wan_switch"], way["is_served"]) == ("down", "spare", False)
        assert not drawing["addresses"]
        assert "answers on 10.0.0.100" not in read_page(firmware, gateway)


@pytest.mark.slow
def test_a_loose_sync_cable_is_never_blamed_on_a_web_app(pair: SimulatedPair) -> None:
    pair.cut("sync")
    for _ in range(3):
        pair.wait(6)
        for status in (gateway.status() for gateway in pair.gateways):
            assert (status["verdict"]["alarm"], status["next_step"]) == ("path_sync", "reconnect")
            assert "web app" not in evaluate_status(status)[1]


@pytest.mark.slow
def test_a_survivor_never_reports_a_split_brain(pair: SimulatedPair) -> None:
    with pair.act(settle_s=0):
        pair.a.power_off()
    for _ in range(15):
        pair.wait(0.1)
        assert "split-brain" not in pair.b.status()["verdict"]["cause"]
    assert pair.b.role == "active"


@pytest.mark.slow
def test_a_gateway_that_is_cut_off_says_that_the_other_may_be_active(pair: SimulatedPair) -> None:
    pair.a.cut()
    pair.wait(20)
    verdict = pair.a.status()["verdict"]
    assert verdict["state"] == "unknown"
    assert "may be active" in verdict["cause"] + verdict["remedy"]
    assert pair.b.status()["verdict"]["state"] == "unprotected"


@pytest.mark.slow
def test_an_alarm_of_either_gateway_is_on_both(pair: SimulatedPair, broken: list[bool]) -> None:
    broken.append(True)
    pair.wait(20)
    keys = [[each["key"] for each in gateway.status()["alarms"]] for gateway in (pair.active, pair.passive)]
    assert keys == [["check_licence"], ["peer_check_licence"]]


@pytest.mark.slow
def test_the_other_gateway_can_end_a_maintenance(firmware: Flask, pair: SimulatedPair) -> None:
    pair.a.call("maintenance", on=True)
    pair.wait(1)
    with pair.b.serve():
        page = firmware.test_client().post(f"{PREFIX}/maintenance", data={"on": "0"}, follow_redirects=True).text
    assert "The maintenance of gateway-a is over." in page
    assert pair.a.status()["node"]["maintenance_left_s"] is None


@pytest.mark.slow
@pytest.mark.parametrize("first_repaired", ["a", "b"], ids=["without a failover", "ended by a failover"])
def test_the_history_counts_an_outage_from_the_fault(pair: SimulatedPair, first_repaired: str) -> None:
    cut("lan", "lan")(pair)
    pair.wait(30)
    getattr(pair, first_repaired).restore("lan")
    pair.wait(5)
    history = pair.a.call("history", span="hour")
    incident = next(each for each in history["incidents"] if each["kind"] == "guests_offline")
    outage = incident["outage"]
    assert "The guest switch seems to be off" in incident["text"]
    assert outage["until"] == "served"
    assert 30_000 <= outage["ms"] <= 40_000


@pytest.mark.slow
def test_an_outage_that_goes_on_has_no_length_and_leaves_the_failover_its_own(pair: SimulatedPair) -> None:
    pair.a.cut("wan")
    pair.wait(3)
    pair.b.cut("wan")
    pair.wait(10)
    history = pair.b.call("history", span="hour")
    assert history["last_failover"]["outage"]["until"] == "announcement"
    assert next(each for each in history["incidents"] if each["kind"] == "guests_offline")["outage"] is None


@pytest.mark.slow
def test_the_history_counts_an_outage_across_a_restart_of_the_agent(pair: SimulatedPair) -> None:
    cut("lan", "lan")(pair)
    pair.wait(30)
    pair.a.call("restart")
    pair.wait(30)
    pair.a.restore("lan")
    pair.wait(5)
    incidents = pair.a.call("history", span="hour")["incidents"]
    assert 60_000 <= next(each for each in incidents if each["kind"] == "guests_offline")["outage"]["ms"] <= 70_000


def build_status(formed_pair: SimulatedPair, *alarms: tuple[str, str], served_s: dict[str, float]) -> Any:
    """Return the active gateway's status with two guest ports, and with alarms that began 20 s ago."""
    return formed_pair.active.status() | {
        "guest_path": {"ports": ["lan0", "lan1"], "uplinks": ["wan0"], "served_s": served_s},
        "alarms": [alarm(key, severity, "It fails.", "") | {"since_s": 20.0} for key, severity in alarms],
    }


@pytest.mark.parametrize(
    ("key", "severity", "served_s", "state"),
    [
        ("carrier_lan0", "critical", {"lan0": 1, "lan1": 1}, "partly_offline"),
        ("uplink_lan0", "critical", {"lan0": 25, "lan1": 25}, "offline"),
        ("uplink_lan0", "critical", {"lan1": 1}, "partly_offline"),
        ("uplink_lan0", "critical", {"lan0": 1, "lan1": 1}, "partly_offline"),
        ("uplink_lan0", "warning", {}, "unknown"),
        ("uplink_lan0", "warning", {"lan0": 1}, "protected"),
        ("unseen_lan0", "critical", {"lan0": 25}, "unknown"),
        ("unreachable_lan0", "critical", {"lan0": 1}, "protected"),
        ("carrier_lan1", "critical", {}, "partly_offline"),
        ("conflict_lan0", "critical", {"lan0": 1}, "unknown"),
        ("conflict_lan0", "critical", {"lan0": 25, "lan1": 1}, "unknown"),
        ("conflict_wan0", "critical", {"lan1": 1}, "unknown"),
        ("conflict_wan0", "critical", {}, "unknown"),
        ("dhcp_lease", "critical", {}, "offline"),
        ("pppoe_fibre", "critical", {"lan0": 1, "lan1": 1}, "protected"),
        ("database", "critical", {"lan0": 1}, "partly_offline"),
        ("quarantine_a", "critical", {}, "protected"),
        ("data_unshared", "warning", {"lan0": 1}, "unprotected"),
        ("peer_data_unshared", "warning", {}, "unprotected"),
        ("app_not_loaded", "warning", {}, "protected"),
    ],
)
def test_real_traffic_decides_how_many_guests_an_alarm_costs(
    formed_pair: SimulatedPair, key: str, severity: str, served_s: dict[str, float], state: str
) -> None:
    assert judge(build_status(formed_pair, (key, severity), served_s=served_s))["state"] == state


@pytest.mark.parametrize("prefix", ["", "peer_"])
@pytest.mark.parametrize(
    ("remedy", "is_shown"), [("Run `flask cluster database prepare` as root.", True), ("Check its log.", False)]
)
def test_a_database_that_only_refuses_the_agent_gets_the_remedy_for_that(
    formed_pair: SimulatedPair, prefix: str, remedy: str, is_shown: bool
) -> None:
    status = build_status(formed_pair, (f"{prefix}database", "critical"), served_s={"lan0": 1})
    status["alarms"].append(alarm(f"{prefix}data_problem", "critical", "No.", remedy) | {"cause": f"{prefix}database"})
    assert (remedy in judge(status)["remedy"]) == is_shown


@pytest.mark.parametrize("failure", [Failure("refused", refused_write=True), Failure("broken"), None])
def test_a_spare_whose_app_fails_to_start_is_no_protection_but_a_slow_one_is(
    formed_pair: SimulatedPair, failure: Failure | None
) -> None:
    raised = build_not_loaded_alarm(failure)
    own = [alarm(raised.key, raised.severity, raised.text, raised.remedy)]
    for gateway, alarms in ((formed_pair.passive, own), (formed_pair.active, add_peer_alarms([], own, "spare"))):
        status = gateway.status() | {"verdict": None, "alarms": alarms}
        assert judge(status)["state"] == ("unprotected" if failure else "protected")
        assert describe_readiness(status)[0] == ("warn" if failure else "ok")
        assert evaluate_status(status)[0] == Level.WARNING


def test_the_status_names_unreplicated_tables_right_below_its_headline(
    formed_pair: SimulatedPair, capsys: pytest.CaptureFixture[str]
) -> None:
    text = "A failover loses every write."
    print_status(
        formed_pair.active.status() | {"verdict": None, "alarms": [alarm("data_unshared", "warning", text, "")]}
    )
    assert capsys.readouterr().out.splitlines()[1].endswith(text)


@pytest.mark.slow
def test_the_status_names_the_cause_once(pair: SimulatedPair, capsys: pytest.CaptureFixture[str]) -> None:
    pair.b.power_off()
    pair.wait(3)
    status = pair.a.status()
    print_status(status)
    for text in (capsys.readouterr().out, evaluate_status(status)[1]):
        assert text.count(status["verdict"]["cause"]) == 1


def test_the_picture_does_not_blame_a_gateway_for_its_provider(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("uplink_lan0", "critical"), served_s={}) | {"verdict": None}
    status["node"]["health"] = [{"key": "unanswered", "text": "Guests get no answer.", "moves": True}]
    drawing = draw_diagram(status)
    assert (drawing["way"]["internet"], drawing["here"]["condition_text"]) == ("down", "no internet")


def test_an_old_answer_does_not_outrank_an_older_alarm(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("uplink_lan0", "critical"), served_s={"lan0": 25, "lan1": 25})
    status["alarms"][0]["since_s"] = 600.0
    assert judge(status)["state"] == "offline"


@pytest.mark.slow
def test_one_lost_uplink_of_two_is_no_outage_by_itself(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("pppoe_fibre", "critical"), served_s={})
    status["guest_path"]["uplinks"].append("wan1")
    assert judge(status)["state"] == "protected"
    status["alarms"].append(alarm("dhcp_lease", "critical", "It fails.", ""))
    assert judge(status)["state"] == "offline"


def test_a_gateway_learns_from_the_other_one_that_its_web_app_is_dead(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, served_s={})
    status["alarms"] = add_peer_alarms([], [alarm("peer_web_app", "warning", "It does not answer.", "")], "gateway-b")
    verdict = judge(status)
    assert (verdict["state"], verdict["alarm"], verdict["cause"]) == ("unprotected", "web_app", "It does not answer.")


def test_a_split_brain_in_which_both_hear_each_other_is_red(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, served_s={"lan0": 1}) | {"verdict": None}
    status["peer"]["role"] = "active"
    assert (judge(status)["state"], choose_status_indicator_colour(status)) == ("unknown", "bad")
    assert "split-brain" in judge(status)["cause"]


@pytest.mark.parametrize(
    ("key", "remedy"), [("certificate", ""), ("service_dns", ""), ("peer_service_dns", "Mend it.")]
)
def test_a_missing_spare_gets_only_the_remedy_of_the_part_that_fails(
    formed_pair: SimulatedPair, key: str, remedy: str
) -> None:
    status = build_status(formed_pair, served_s={})
    proof = {"key": "service_dns", "gateway": status["peer"]["name"], "state": "failed"}
    status["readiness"] = {"ready": False, "reasons": ["DNS cannot start."], "proofs": [proof]}
    status["alarms"] = [alarm(key, "warning", "It fails.", "Mend it.")]
    verdict = judge(status)
    assert (verdict["cause"], verdict["remedy"]) == ("It fails." if remedy else "DNS cannot start.", remedy)


@pytest.mark.parametrize(("key", "step"), [("silence_lan0", "repair"), ("peer_service_dns", "services")])
def test_an_old_quarantine_does_not_take_the_button(formed_pair: SimulatedPair, key: str, step: str) -> None:
    status = build_status(formed_pair, ("quarantine_a", "warning"), (key, "warning"), served_s={}) | {"verdict": None}
    assert (judge(status)["alarm"], next_step(status)) == (key, step)


def test_a_port_is_not_called_a_guest_port_if_the_agent_is_too_old_to_say(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("carrier_lan0", "critical"), served_s={})
    del status["guest_path"]
    assert judge(status)["cause"].startswith("A cable of")


def test_a_gateway_that_has_booted_alone_asks_for_the_other_one(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("stale_wait", "critical"), served_s={}) | {"verdict": None}
    status["peer"]["role"] = "unknown"
    assert judge(status)["cause"].startswith("Nobody can log in or buy yet")
    assert describe_next_step(next_step(status), status) == f"Bring {status['peer']['name']} back"


def test_an_outage_is_not_shown_above_a_guest_who_was_served_just_now(formed_pair: SimulatedPair) -> None:
    status = formed_pair.a.status()
    status["guest_path"] |= {"last_served_s": {"lan0": 8.0}, "served_just_now": True}
    assert describe_last_served(status)[0] == "A guest was last served just now."
    status["verdict"]["state"] = "offline"
    assert describe_last_served(status)[0] == "A guest was last served 8 s ago."


@pytest.mark.parametrize(
    ("key", "state"), [("database", "partly_offline"), ("dhcp_lease", "offline"), ("conflict_lan0", "unknown")]
)
def test_a_fault_does_not_hide_that_guests_depend_on_the_gateway_in_maintenance(
    formed_pair: SimulatedPair, key: str, state: str
) -> None:
    status = build_status(formed_pair, (key, "critical"), served_s={})
    status["node"]["maintenance_left_s"] = 600
    verdict = judge(status)
    assert (verdict["state"], verdict["alarm"]) == (state, key)
    assert verdict["cause"].endswith(" gateway-a is in maintenance, but the guests depend on it now.")
    assert verdict["remedy"].endswith("Do no work on gateway-a, except to repair this fault.")


def test_the_warning_about_maintenance_changes_no_steps_of_a_repair(formed_pair: SimulatedPair) -> None:
    status = build_status(formed_pair, ("peer_web_app", "critical"), served_s={})
    status["alarms"][0]["remedy"] = advise_journal("gateway-b")
    status["node"]["maintenance_left_s"] = 600
    status["verdict"] = judge(status)
    assert "journalctl" in find_repair(status).steps[0]


@pytest.mark.slow
@pytest.mark.parametrize("switched_off", ["a", "b"])
def test_the_history_names_a_split_brain_that_a_power_switch_has_ended(pair: SimulatedPair, switched_off: str) -> None:
    pair.wait(150)  # so that an incident of its own begins
    pair.cut()
    pair.wait(20)
    assert pair.a.role == pair.b.role == "active"
    getattr(pair, switched_off).power_off()
    pair.restore()
    getattr(pair, switched_off).power_on()
    pair.wait(30)
    assert pair.a.call("incident")["kind"] == "both_active"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "works"),
    [
        (lambda pair: pair.b.cut("lan"), False),
        (lambda pair: pair.b.call("maintenance", on=True), False),
        (lambda pair: pair.cut("sync"), True),
    ],
    ids=["no guest cable", "maintenance", "no sync cable"],
)
def test_a_forced_failover_is_offered_and_advised_only_if_it_works(
    firmware: Flask, pair: SimulatedPair, fault: Callable[[SimulatedPair], None], works: bool
) -> None:
    fault(pair)
    pair.wait(20)
    for gateway in (pair.a, pair.b):
        with gateway.serve():
            page = firmware.test_client().get(f"{PREFIX}/").text
        assert ('name="force" value="y"> <span>Fail over anyway' in page) == ('data-key="failover"' in page) == works
        assert "does not fail back" not in page
    with pytest.raises(ClusterError) as refusal:
        pair.a.call("failover")
    assert ("force the failover" in refusal.value.remedy) == works
    with nullcontext() if works else pytest.raises(ClusterError, match=r"maintenance|on lan0"):
        pair.a.call("failover", force=True)


@pytest.mark.parametrize(
    "key", ["undecided_tables", "kept_local", "data_unshared", "peer_web_app", "definitions_differ"]
)
def test_a_pair_without_a_spare_never_answers_that_a_failover_would_work(formed_pair: SimulatedPair, key: str) -> None:
    status = build_status(formed_pair, (key, "warning"), served_s={})
    assert status["readiness"]["ready"]
    assert judge(status)["state"] == "unprotected"
    kind, answer = describe_readiness(status)
    assert kind == "warn"
    assert ("stay behind" in answer) == (key not in ("peer_web_app", "definitions_differ"))
    assert ("forced" in answer) == (key == "undecided_tables")


def test_an_open_question_offers_the_forced_failover_that_it_needs(client: Any, paired: RealAgent) -> None:
    paired.amend("status", alarms=[alarm("undecided_tables", "warning", "It leaves orders behind.", "")])
    page = client.get(f"{PREFIX}/failover").text
    assert "It leaves orders behind." in page
    assert "Fail over anyway" in page
    assert "Fail over anyway" not in client.get(f"{PREFIX}/maintenance").text


@pytest.mark.slow
def test_a_gateway_that_serves_is_not_told_that_it_takes_over_again(client: Any, paired: RealAgent) -> None:
    page = client.post(f"{PREFIX}/maintenance", data={"on": "0"}, follow_redirects=True).text
    assert "This gateway goes on serving the guests." in page
