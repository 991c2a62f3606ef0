"""Bulk actions on quarantined changes, with confirmation and progress: page, command line and REST."""

import re
from html import unescape
from pathlib import Path
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster.errors import PeerUnavailable

from .conftest import PREFIX
from .database import make_change, make_conflict, make_room_deletion
from .real_agent import OWN_ID, PEER_ID, RealAgent
from .replies import NOT_SWEPT, dictate_running_action

PAGE = PREFIX + "/quarantine"
MANY = PAGE + "/many"
BATCH = "1" * 32


@pytest.fixture
def with_quarantine(with_database: RealAgent) -> RealAgent:
    """The peer has three quarantined rows; one is from another table and another resync."""
    with_database.keep(PEER_ID, make_change(1), make_change(2), make_room_deletion(3, batch=BATCH))
    return with_database


def get_page(client: Any, path: str, code: int = 200) -> str:
    answer = client.get(path)
    assert answer.status_code == code
    return unescape(answer.text)


# ---- the page ----


@pytest.mark.slow
def test_bulk_action_asks_for_confirmation(client: Any, with_quarantine: RealAgent) -> None:
    page = get_page(client, f"{MANY}?action=discard&node={PEER_ID}&id=1&id=2")
    assert "Discard 2 changes?" in page
    assert "voucher 8841 created" in page
    assert "Written on gateway-b" in page
    assert not with_quarantine.list_arguments("sweep")
    answer = client.post(MANY, data={"action": "discard", "node": PEER_ID, "id": ["1", "2"], "upto": "0"})
    assert answer.status_code == 303
    assert with_quarantine.list_states(PEER_ID) == ["discarded", "discarded", "kept"]
    assert "2 changes were discarded." in get_page(client, answer.location)


@pytest.mark.slow
def test_bulk_action_applies_to_the_chosen_table_or_resync_and_skips_newer_changes(
    client: Any, with_quarantine: RealAgent
) -> None:
    page = get_page(client, f"{PAGE}?node={PEER_ID}&table=public.voucher")
    assert "All pages of this list: 2 changes" in page
    path = page.split('">Discard all')[0].rpartition('href="')[2]
    page = get_page(client, path)
    assert "Discard 2 changes?" in page
    assert "<dd>public.voucher</dd>" in page
    assert 'name="upto" value="3"' in page
    with_quarantine.keep(PEER_ID, make_change(4))
    form = {"action": "discard", "node": PEER_ID, "table": "public.voucher", "upto": "3"}
    assert client.post(MANY, data=form).status_code == 303
    assert with_quarantine.list_states(PEER_ID) == ["discarded", "discarded", "kept", "kept"]
    page = get_page(client, f"{MANY}?action=reapply&all=1&node={PEER_ID}&batch={BATCH}")
    assert "Apply 1 change again?" in page
    assert "<dt>Resync:</dt>" in page
    assert f'name="batch" value="{BATCH}"' in page
    client.post(MANY, data={"action": "reapply", "node": PEER_ID, "batch": BATCH, "upto": "4"})
    assert with_quarantine.list_states(PEER_ID) == ["discarded", "discarded", "reapplied", "kept"]


def test_quarantine_list_can_be_filtered_by_the_resync_that_produced_the_changes(
    client: Any, with_quarantine: RealAgent
) -> None:
    page = get_page(client, f"{PAGE}?node={PEER_ID}&batch={BATCH}")
    assert "room 12 deleted" in page
    assert "voucher 8841" not in page
    assert f'<option value="{BATCH}" selected>' in page
    assert f"batch={BATCH}&format=csv" in page


def test_discarded_changes_can_be_restored(client: Any, with_quarantine: RealAgent) -> None:
    client.post(MANY, data={"action": "discard", "node": PEER_ID, "upto": "3"})
    page = get_page(client, f"{PAGE}?node={PEER_ID}&state=discarded")
    assert "Restore all" in page
    assert "Discard all" not in page
    assert page.count('name="id"') == 3
    assert "Restore …" in get_page(client, f"{PAGE}/row?node={PEER_ID}&id=1")
    client.post(MANY, data={"action": "restore", "node": PEER_ID, "id": "2"})
    assert with_quarantine.list_states(PEER_ID) == ["discarded", "kept", "discarded"]


