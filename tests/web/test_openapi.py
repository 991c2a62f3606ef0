"""The OpenAPI document lists every route, and every response matches it."""

import json
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.core.rpc.request import Argument
from flask_hsmx_cluster.web import api

from .conftest import PREFIX
from .database import make_change
from .examples import ENDS
from .real_agent import OWN_ID, PEER_ID, Json, RealAgent
from .renewing import DictatedRenewal
from .replies import CODE, make_cluster_settings
from .scenes import FEATURE_SUPPORT, list_successes

#: The changes that the lifecycle really makes. The replies to the others are dictated.
REAL = {
    "propose",
    "restore_revision",
    "failover",
    "maintenance",
    "verify",
    "repair_data",
    "sweep",
    "sweep_stop",
    "reapply",
    "discard",
    "leave",
    "create",
}
FREE_ADDRESS = {"address": "10.0.0.101/24", "port": "lan0"}
HEADERS = {"X-HSMX-Cluster": "1"}


@pytest.fixture
def schemathesis() -> Any:
    return pytest.importorskip("schemathesis")


@pytest.fixture
def document(client: Any) -> Json:
    answer = client.get(f"{PREFIX}/api/openapi.json")
    assert answer.status_code == 200
    content: Json = answer.json
    return content


def test_openapi_document_lists_exactly_the_rest_routes(app: Flask, document: Json) -> None:
    rules = {
        (rule.rule.removeprefix(f"{PREFIX}/api").replace("<int:row_id>", "{row_id}"), method)
        for rule in app.url_map.iter_rules()
        if rule.rule.startswith(f"{PREFIX}/api")
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}
    }
    documented = {(path, method.upper()) for path, methods in document["paths"].items() for method in methods}
    assert documented == rules == {(f"/{path}", method) for path, method in api.OPERATIONS}
    assert document["servers"] == [{"url": f"{PREFIX}/api"}]


@pytest.mark.slow
def test_openapi_document_is_valid(schemathesis: Any, document: Json) -> None:
    assert schemathesis.openapi.from_dict(document).validate() is None
    names = [operation["operationId"] for methods in document["paths"].values() for operation in methods.values()]
    assert len(names) == len(set(names))


def test_openapi_document_needs_the_view_permission(make_app: Any) -> None:
    checked_actions: list[str] = []
    client = make_app(permission=lambda action: checked_actions.append(action) or False).test_client()
    answer = client.get(f"{PREFIX}/api/openapi.json")
    assert answer.status_code == 403
    assert answer.json["error"]["code"] == "not_allowed"
    assert checked_actions == ["view"]


def is_valid_value(argument: Argument, value: object) -> bool:
    try:
        values.read(argument.hint, value)
    except ValueError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("path", [verb.rest.split()[1] for verb in VERBS.values() if verb.rest.startswith("POST")])
def test_documented_arguments_match_those_that_the_agent_accepts(path: str, document: Json) -> None:
    """The document has the agent's required arguments, bounds and choices."""
    verb = api.OPERATIONS[path, "POST"].name
    table = VERBS[verb].arguments
    operation = document["paths"][f"/{path}"]["post"]
    body = operation["requestBody"]["content"]["application/json"]["schema"]
    assert set(body["properties"]) == set(table)
    assert set(body["required"]) == {name for name, argument in table.items() if argument.required}
    assert (operation["x-permission"] == "administer") == VERBS[verb].changes
    for name, schema in body["properties"].items():
        lowest = schema.get("minimum")
        highest = schema.get("maximum")
        longest = schema.get("maxLength")
        for value, is_valid in (
            (lowest, True),
            (highest, True),
            (lowest is not None and lowest - 1, False),
            (highest is not None and highest + 1, False),
            ("a" * (longest or 0), True),
            ("a" * ((longest or 0) + 1), False),
        ):
            if (
                value not in (None, False)
                and isinstance(value, int) == (lowest is not None)
                and (longest is not None or not isinstance(value, str))
            ):
                assert is_valid_value(table[name], value) is is_valid, (name, value)
        for value in schema.get("enum", ()):
            assert is_valid_value(table[name], value), (name, value)


