"""Maintenance says when the other gateway has yet to fetch the last files."""

import pytest

from flask_hsmx_cluster.files.text import FETCH_ADVICE


def files_status(is_pending):
    status = {"role": "passive", "way": "ssh", "problem": "", "remedy": "", "progress": None, "trees": []}
    return status | {"fetch_pending": is_pending}


@pytest.fixture
def start_maintenance(app, passive, monkeypatch):
    monkeypatch.setattr("flask_hsmx_cluster.status.cli.WAIT_INTERVAL_S", 0)
    passive.dictate(maintenance={"on": True, "left_s": 60, "fetch_pending": True})
    passive.amend("status", files=files_status(True))
    return lambda *options: app.test_cli_runner().invoke(args=["cluster", "maintenance", "on", *options])


def test_the_command_warns_and_succeeds(start_maintenance):
    result = start_maintenance()
    assert (result.exit_code, FETCH_ADVICE in result.output) == (0, True)


@pytest.mark.parametrize("heard_ms", [3000, None], ids=["peer restarts", "own agent restarts"])
def test_wait_lasts_until_the_fetch_is_over_also_through_a_short_silence(start_maintenance, passive, heard_ms):
    pending = [False, True, True]
    passive.amend("status", peer={"role": "unknown", "heard_ms": heard_ms}, node={"since_s": 3})
    passive.amend("status", files=lambda _status: files_status(pending.pop()))
    result = start_maintenance("--wait")
    assert (result.exit_code, FETCH_ADVICE in result.output, pending) == (0, False, [])


@pytest.mark.parametrize("heard_ms", [60_000, None])
def test_wait_ends_with_a_warning_if_the_peer_is_gone(start_maintenance, passive, heard_ms):
    passive.amend("status", peer={"role": "unknown", "heard_ms": heard_ms}, node={"since_s": 60})
    result = start_maintenance("--wait")
    assert (result.exit_code, FETCH_ADVICE in result.output) == (0, True)


def test_wait_fails_at_its_limit_so_that_no_installer_follows(start_maintenance, monkeypatch):
    monkeypatch.setattr("flask_hsmx_cluster.status.cli.WAIT_TIMEOUT_S", -1)
    result = start_maintenance("--wait")
    assert (result.exit_code, "flask cluster files status" in result.output) == (1, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("gateway", "maintenance"),
    [("passive", {"node": {"maintenance_left_s": 60}}), ("paired", {"peer": {"maintenance": True}})],
)
def test_the_page_of_each_gateway_warns_while_the_fetch_lasts(client, request, gateway, maintenance):
    agent = request.getfixturevalue(gateway)
    warns = []
    for change in ({"files": files_status(True)}, maintenance, {"files": files_status(False)}):
        agent.amend("status", **change)
        warns.append(FETCH_ADVICE in client.get("/network/cluster/").text)
    assert warns == [False, True, False]
