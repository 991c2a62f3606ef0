"""The proofs on the page, the forced failover, and the replies to monitors."""

import pytest
from click.testing import CliRunner
from flask.cli import ScriptInfo
from markupsafe import escape

from flask_hsmx_cluster.cli import cluster
from flask_hsmx_cluster.web import monitoring

from .conftest import PREFIX
from .replies import make_unready_status, proof

FAILED = proof("files_portal", "Directory portal", "failed", "<b>/srv/portal</b> differs.", "gateway-b")
UNKNOWN = proof("state_disk", "State disk", "unknown", "State disk: no recent observation.", "gateway-b")
MAINTAINED = proof("roles", "Roles", "failed", "One gateway is in maintenance.")


def parts(client):
    return client.get(f"{PREFIX}/status.json?parts=1").json["parts"]


def alarm(severity, text="The disk is nearly full."):
    return {"key": "disk", "severity": severity, "text": text, "remedy": "", "since_s": 1.0}


@pytest.mark.parametrize(("proofs", "answer"), [([UNKNOWN], "Unknown."), ([UNKNOWN, FAILED], "No.")])
def test_status_page_distinguishes_unknown_from_failed_readiness(client, paired, proofs, answer):
    paired.amend("status", readiness=make_unready_status(*proofs))
    assert f"</strong> {answer}" in parts(client)["readiness"]


def test_status_page_lists_each_readiness_check_with_its_gateway_and_age(client, paired):
    paired.amend("status", readiness=make_unready_status(FAILED))
    listing = parts(client)["proofs"]
    assert "&lt;b&gt;/srv/portal" in listing
    assert "gateway-b · observed" in listing
    assert "0 of 1" in listing


def test_status_page_does_not_count_an_untested_part_as_proven(client, paired):
    paired.amend(
        "status",
        readiness={"ready": True, "reasons": [], "proofs": [proof("uplink", "Uplink", "untested", "No route.")]},
    )
    listing = parts(client)["proofs"]
    assert 'aria-label="untested"' in listing
    assert "0 of 1" in listing


def test_forced_failover_is_offered_only_while_the_pair_is_not_ready(client, paired):
    assert 'name="force"' not in parts(client)["plan_failover"]
    paired.amend("status", readiness=make_unready_status(FAILED))
    assert 'name="force"' in parts(client)["plan_failover"]
    assert 'name="force"' in parts(client)["plan_maintenance"]


@pytest.mark.slow
def test_page_rest_and_command_line_can_force_a_failover(client, paired, run):
    client.post(f"{PREFIX}/failover", data={"force": "y"})
    client.post(f"{PREFIX}/api/failover", json={"force": True}, headers={"X-HSMX-Cluster": "1"})
    run("failover", "--force")
    run("failover")
    assert [arguments["force"] for arguments in paired.list_arguments("failover")] == [True, True, True, False]


def test_without_redundancy_the_ready_endpoint_returns_503_and_health_returns_200(client, paired, monkeypatch):
    monkeypatch.setattr(monitoring, "MAX_STATUS_AGE_S", 0.0)
    assert client.get(f"{PREFIX}/ready").status_code == 200
    paired.amend("status", readiness=make_unready_status(FAILED, UNKNOWN))
    answer = client.get(f"{PREFIX}/ready")
    assert (answer.status_code, answer.text) == (503, "not ready: files_portal, state_disk\n")
    assert client.get(f"{PREFIX}/health").status_code == 200


def test_ready_endpoint_answers_503_without_an_agent(client):
    assert client.get(f"{PREFIX}/ready").status_code == 503


@pytest.mark.parametrize(
    ("proofs", "alarms", "code", "level"),
    [
        ([], [], 0, "OK"),
        ([], [alarm("warning", "Two\nlines | and a bar")], 1, "WARNING"),
        ([UNKNOWN], [], 1, "WARNING"),
        ([FAILED], [], 2, "CRITICAL"),
        ([], [alarm("critical")], 2, "CRITICAL"),
    ],
)
def test_nagios_check_prints_one_line_and_uses_plugin_exit_codes(run, paired, proofs, alarms, code, level):
    paired.amend("status", readiness=make_unready_status(*proofs) | {"ready": not proofs})
    paired.amend("status", alarms=alarms)
    (line,) = run("status", "--check", code=code).output.splitlines()
    assert line.startswith(f"CLUSTER {level} - ")
    assert "|" not in line
    run("status")


def test_nagios_check_reports_maintenance_as_a_warning(run, paired):
    paired.amend("status", readiness=make_unready_status(MAINTAINED))
    paired.amend("status", node={"maintenance_left_s": 60})
    assert "maintenance" in run("status", "--check", code=1).output


@pytest.mark.parametrize(("state", "code"), [("unprotected", 1), ("partly_offline", 2), ("offline", 2)])
def test_nagios_check_reports_an_outage_as_critical_even_in_maintenance(run, paired, state, code):
    paired.amend("status", readiness=make_unready_status(MAINTAINED), node={"maintenance_left_s": 60})
    status = paired.status()
    paired.end_dictation()
    paired.dictate(status=status | {"verdict": status["verdict"] | {"state": state}})
    run("status", "--check", code=code)


@pytest.mark.parametrize(("own_fault", "code"), [([], 1), ([alarm("critical")], 2)])
def test_nagios_check_reports_a_reboot_in_maintenance_as_a_warning(run, paired, own_fault, code):
    paired.amend("status", peer={"role": "unknown", "maintenance": True})
    paired.amend("status", readiness=make_unready_status(FAILED))
    silence = alarm("critical") | {"key": "peer", "cause": "maintenance"}
    paired.amend("status", alarms=[alarm("warning") | {"key": "maintenance"}, silence, *own_fault])
    assert "\n" not in run("status", "--check", code=code).output.strip()


@pytest.mark.parametrize(
    ("proofs", "alarms", "answer"),
    [
        ([UNKNOWN], [], "Unknown."),  # the headline has the reason
        ([FAILED, UNKNOWN], [alarm("critical")], f"No. {FAILED['text']} {UNKNOWN['text']}"),
    ],
)
def test_status_command_and_page_report_the_same_failover_readiness(run, client, paired, proofs, alarms, answer):
    paired.amend("status", readiness=make_unready_status(*proofs))
    paired.amend("status", alarms=alarms)
    assert f"Would a failover work now? {answer}\n" in run("status").output
    assert f"</strong> {escape(answer)}</span>" in client.get(f"{PREFIX}/").text


def test_nagios_check_reports_unknown_if_the_app_is_not_found():
    result = CliRunner().invoke(cluster, ["status", "--check"], obj=ScriptInfo("no_such_app", set_debug_flag=False))
    assert (result.exit_code, result.output) == (3, "CLUSTER UNKNOWN - Could not import 'no_such_app'.\n")


def test_nagios_check_reports_unknown_without_an_agent(run):
    (line,) = run("status", "--check", code=3).output.splitlines()
    assert line.startswith("CLUSTER UNKNOWN - ")