@pytest.mark.slow
def test_rest_replies_throughout_a_cluster_lifecycle_match_the_openapi_document(
    schemathesis: Any, client: Any, with_database: RealAgent, document: Json
) -> None:
    schema = schemathesis.openapi.from_dict(document)
    successes = list_successes()
    with_database.dictate(**{verb: reply for verb, reply in successes.items() if verb not in REAL})
    with_database.keep(OWN_ID, make_change(1), make_change(3))
    with_database.keep(PEER_ID, make_change(2))
    DictatedRenewal(with_database)
    settings = {**with_database.settings, "advanced": {"announce_refresh_s": 50}}
    readable = [path for path, method in api.OPERATIONS if method == "GET" and "{" not in path]
    requests: list[tuple[str, Json | None]] = [
        ("take-over", {"by": "night manager"}),
        ("agent/restart", {"within_s": 20}),
        *((path, None) for path in readable if path != "history/incident"),
        ("data/quarantine/1", None),
        ("preflight", {"settings": settings}),
        ("settings", {"settings": settings, "base_revision": with_database.revision}),
        ("aliases", {"lines": "10.0.0.7-9", "port": "lan0"}),
        ("failover", {}),
        ("failover", {}),
        ("history/incident", None),  # a new pair has none
        ("maintenance", {"on": True}),
        ("maintenance", {"on": False}),
        ("renewal/begin", {"kind": "certificate"}),
        ("renewal/look", {}),
        ("renewal/end", {}),
        ("revisions/restore", {"revision": with_database.revision}),
        ("settings/revert", {}),
        ("settings/confirm", {}),
        *(post for support in FEATURE_SUPPORT for post in support.REST_POSTS),
        ("data/verify", {}),
        ("data/repair", {}),
        ("data/quarantine/sweep", {"action": "discard", "ids": [3]}),
        ("data/quarantine/sweep-stop", {}),
        ("data/quarantine/reapply", {"row_id": 2, "node": PEER_ID}),
        ("data/quarantine/discard", {"ids": [1]}),
        ("data/aside/delete", {"name": "hsmx_cluster_aside"}),
        ("files/archives/delete", {"name": "portal/000001-2030-05-06T07.08.09Z"}),
        ("files/sync", {}),
        ("files/allow-deletions", {"tree": "portal"}),
        ("pppoe", {"name": "isp", "connect": True}),
        ("notify/test", {"name": "noc"}),
        ("resolve-conflict", {"keep": "mine"}),
        ("pairing-code", {}),
        ("leave", {"force": True}),
        ("create", {"settings": {**make_cluster_settings(paired=False), "virtual_ips": [FREE_ADDRESS]}}),
        ("leave", {}),
        ("join-preview", {"address": "192.168.254.2", "code": CODE, "ends": ENDS}),
        ("join", {"address": "192.168.254.2", "code": CODE, "ends": ENDS}),
        ("status", None),
        ("settings", None),
    ]
    covered = set()
    for path, body in requests:
        if path in ("failover", "maintenance", "data/verify") and body != {"on": False}:
            with_database.pair.wait_until_ready()
        url = f"{PREFIX}/api/{path}"
        answer = client.get(url) if body is None else client.post(url, json=body, headers=HEADERS)
        assert answer.status_code == 200, (path, answer.text)
        known = "data/quarantine/{row_id}" if path == "data/quarantine/1" else path
        method = "GET" if body is None else "POST"
        covered.add((known, method))
        schema[f"/{known}"][method].validate_response(schemathesis.Response.from_any(answer))
    uncalled = set(api.OPERATIONS) - covered - {("replace", "POST")}
    assert not uncalled, "Add each to the list `requests` above, as its path and a valid body."


def test_cross_site_requests_are_refused(client: Any, standalone: RealAgent) -> None:
    for path, method in api.OPERATIONS:
        if method == "POST":
            for options in ({"json": {}}, {"data": "{}", "content_type": "text/plain", "headers": HEADERS}):
                answer = client.post(f"{PREFIX}/api/{path}", **options)
                assert answer.status_code == 403, path
                assert json.loads(answer.data)["error"]["remedy"], path
    assert standalone.calls == []