def test_id_of_a_change_wins_over_a_file_of_that_name(
    run: Any, with_quarantine: RealAgent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("2").touch()
    with_quarantine.keep(OWN_ID, make_conflict(2))
    with_quarantine.call("discard", ids=[2])
    assert "1 change was restored." in run("database", "restore", "2", "--yes").output


def test_discarded_changes_are_deleted_after_confirmation(client: Any, run: Any, with_quarantine: RealAgent) -> None:
    assert "Delete all" not in get_page(client, f"{PAGE}?node={PEER_ID}")
    with_quarantine.call("discard", ids=[1, 2], node=PEER_ID)
    page = get_page(client, f"{PAGE}?node={PEER_ID}&state=discarded")
    page = get_page(client, page.split('">Delete all')[0].rpartition('href="')[2])
    assert "Delete 2 changes permanently?" in page
    assert 'name="state" value="discarded"' in page
    client.post(MANY, data={"action": "delete", "node": PEER_ID, "state": "discarded", "id": "1"})
    assert "Delete 1 change permanently?" in run("database", "delete", "2", "--on", "gateway-b", code=1).stderr
    assert "1 change was deleted." in run("database", "delete", "--all", "--yes", "--on", "gateway-b").output
    assert with_quarantine.list_states(PEER_ID) == ["kept"]


def test_confirmation_deletes_no_change_that_was_discarded_after_it_was_shown(
    client: Any, run: Any, with_quarantine: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_form() -> dict[str, str]:
        page = get_page(client, f"{MANY}?action=delete&node={PEER_ID}&state=discarded&all=1")
        return dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)">', page))

    def discard(number: int) -> None:
        with_quarantine.call("discard", ids=[number], node=PEER_ID)

    discard(3)
    form = read_form()
    discard(2)
    assert "The quarantine has changed meanwhile." in client.post(MANY, data=form, follow_redirects=True).text
    monkeypatch.setattr("click.confirm", lambda *_, **__: discard(1))
    assert "has changed meanwhile" in run("database", "delete", "--all", "--on", "gateway-b", code=1).stderr
    assert with_quarantine.list_states(PEER_ID) == ["discarded"] * 3
    client.post(MANY, data=read_form())
    assert with_quarantine.list_states(PEER_ID) == []


def test_bulk_confirmation_counts_unselected_changes_in_the_same_transactions(
    client: Any, run: Any, with_quarantine: RealAgent
) -> None:
    with_quarantine.keep(PEER_ID, make_change(1, transaction=3), make_change(2, transaction=3))
    for text in (
        get_page(client, f"{MANY}?action=discard&node={PEER_ID}&id=3"),
        get_page(client, f"{MANY}?action=discard&node={PEER_ID}&table=public.room&all=1"),
        run("database", "discard", "--table", "public.room", "--on", "gateway-b", code=1).stderr,
    ):
        assert "Discard 3 changes?" in text
        assert "This includes 2 other changes" in text


@pytest.mark.slow
@pytest.mark.parametrize("command", ["reapply", "discard", "restore", "delete"])
@pytest.mark.parametrize("only", [["--table", "public.room"], ["--resync", BATCH], ["--all"]])
def test_bulk_action_with_both_row_ids_and_a_filter_is_refused(
    run: Any, with_quarantine: RealAgent, command: str, only: list[str]
) -> None:
    assert "both by id and by a filter" in run("database", command, "1", *only, "--on", "gateway-b", code=1).stderr
    assert with_quarantine.list_states(PEER_ID) == ["kept"] * 3


def test_bulk_action_conflicts_are_listed_with_their_reason(client: Any, with_quarantine: RealAgent) -> None:
    with_quarantine.keep(PEER_ID, make_conflict(2))
    answer = client.post(MANY, data={"action": "reapply", "node": PEER_ID, "upto": "3"})
    page = get_page(client, answer.location)
    assert "2 changes were applied again. 1 change has a conflict and stays in quarantine." in page
    assert "The row was also changed on the active gateway: 1 change" in page
    assert "voucher 8842 was also changed" in page


def test_running_bulk_action_shows_progress_and_can_be_stopped(client: Any, with_quarantine: RealAgent) -> None:
    dictate_running_action(with_quarantine, "reapply", unfit=10, left_s=90.0)
    page = get_page(client, client.post(MANY, data={"action": "reapply", "node": PEER_ID, "upto": "3"}).location)
    assert 'value="30010" max="120000"' in page
    assert "30,010 of 120,000" in page
    assert "left" in page
    assert '<noscript><meta http-equiv="refresh"' in page
    assert f'data-live="{MANY}/progress?node={PEER_ID}"' in page
    assert "data-running" in get_page(client, f"{MANY}/progress?node={PEER_ID}")
    assert client.post(f"{MANY}/stop", data={"node": PEER_ID}).status_code == 303
    part = get_page(client, f"{MANY}/progress?node={PEER_ID}")
    assert "data-running" not in part
    assert "The action was stopped." in part


def test_error_of_a_bulk_action_is_shown(client: Any, with_quarantine: RealAgent) -> None:
    failed = {
        **NOT_SWEPT,
        "action": "reapply",
        "total": 9,
        "done": 4,
        "error": "gateway-b <b> is away.",
        "ended_at": "2030-05-06T07:08:21+00:00",
    }
    with_quarantine.dictate(swept=failed)
    answer = client.get(f"{PAGE}?node={PEER_ID}")
    assert "The action then failed: gateway-b &lt;b&gt; is away." in answer.text
    assert "for the remaining changes" in answer.text


def test_bulk_confirmation_lists_only_a_few_changes(client: Any, with_database: RealAgent) -> None:
    with_database.keep(OWN_ID, *(make_change(number) for number in range(1, 41)))
    page = get_page(client, f"{MANY}?action=discard&" + "&".join(f"id={number}" for number in range(1, 41)))
    assert "and 35 more" in page
    assert page.count('name="id"') == 40
    page = get_page(client, f"{MANY}?action=discard&all=1")
    assert "Discard 40 changes?" in page
    assert "and 35 more" in page
    assert page.count('name="id"') == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "data",
    [
        {"action": "discard"},
        {"action": "discard", "id": "x"},
        {"action": "discard", "id": ["1", "x"]},
        {"action": "discard", "id": ["1"] * 1001},
        {"action": "drop", "id": "1"},
        {"id": "1"},
        {"action": "discard", "id": "1", "table": "public.room"},
        {"action": "discard", "id": "1", "upto": "3", "all": "1"},
        {"action": "discard", "upto": "-1"},
        {"action": "discard", "upto": "all"},
    ],
)
def test_invalid_selection_starts_no_bulk_action(client: Any, with_quarantine: RealAgent, data: dict[str, Any]) -> None:
    assert client.post(MANY, data={"node": PEER_ID, **data}).status_code == 409
    assert not with_quarantine.list_arguments("sweep")
    assert client.get(MANY, query_string={"node": PEER_ID, **data}).status_code == 409


