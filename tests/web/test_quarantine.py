"""The page *Quarantine*: changes are listed, reapplied, discarded and exported."""

import csv
import io
import json
import re
from html import unescape
from typing import Any

import pytest
from flask import Flask
from markupsafe import escape

from flask_hsmx_cluster.core.rpc.client import error_from_dict
from flask_hsmx_cluster.errors import DataConflict, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.replication.storage.quarantine_filter import CHANGED_ON_BOTH

from .conftest import PREFIX
from .database import make_change, make_conflict, make_room_deletion, make_row
from .real_agent import OWN_ID, PEER_ID, Json, RealAgent
from .replies import NOT_SWEPT, compared, conflict_of, data_status, make_quarantine_list, make_quarantine_row

PAGE = PREFIX + "/quarantine"


@pytest.fixture
def with_quarantine(with_database: RealAgent) -> RealAgent:
    """The peer has three quarantined rows; this gateway has none."""
    with_database.keep(PEER_ID, make_change(1), make_change(2), make_room_deletion(3))
    return with_database


def get_page(client: Any, path: str = PAGE, code: int = 200) -> str:
    answer = client.get(path)
    assert answer.status_code == code
    return unescape(answer.text)


def dictate_row(agent: RealAgent, row: Json) -> None:
    """Let this gateway's quarantine hold a row that the simulated database cannot."""
    agent.dictate(quarantine=make_quarantine_list(row), quarantine_row=row)


def find_token(page: str) -> str:
    """Return the digest of the conflicting row that a page shows."""
    (token,) = re.findall(r'name="seen" value="(\w+)"', page)
    return token


# ---- looking ----


@pytest.mark.slow
def test_quarantine_list_defaults_to_the_gateway_that_has_pending_changes(
    client: Any, with_quarantine: RealAgent
) -> None:
    page = get_page(client)
    assert "<h1>Quarantine on gateway-b</h1>" in page
    assert "voucher 8841 created" in page
    assert "public.voucher" in page
    assert f'href="/network/cluster/quarantine?node={OWN_ID}">Show gateway-a' in page
    assert "The quarantine on gateway-a is empty." in get_page(client, f"{PAGE}?node={OWN_ID}")


@pytest.mark.slow
def test_quarantined_row_is_shown_with_its_label_and_the_users_local_time(
    client: Any, with_database: RealAgent
) -> None:
    with_database.keep(OWN_ID, make_change(1, new=make_row(1, code="KX7-22Q"), note=CHANGED_ON_BOTH))
    client.set_cookie("hsmx_zone", "Europe/Brussels")
    for path in (PAGE, f"{PAGE}/row?id=1"):
        page = get_page(client, path)
        assert "voucher KX7-22Q created" in page
        assert "13:02:13 CEST" in page
        assert "Also changed on the other" in page
    assert "voucher KX7-22Q created" in get_page(client, f"{PAGE}/many?action=discard&id=1")
    answer = client.post(f"{PAGE}/reapply", data={"row_id": "1"})
    assert "The change to voucher KX7-22Q was applied again." in get_page(client, answer.location)


@pytest.mark.slow
def test_settings_page_links_to_the_quarantine_with_its_count(client: Any, with_quarantine: RealAgent) -> None:
    page = get_page(client, PREFIX + "/")
    assert f'href="/network/cluster/quarantine?node={PEER_ID}">Quarantine on gateway-b: 3 …</a>' in page
    with_quarantine.undo()
    assert "Quarantine on" not in get_page(client, PREFIX + "/")


def test_quarantine_list_is_filtered_by_table_and_state(client: Any, with_quarantine: RealAgent) -> None:
    with_quarantine.call("discard", ids=[2], node=PEER_ID)
    page = get_page(client, f"{PAGE}?node={PEER_ID}&table=public.room")
    assert "room 12 deleted" in page
    assert "voucher 8841" not in page
    assert "this list: 1 change" in page
    page = get_page(client, f"{PAGE}?node={PEER_ID}&state=discarded")
    assert "voucher 8842" in page
    assert "voucher 8841" not in page
    assert "Apply again" not in page
    assert "No changes match" in get_page(client, f"{PAGE}?node={PEER_ID}&table=public.none")


