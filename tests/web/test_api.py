"""The REST API."""

from typing import Any

import pytest

from .calls import HEADERS, post
from .conftest import PREFIX
from .database import make_change, make_conflict, make_room_deletion
from .examples import ENDS
from .real_agent import PEER_ID, RealAgent
from .replies import CODE, compared, make_cluster_settings, make_event_list


@pytest.mark.parametrize("path", ["status", "settings", "ports", "peer-ports", "events"])
def test_get_requests_return_the_agents_replies(client: Any, paired: RealAgent, path: str) -> None:
    answer = client.get(f"{PREFIX}/api/{path}")
    assert answer.status_code == 200
    assert answer.json == paired.last_result


def test_rest_events_are_paginated(client: Any, paired: RealAgent) -> None:
    paired.dictate(events=make_event_list)
    events = client.get(f"{PREFIX}/api/events?limit=3&before=50").json["events"]
    assert [event["id"] for event in events] == [49, 48, 47]
    client.get(f"{PREFIX}/api/events?limit=500")
    assert paired.calls[-1] == ("events", {"limit": 500})


@pytest.mark.parametrize(
    "query",
    [
        "events?limit=501",
        "events?limit=0",
        "events?limit=false",
        "events?limit=",
        "events?limit=1.5",
        "events?limit=¹",
        "events?before=null",
        "events?before=0",
        "events?before=9&before=8",
        "firewall?" + "&".join(["peer=10.0.0.9"] * 9),
        "firewall?peer=" + "a" * 65,
        "data/quarantine?after=x",
        "data/quarantine?limit=-1",
        "data/quarantine?limit=0",
        "data/quarantine?limit=201",
        "data/quarantine?after=99999999999999999999999",
        "data/quarantine?state=lost",
        "data/quarantine?table=" + "a" * 201,
        "data/quarantine?batch=" + "0" * 31,
        "data/quarantine?node=" + "c" * 33,
        "data/quarantine/1?node=" + "c" * 33,
        "data/quarantine/export?format=x",
        "data/quarantine/export?table=" + "a" * 201,
        "data/quarantine/export?batch=" + "0" * 41,
    ],
)
def test_query_that_violates_its_schema_is_refused(client: Any, paired: RealAgent, query: str) -> None:
    """Clamping or ignoring a mistyped limit or filter would return the wrong rows."""
    answer = client.get(f"{PREFIX}/api/{query}")
    name = query.partition("?")[2].partition("=")[0]
    assert answer.status_code == 400, answer.text
    assert answer.json["error"]["message"].startswith(f"{name} "), answer.text
    assert paired.calls == []


def test_unknown_query_parameters_are_ignored(client: Any, paired: RealAgent) -> None:
    assert client.get(f"{PREFIX}/api/events?limit=3&_=1700000000").status_code == 200


def test_permission_is_checked_before_query_parameters_are_validated(make_app: Any, paired: RealAgent) -> None:
    client = make_app(permission=lambda action: False).test_client()
    assert client.get(f"{PREFIX}/api/events?limit=0").status_code == 403


def test_rest_api_accepts_any_value_in_the_required_csrf_header(client: Any, editable: RealAgent) -> None:
    """A cross-site page cannot send even an empty header without a CORS preflight."""
    for value in ("", "1"):
        answer = client.post(f"{PREFIX}/api/maintenance", json={"on": False}, headers={"X-HSMX-Cluster": value})
        assert answer.status_code == 200


@pytest.mark.slow
def test_cluster_lifecycle_works_through_rest(client: Any, invited: RealAgent) -> None:
    settings = {**make_cluster_settings(paired=False), "virtual_ips": [{"address": "10.0.0.101/24", "port": "lan0"}]}
    assert post(client, "create", settings=settings).json["revision"] == 1
    assert post(client, "pairing-code").json["expires_in_s"] == 600
    assert post(client, "leave", force=True).json == {"left": True, "peer_informed": False}
    ends = ENDS
    code = invited.pair.b.call("pairing_code")["code"]
    assert post(client, "join", address="192.168.254.2", code=code, ends=ends).json["peer"] == "gateway-b"
    invited.pair.wait_until_ready()
    assert post(client, "failover").json["to"] == "gateway-a"
    invited.pair.wait_until_ready()
    assert post(client, "maintenance", on=True, duration_s=600).json == {"on": True, "left_s": 600}
    revision = invited.revision
    settings = {**invited.settings, "advanced": {"announce_refresh_s": 50}}
    assert post(client, "settings", settings=settings, base_revision=revision).json["revision"] == revision + 1
    assert not [each for each in post(client, "preflight", settings=settings).json["findings"] if each["blocking"]]


def test_rest_error_lists_the_validation_findings(client: Any, editable: RealAgent) -> None:
    settings = editable.settings
    settings["advanced"]["heartbeat_ms"] = 2000
    answer = post(client, "settings", settings=settings, base_revision=editable.revision)
    assert answer.status_code == 422
    assert answer.json["error"]["findings"][0]["field"] == "advanced.lease_s"