def test_viewer_cannot_start_a_bulk_action(make_app: Any, with_quarantine: RealAgent) -> None:
    app: Flask = make_app(permission=lambda action: action == "view", WTF_CSRF_ENABLED=False)
    client = app.test_client()
    assert client.get(f"{MANY}?action=discard&all=1&node={PEER_ID}").status_code == 403
    assert client.post(MANY, data={"action": "discard", "upto": "3"}).status_code == 403
    assert client.post(f"{MANY}/stop").status_code == 403
    assert "Stop" not in get_page(client, f"{MANY}/progress?node={PEER_ID}")


# ---- REST ----


def test_bulk_action_can_be_started_through_the_rest_api(client: Any, with_quarantine: RealAgent) -> None:
    header = {"X-HSMX-Cluster": "1"}
    path = PREFIX + "/api/data/quarantine"
    assert client.get(f"{path}?node={PEER_ID}&batch={BATCH}").json["total"] == 1
    order = {"action": "discard", "node": PEER_ID, "table": "public.voucher", "upto": 3}
    assert client.post(f"{path}/sweep", json=order).status_code == 403
    assert not with_quarantine.list_arguments("sweep")
    assert client.post(f"{path}/sweep", json=order, headers=header).json["done"] == 2
    assert client.get(f"{path}/sweep?node={PEER_ID}").json["action"] == "discard"
    dictate_running_action(with_quarantine, "discard")
    assert client.post(f"{path}/sweep-stop", json={"node": PEER_ID}, headers=header).json["stopped"]
    assert client.post(f"{path}/sweep", json={"action": 5}, headers=header).status_code == 400


# ---- the command line ----


def test_bulk_action_runs_from_the_command_line(run: Any, with_quarantine: RealAgent) -> None:
    result = run("database", "discard", "--table", "public.voucher", "--on", "gateway-b", code=1)
    assert "Discard 2 changes?" in result.stderr
    assert not with_quarantine.list_arguments("sweep"), "nobody has said yes"
    assert (
        "2 changes were discarded."
        in run("database", "discard", "--table", "public.voucher", "--on", "gateway-b", "--yes").output
    )
    assert with_quarantine.list_arguments("sweep")[-1] == {
        "action": "discard",
        "upto": 3,
        "node": PEER_ID,
        "table": "public.voucher",
        "batch": "",
    }
    assert "1 change was restored." in run("database", "restore", "2", "--on", "gateway-b").output
    with_quarantine.keep(PEER_ID, make_conflict(2))
    result = run("database", "reapply", "--all", "--yes", "--on", "gateway-b", code=1)
    assert "1 change was applied again. 1 change has a conflict" in result.output
    assert "The row was also changed on the active gateway: 1; 2: voucher 8842" in result.output
    for command in (("reapply",), ("discard",), ("restore",)):
        assert "No change was selected" in run("database", *command, code=1).stderr
    assert "no such change" in run("database", "discard", "--table", "public.none", "--yes", code=1).stderr
    assert "one change at a time" in run("database", "reapply", "1", "2", "--overwrite", code=1).stderr


def test_bulk_command_waits_and_prints_the_progress(
    run: Any, with_quarantine: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.quarantine.cli.POLL_INTERVAL_S", 0.0)
    running = NOT_SWEPT | {"action": "discard", "under_way": True, "total": 120000, "done": 30000}
    after = iter([{}, {"under_way": False, "done": 120000}])
    with_quarantine.dictate(sweep=running, swept=lambda node: running | next(after))
    result = run("database", "discard", "--all", "--yes", "--on", "gateway-b")
    assert result.stderr.count("30,000 of 120,000") == 2
    assert "120,000 changes were discarded." in result.output


def test_bulk_action_reports_an_unreachable_gateway(run: Any, client: Any, with_quarantine: RealAgent) -> None:
    with_quarantine.dictate(sweep=PeerUnavailable("The other gateway does not answer.", "Switch it on."))
    assert "does not answer" in run("database", "restore", "1", "--on", "gateway-b", code=1).stderr
    assert client.post(MANY, data={"action": "discard", "node": PEER_ID, "id": "1"}).status_code == 502