@pytest.mark.slow
def test_changes_of_one_row_are_grouped_under_their_table(client: Any, with_database: RealAgent) -> None:
    changes = (
        make_change(number, table="room", old=make_row(1, code="12"), new=make_row(1, code="12", note=str(number)))
        for number in range(1, 208)
    )
    with_database.keep(OWN_ID, *changes, make_change(208), make_change(209, transaction=208))
    page = get_page(client)
    assert page.index(">public.room</a>") < page.index(">public.voucher</a>") < page.index("Discard all")
    assert f'?node={OWN_ID}&row=1">room 12</a> <span class="hsmx-tag">207 changes' in page
    assert 'transaction=208">committed together with 1 other change' in page
    assert "Committed together with" in get_page(client, f"{PAGE}/row?id=208")
    get_page(client, f"{PAGE}?row=1")
    first, *_, last = [arguments for verb, arguments in with_database.calls if verb == "quarantine"]
    assert (first["grouped"], last["row"], last["grouped"]) == (True, 1, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "form"), [("reapply", {"row_id": "1"}), ("many", {"action": "discard", "id": "1"}), ("many/stop", {})]
)
def test_quarantine_filter_is_kept_after_an_action(
    client: Any, with_quarantine: RealAgent, path: str, form: dict[str, str]
) -> None:
    address = f"{PAGE}?node={PEER_ID}&table=public.voucher&state="
    back = get_page(client, address).partition('name="back" value="')[2].partition('"')[0]
    assert client.post(f"{PAGE}/{path}", data={**form, "node": PEER_ID, "back": back}).location == address


@pytest.mark.slow
def test_quarantine_list_is_paginated(client: Any, with_database: RealAgent) -> None:
    with_database.keep(OWN_ID, *(make_change(number) for number in range(1, 121)))
    page = get_page(client)
    requests = []
    for _ in range(5):
        requests += [number for number in range(1, 121) if f"voucher {8840 + number} created" in page]
        if "Next page" not in page:
            break
        following = page.split('">Next page')[0].rpartition('href="')[2]
        page = get_page(client, following)
    assert requests == list(range(1, 121))
    assert "First page" in page


def test_quarantine_of_an_unreachable_gateway_is_shown_as_unknown(client: Any, with_quarantine: RealAgent) -> None:
    with_quarantine.dictate(quarantine=PeerUnavailable("The other gateway does not answer.", "Switch it on."))
    page = get_page(client)
    assert "The data on gateway-b cannot be shown: The other gateway does not answer." in page
    assert ">Show gateway-a<" in page


def test_quarantine_page_explains_that_no_database_is_shared(client: Any, paired: RealAgent) -> None:
    paired.dictate(quarantine=RequestRefused("This gateway's database is not shared.", "Make it ready."))
    assert "database is not shared" in get_page(client)


def test_detail_page_shows_the_values_of_a_quarantined_change(client: Any, with_database: RealAgent) -> None:
    dictate_row(
        with_database,
        make_quarantine_row(
            1,
            operation="update",
            old_row={"id": "8841", "minutes": "30", "note": None},
            new_row={"id": "8841", "minutes": "60", "note": None},
            shortened=True,
        ),
    )
    page = get_page(client, f"{PAGE}/row?id=1")
    assert page.index("minutes") < page.index('<th scope="row">id'), "what differs comes first"
    assert ">30</td>" in page
    assert ">60</td>" in page
    assert "empty (NULL)" in page
    assert "are shortened here" in page


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "id=0", "id=-1", "id=x", "id=1%00", f"id={'9' * 20}", "id=%D9%A1", "id=7"])
def test_unknown_quarantined_change_is_refused(client: Any, with_quarantine: RealAgent, query: str) -> None:
    assert "There is no" in get_page(client, f"{PAGE}/row?{query}", 409)