@pytest.mark.parametrize(
    ("path", "body", "code"),
    [
        ("settings", {"settings": make_cluster_settings(), "base_revision": 0}, 409),
        ("settings", {"settings": [], "base_revision": 1}, 400),
        ("settings", {"settings": {}, "base_revision": 1}, 422),
        ("settings", {"settings": make_cluster_settings(), "base_revision": "1"}, 400),
        ("settings", {"settings": {**make_cluster_settings(), "nodes": [{}] * 9}, "base_revision": 1}, 422),
        ("failover", {"hurry": True}, 400),
        ("maintenance", {"on": "yes"}, 400),
        ("join", {"address": ["x"], "code": "x", "ends": {}}, 400),
        ("leave", {"force": 1}, 400),
        ("data/quarantine/reapply", {"row_id": "1"}, 400),
        ("data/quarantine/reapply", {"row_id": True}, 400),
        ("data/quarantine/discard", {"ids": "all"}, 400),
    ],
)
def test_malformed_rest_request_bodies_are_refused(
    client: Any, editable: RealAgent, path: str, body: Any, code: int
) -> None:
    answer = post(client, path, **body)
    assert answer.status_code == code
    assert answer.json["error"]["message"]


# ---- the shared data ----


@pytest.mark.slow
def test_rest_data_routes_return_the_replication_status_and_quarantined_changes(
    client: Any, with_database: RealAgent
) -> None:
    with_database.keep(PEER_ID, make_change(1), make_room_deletion(2))
    with_database.dictate(verified=compared("public.voucher"))
    get = lambda path: client.get(f"{PREFIX}/api/data{path}")  # noqa: E731
    assert get("").json == with_database.last_result["data"]
    assert [count["waiting"] for count in get("").json["quarantine"]] == [0, 2]
    assert set(get("/coverage").json) == {"replicable", "counts", "tables", "warnings"}
    assert get(f"/quarantine?node={PEER_ID}&table=public.room").json["total"] == 1
    assert get(f"/quarantine/2?node={PEER_ID}").json == with_database.call("quarantine_row", row_id=2, node=PEER_ID)
    assert get("/verify").json == compared("public.voucher")
    assert [row["id"] for row in get(f"/quarantine/export?node={PEER_ID}").json] == [1, 2]
    assert get(f"/quarantine/export?format=csv&node={PEER_ID}").text.startswith("id,text,")


@pytest.mark.slow
def test_quarantined_changes_are_reapplied_and_discarded(client: Any, with_database: RealAgent) -> None:
    with_database.keep(PEER_ID, make_conflict(1), make_change(2))
    answer = post(client, "data/quarantine/reapply", row_id=1, node=PEER_ID)
    assert answer.status_code == 409
    assert answer.json["error"]["code"] == "conflict"
    assert answer.json["error"]["present"]["minutes"] == "90"
    assert answer.json["error"]["can_overwrite"]
    conflict_token = answer.json["error"]["seen"]
    again = {"row_id": 1, "node": PEER_ID, "overwrite": True, "seen": conflict_token}
    assert post(client, "data/quarantine/reapply", **again).json["made"]
    assert post(client, "data/quarantine/discard", ids=[2], node=PEER_ID).json == {"discarded": 1}
    assert post(client, "data/verify").json["began_at"]


@pytest.mark.slow
def test_only_a_dead_peer_is_replaced(client: Any, paired: RealAgent) -> None:
    assert post(client, "replace").status_code == 409
    paired.pair.b.power_off()
    answer = post(client, "replace").json
    assert (answer["replaced"], answer["expires_in_s"], len(answer["code"])) == ("gateway-b", 600, len(CODE))


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    ["/quarantine?node=c", "/quarantine/7", "/quarantine/export?node=c"],
)
def test_malformed_data_requests_are_refused(client: Any, paired: RealAgent, path: str) -> None:
    answer = client.get(f"{PREFIX}/api/data{path}")
    assert answer.status_code == 409
    assert answer.json["error"]["message"]


def test_data_routes_fail_without_the_agent(client: Any) -> None:
    for path in ("", "/quarantine", "/quarantine/1", "/quarantine/export", "/verify"):
        answer = client.get(f"{PREFIX}/api/data{path}")
        assert answer.status_code == 503
        assert answer.json["error"]["code"] == "agent_unavailable"


@pytest.mark.slow
@pytest.mark.parametrize("data", [b"{", b"[1]", b"\xff\xfe", b"[" * 30000, b'{"on": ' + b"1" * 70000 + b"}", b"null"])
def test_body_that_is_not_a_json_object_is_refused(client: Any, paired: RealAgent, data: bytes) -> None:
    answer = client.post(f"{PREFIX}/api/maintenance", data=data, content_type="application/json", headers=HEADERS)
    assert answer.status_code == 400
    assert paired.calls == []


def test_rest_requests_fail_without_the_agent(client: Any) -> None:
    answer = client.get(f"{PREFIX}/api/status")
    assert answer.status_code == 503
    assert answer.json["error"]["code"] == "agent_unavailable"
    assert answer.json["error"]["remedy"]


def test_status_json_returns_the_status(client: Any, paired: RealAgent) -> None:
    status = client.get(PREFIX + "/status.json").json
    assert status["node"]["name"] == "gateway-a"
    assert "parts" not in status
    parts = client.get(PREFIX + "/status.json?parts=1").json["parts"]
    assert "Guests are online and protected" in parts["headline"]
    assert "<svg" in parts["diagram"]


def test_status_json_reports_a_missing_agent(client: Any) -> None:
    assert client.get(PREFIX + "/status.json").json["error"]["code"] == "agent_unavailable"
    answer = client.get(PREFIX + "/status.json?parts=1")
    assert answer.status_code == 503
    assert "not running" in answer.json["parts"]["headline"]


def test_a_body_that_is_too_long_is_refused_in_json(client: Any, paired: RealAgent) -> None:
    client.application.config["MAX_CONTENT_LENGTH"] = 50
    for size, remedy in ((2**20, "Content-Length"), (50, "MAX_CONTENT_LENGTH")):
        answer = post(client, "aliases", lines="x" * size)
        assert answer.status_code == 413
        assert remedy in answer.json["error"]["remedy"]