@pytest.mark.parametrize("text", ["<script>alert(1)</script>", '"><img src=x onerror=alert(1)>', "<b>%(x)s%"])
def test_hostile_values_are_escaped(client: Any, with_database: RealAgent, text: str) -> None:
    dictate_row(with_database, make_quarantine_row(1, text=text, note=text, table_name=text, new_row={text: text}))
    conflict = DataConflict(text, text, kind="changed", wanted={text: text}, present={text: "x"})
    with_database.dictate(reapply=conflict)
    for answer in (
        client.get(PAGE),
        client.get(f"{PAGE}/row?id=1"),
        client.get(f"{PAGE}/many?action=discard&id=1"),
        client.post(f"{PAGE}/reapply", data={"row_id": "1"}),
    ):
        assert answer.status_code in (200, 409)
        assert text not in answer.text
        assert escape(text) in answer.text


@pytest.mark.slow
def test_invalid_queries_cause_no_server_error(client: Any, with_quarantine: RealAgent) -> None:
    long = "table=" + "x" * 5000
    other = "node=" + "c" * 32
    for query in ("node=%00%27", long, "after=-5", "after=nonsense", "state=%3Cb%3E", other):
        assert client.get(f"{PAGE}?{query}").status_code in (200, 409)
    assert all(
        len(arguments.get("table", "")) <= 200 for verb, arguments in with_quarantine.calls if verb == "quarantine"
    )


# ---- making again ----


def test_reapply_button_applies_the_change(client: Any, with_quarantine: RealAgent) -> None:
    answer = client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID})
    assert answer.status_code == 303
    assert with_quarantine.list_states(PEER_ID)[0] == "reapplied"
    assert "The change to voucher 8841 was applied again." in get_page(client, answer.location)


def test_reapplying_a_conflicting_change_shows_both_values_and_changes_nothing(
    client: Any, with_quarantine: RealAgent
) -> None:
    with_quarantine.keep(PEER_ID, make_conflict(1))
    answer = client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID})
    page = unescape(answer.text)
    assert answer.status_code == 409
    assert with_quarantine.list_states(PEER_ID)[0] == "kept"
    assert "Now on gateway-a" in page
    assert ">60</td>" in page
    assert ">90</td>" in page
    assert "The current values on gateway-a will be lost" in page
    assert find_token(page)


def test_overwriting_a_conflicting_row_requires_a_separate_confirmation(
    client: Any, with_quarantine: RealAgent
) -> None:
    with_quarantine.keep(PEER_ID, make_conflict(1))
    seen = find_token(client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID}).text)
    form = {"row_id": "1", "node": PEER_ID, "overwrite": "1", "seen": seen}
    answer = client.post(f"{PAGE}/reapply", data=form)
    assert answer.status_code == 409
    assert "Tick this" in answer.text
    assert not with_quarantine.list_arguments("reapply")[-1]["overwrite"]
    assert client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID, "sure": "y"}).status_code == 409
    assert not with_quarantine.list_arguments("reapply")[-1]["overwrite"], (
        "a tick without having seen the conflict is none"
    )
    assert client.post(f"{PAGE}/reapply", data={**form, "sure": "y"}).status_code == 303
    assert with_quarantine.list_arguments("reapply")[-1] == {
        "row_id": 1,
        "node": PEER_ID,
        "overwrite": True,
        "seen": seen,
    }


def test_overwrite_must_be_confirmed_again_if_the_row_changed_meanwhile(
    client: Any, with_quarantine: RealAgent
) -> None:
    with_quarantine.keep(PEER_ID, make_conflict(1))
    seen = find_token(client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID}).text)
    with_quarantine.keep(PEER_ID, make_conflict(1, minutes="120"))
    form = {"row_id": "1", "node": PEER_ID, "overwrite": "1", "seen": seen, "sure": "y"}
    answer = client.post(f"{PAGE}/reapply", data=form)
    assert answer.status_code == 409
    assert find_token(answer.text) != seen
    assert with_quarantine.list_states(PEER_ID)[0] == "kept"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["gone", "unique", "reference", "rule", "schema"])
def test_overwriting_is_not_offered_if_it_cannot_resolve_the_conflict(
    client: Any, with_quarantine: RealAgent, kind: str
) -> None:
    with_quarantine.dictate(reapply=conflict_of(kind))
    answer = client.post(f"{PAGE}/reapply", data={"row_id": "1", "node": PEER_ID})
    assert answer.status_code == 409
    assert "Overwrite" not in answer.text
    assert "Discard" in answer.text


def test_conflict_survives_serialization() -> None:
    error = error_from_dict(conflict_of().as_dict())
    assert isinstance(error, DataConflict)
    assert (error.kind, error.seen, error.present and error.present["minutes"]) == ("changed", "5" * 64, "90")
    assert error.as_dict() == conflict_of().as_dict()
    big = DataConflict("x", kind="changed", wanted={str(n): "y" * 100000 for n in range(50)})
    assert len(json.dumps(big.as_dict())) < 20000
    assert isinstance(error_from_dict({"code": "conflict", "present": "x", "wanted": [1]}), DataConflict)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/quarantine/reapply", "/quarantine/many", "/quarantine/many/stop", "/verify"])
def test_quarantine_actions_require_a_csrf_token(make_app: Any, with_quarantine: RealAgent, path: str) -> None:
    answer = make_app().test_client().post(PREFIX + path, data={"row_id": "1", "id": "1", "node": PEER_ID})
    assert answer.status_code == 409
    assert "Nothing was done" in answer.text
    assert not {verb for verb, _arguments in with_quarantine.calls} & {"reapply", "sweep", "sweep_stop", "verify"}


def test_viewer_sees_no_quarantine_buttons(make_app: Any, with_quarantine: RealAgent) -> None:
    app: Flask = make_app(permission=lambda action: action == "view", WTF_CSRF_ENABLED=False)
    client = app.test_client()
    for path in (PAGE, f"{PAGE}/row?id=1&node={PEER_ID}", PREFIX + "/verify"):
        page = client.get(path).text.replace('<button class="hsmx-button">Show</button>', "")
        assert "<button" not in page, path
        assert "Discard" not in page, path
    assert client.get(f"{PAGE}/many?action=discard&id=1").status_code == 403
    assert client.post(f"{PAGE}/reapply", data={"row_id": "1"}).status_code == 403
    assert client.get(f"{PAGE}/export?format=csv&node={PEER_ID}").status_code == 200


@pytest.mark.slow
@pytest.mark.parametrize("label", [{"label": "SECRET"}, {}])
def test_all_quarantined_values_are_masked_for_view_only_users(
    make_app: Any, with_database: RealAgent, label: dict[str, str]
) -> None:
    values = {"id": "SECRET", "hash": "SECRET…"}
    text = "voucher SECRET created 11:02:13 UTC on gateway-a"
    row = make_quarantine_row(
        1, text=text, key={"id": "SECRET"}, old_row=values, new_row=values, shortened=True, **label
    )
    dictate_row(with_database, row)
    verified = compared("public.guest")
    verified["result"]["tables"][0]["differing"] = [["SECRET"]]
    swept = NOT_SWEPT | {"action": "reapply", "ended_at": "2030-05-06T07:08:21+00:00", "total": 1, "unfit": 1}
    swept["reasons"] = [{"kind": "changed", "rows": 1, "example": text, "id": 1}]
    with_database.dictate(quarantine_value={"text": "SECRET", "length": 6}, swept=swept, verified=verified)
    with_database.amend("status", data=data_status(verify=verified))
    former = [
        ("reapplied", "The quarantined change to voucher SECRET was applied again on the active gateway", []),
        ("reapplied", "Quarantined changes applied again: 1", ["Conflicts: 1, for example: voucher SECRET exists"]),
        ("reapplied", "1 change made again", ["1 times, such as: voucher SECRET exists"]),
        ("verify_differs", "The data differs", ["public.guest: SECRET"]),
    ]
    event = {"id": 1, "at": "2030-05-06T07:08:21+00:00", "severity": "info", "node": OWN_ID, "user": ""}
    events = [{**event, "kind": kind, "text": text, "evidence": evidence} for kind, text, evidence in former]
    with_database.dictate(events=lambda **_: {"events": events})
    viewer = make_app(permission=lambda action: action == "view").test_client()
    administrator = make_app().test_client()
    pages = ["", "/row?id=1", "/export?format=csv", "/many/progress"]
    rest = ["quarantine", "quarantine/1", "quarantine/export", "quarantine/sweep", "verify"]
    others = [*(f"api/data/{name}" for name in rest), "api/data", "api/status", "verify"]
    for path in (*(PAGE + page for page in pages), *(f"{PREFIX}/{path}" for path in others)):
        assert "SECRET" in get_page(administrator, path), path
        assert "SECRET" not in get_page(viewer, path), path
    assert "SECRET" not in get_page(viewer, f"{PREFIX}/api/events")
    masked = viewer.get(f"{PREFIX}/api/data/quarantine/1").json
    assert masked.keys() >= row.keys()
    assert masked["new_row"] == {"id": "•••", "hash": "•••"}


HOSTILE = "\x1b]0;owned\x07\nroom 12 deleted\u202eexe.\x9b2J<script>"


def test_unicode_bidi_controls_and_html_in_quarantined_values_are_escaped(
    client: Any, with_database: RealAgent
) -> None:
    dictate_row(with_database, make_quarantine_row(1, label=HOSTILE, new_row={"id": "1", "code": HOSTILE}))
    conflict = DataConflict(
        f"voucher {HOSTILE} was changed.",
        kind="changed",
        wanted={"code": HOSTILE},
        present={"code": HOSTILE},
        seen="5" * 64,
    )
    with_database.dictate(reapply=conflict, verified=(verified := compared("public.guest")))
    verified["result"]["tables"][0]["differing"] = [[HOSTILE]]
    answers = [
        client.get(f"{PAGE}?node={OWN_ID}"),
        client.get(f"{PAGE}/row?id=1"),
        client.get(f"{PAGE}/many?action=discard&id=1"),
        client.post(f"{PAGE}/reapply", data={"row_id": "1"}),
        client.get(f"{PREFIX}/verify"),
    ]
    for answer in answers:
        assert r"\u202eexe." in answer.text
        assert "\u202e" not in answer.text
        assert "\x1b" not in answer.text
        assert "&lt;script&gt;" in answer.text
        assert "<script>\n" not in answer.text


# ---- exporting ----


def test_csv_export_contains_every_row_and_no_spreadsheet_formula(client: Any, with_database: RealAgent) -> None:
    with_database.keep(OWN_ID, *map(make_change, range(1, 452)), make_change(7, note="@SUM(A1)"))
    with_database.amend(
        "quarantine", rows=lambda page: [row | {"text": "=1+1"} if row["id"] == 7 else row for row in page["rows"]]
    )
    answer = client.get(f"{PAGE}/export?format=csv")
    assert answer.headers["Content-Disposition"] == 'attachment; filename="quarantine.csv"'
    assert answer.content_type.startswith("text/csv")
    assert answer.headers["Cache-Control"] == "no-store"
    table = list(csv.DictReader(io.StringIO(answer.text)))
    assert [row["id"] for row in table] == [str(number) for number in range(1, 452)]
    assert json.loads(table[0]["new_row"])["code"] == "8841"
    assert table[6]["text"] == "'=1+1"
    assert table[6]["note"] == "'@SUM(A1)"


@pytest.mark.parametrize("guest", [HOSTILE, "Cy;=1+1;", "Di\t=1+1", " =1+1", '",=1+1,"', "Ed\r=1+1"])
def test_export_preserves_guest_text_and_escapes_it_safely(client: Any, with_database: RealAgent, guest: str) -> None:
    dictate_row(with_database, make_quarantine_row(1, text=guest, new_row={"name": guest}))
    table, listed = (client.get(f"{PAGE}/export?format={form}").text for form in ("csv", "json"))
    assert (table + listed).replace("\n", "").isprintable()
    for separator in ",;\t":
        cells = [cell for line in csv.reader(io.StringIO(table), delimiter=separator) for cell in line]
        assert not [cell for cell in cells if cell.lstrip().startswith("=")]
    (line,) = csv.DictReader(io.StringIO(table))
    assert json.loads(line["new_row"]) == json.loads(listed)[0]["new_row"] == {"name": guest}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["csv", "json"])
def test_quarantine_export_retries_a_batch_of_rows_that_the_agent_refused(
    client: Any, with_database: RealAgent, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    """A rate limit or a short outage of the peer must not truncate the exported file."""
    monkeypatch.setattr("flask_hsmx_cluster.quarantine.export.RETRY_INTERVAL_S", 0.0)
    with_database.keep(OWN_ID, *(make_change(number) for number in range(1, 3100)))
    refused = []

    def fail_intermittently(**arguments: Any) -> Any:
        if arguments["after"] and arguments["after"] not in refused:
            refused.append(arguments["after"])
            raise RequestRefused("Too many requests.", "Wait a second.")
        return with_database.call("quarantine", **arguments)

    with_database.dictate(quarantine=fail_intermittently)
    answer = client.get(f"{PAGE}/export?format={form}")
    rows = answer.json if form == "json" else list(csv.DictReader(io.StringIO(answer.text)))
    assert [int(row["id"]) for row in rows] == list(range(1, 3100))
    assert len(refused) == 3


@pytest.mark.slow
@pytest.mark.parametrize("form", ["csv", "json"])
def test_export_does_not_truncate_long_values(client: Any, with_database: RealAgent, form: str) -> None:
    """The values of a row of more than 100 kB are exported in full."""
    old, new = {"id": "2", "photo": "ab…"}, {"id": "2", "photo": "cd…", "note": None}
    shortened = make_quarantine_row(2, shortened=True, old_row=old, new_row=new)
    photos = {"old_row": "abé" * 1500, "new_row": "cd" * 1000}

    def get_value(which: str, offset: int = 0, **_place: object) -> Json:
        return {"text": photos[which][offset : offset + 1000], "length": len(photos[which])}

    with_database.dictate(
        quarantine=make_quarantine_list(make_quarantine_row(1), shortened), quarantine_value=get_value
    )
    answer = client.get(f"{PAGE}/export?format={form}")
    rows = (
        answer.json
        if form == "json"
        else [
            {name: json.loads(text) if name in ("old_row", "new_row") and text else text for name, text in row.items()}
            for row in csv.DictReader(io.StringIO(answer.text))
        ]
    )
    assert rows[1]["old_row"] == {"id": "2", "photo": "abé" * 1500}
    assert rows[1]["new_row"] == {"id": "2", "photo": "cd" * 1000, "note": None}
    assert rows[1]["shortened"] in (False, "false")


def test_export_as_json_is_one_array(client: Any, with_quarantine: RealAgent) -> None:
    answer = client.get(f"{PAGE}/export?format=json&node={PEER_ID}&table=public.voucher")
    assert [row["id"] for row in answer.json] == [1, 2]
    assert client.get(f"{PAGE}/export?format=json&node={OWN_ID}").json == []
    requests = [arguments for verb, arguments in with_quarantine.calls if verb == "quarantine"]
    assert all(request["whole"] for request in requests)


def test_export_errors_are_reported_before_the_download_starts(client: Any, with_quarantine: RealAgent) -> None:
    assert client.get(f"{PAGE}/export?format=exe").status_code == 409
    with_quarantine.dictate(quarantine=PeerUnavailable("The other gateway does not answer."))
    answer = client.get(f"{PAGE}/export?format=csv")
    assert answer.status_code == 502
    assert "Content-Disposition" not in answer.headers


def test_a_refused_action_leads_back_to_the_list(client: Any, with_quarantine: RealAgent) -> None:
    nothing_selected = client.get(f"{PAGE}/many?action=reapply&node={PEER_ID}")
    unknown = client.post(f"{PAGE}/reapply", data={"row_id": "99", "node": PEER_ID})
    for answer in (nothing_selected, unknown):
        assert f'href="{PAGE}?node={PEER_ID}">Back to the list' in answer.text


def test_changes_that_wait_for_earlier_ones_are_explained_once(client: Any, with_quarantine: RealAgent) -> None:
    reason = {"kind": "order", "rows": 2, "id": 2, "example": "An earlier change to room is still in quarantine."}
    ended = {"action": "reapply", "ended_at": "2026-05-31T12:00:00+00:00", "unfit": 2, "reasons": [reason]}
    with_quarantine.dictate(swept=NOT_SWEPT | ended)
    assert get_page(client).count("An earlier change to") == 1
