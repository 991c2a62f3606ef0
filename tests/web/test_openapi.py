"""The OpenAPI document lists every route, and every response matches it."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis.errors import Unsatisfiable

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.core.node import control_server
from flask_hsmx_cluster.core.rpc.request import Argument, ControlRequest
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.firewall.manager import _parse_peer_addresses as named_peers
from flask_hsmx_cluster.web import api

from .conftest import PREFIX
from .fake_agent import (
    CODE,
    FEATURE_SUPPORT,
    OWN_ID,
    PEER_ID,
    FakeAgent,
    Json,
    data_status,
    make_archive,
    make_cluster_settings,
    make_quarantine_row,
)

schemathesis = pytest.importorskip("schemathesis")

#: Generated requests per operation. For a longer run: HSMX_REST_EXAMPLES=500 tests/run web
EXAMPLES = int(os.environ.get("HSMX_REST_EXAMPLES", "6"))
HEADERS = {"X-HSMX-Cluster": "1"}
REQUESTS = {request.wire_name: request for request in ControlRequest.__subclasses__()}


class StrictAgent(FakeAgent):
    """A fake agent that checks arguments as the real one does."""

    def answer(self, line: bytes) -> Json:
        try:
            verb, arguments, _user = control_server._parse_request(line)
            REQUESTS[verb].from_json(arguments)
        except ClusterError as error:
            return {"ok": False, "error": error.as_dict()}
        return super().answer(line)

    def verb_firewall(self, peers: list[str]) -> Json:
        return super().verb_firewall([str(peer.address) for peer in named_peers(peers)])

    def verb_resolve_conflict(self, keep: str) -> Json:
        self.conflict = self.conflict or {"settings": make_cluster_settings()}
        return super().verb_resolve_conflict(keep)

    def verb_aside_delete(self, name: str, node: str = "") -> Json:
        self.aside[self._resolve_node_id(node)] = [{**make_archive(), "name": name}]
        return super().verb_aside_delete(name, node)


@pytest.fixture
def agent(socket_path: Path) -> Iterator[FakeAgent]:
    with StrictAgent().listening(socket_path) as agent:
        yield agent


def reset_agent(agent: FakeAgent) -> None:
    """Restore the state that requests may have changed."""
    agent.form()
    agent.data = data_status()
    agent.quarantine = {OWN_ID: [make_quarantine_row(1)], PEER_ID: [make_quarantine_row(2)]}
    agent.aside = {OWN_ID: [make_archive()], PEER_ID: []}
    agent.renewing.renewal = None


@pytest.fixture
def document(client: Any, agent: FakeAgent) -> Json:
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


def test_openapi_document_is_valid(document: Json) -> None:
    assert schemathesis.openapi.from_dict(document).validate() is None
    names = [operation["operationId"] for methods in document["paths"].values() for operation in methods.values()]
    assert len(names) == len(set(names))


def test_openapi_document_needs_the_view_permission(make_app: Any, agent: FakeAgent) -> None:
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


def test_rest_replies_throughout_a_cluster_lifecycle_match_the_openapi_document(
    client: Any, agent: FakeAgent, document: Json
) -> None:
    schema = schemathesis.openapi.from_dict(document)
    reset_agent(agent)
    agent.phase = "holding"
    ends = {"sync": {"port": "sync0", "address": "192.168.254.1/30"}}
    requests: list[tuple[str, Json | None]] = [
        ("take-over", {"by": "night manager"}),
        ("agent/restart", {"within_s": 20}),
        *((path, None) for path, method in api.OPERATIONS if method == "GET" and "{" not in path),
        ("data/quarantine/1", None),
        ("preflight", {"settings": make_cluster_settings()}),
        ("settings", {"settings": make_cluster_settings(), "base_revision": 1}),
        ("aliases", {"lines": "10.0.0.7-9", "port": "lan0"}),
        ("failover", {}),
        ("failover", {}),
        ("maintenance", {"on": True}),
        ("maintenance", {"on": False}),
        ("renewal/begin", {"kind": "certificate"}),
        ("renewal/look", {}),
        ("renewal/end", {}),
        ("revisions/restore", {"revision": 1}),
        ("settings/revert", {}),
        ("settings/confirm", {}),
        *(post for support in FEATURE_SUPPORT for post in support.REST_POSTS),
        ("data/verify", {}),
        ("data/repair", {}),
        ("data/quarantine/sweep", {"action": "discard", "upto": 5}),
        ("data/quarantine/sweep-stop", {}),
        ("data/quarantine/reapply", {"row_id": 2, "node": PEER_ID}),
        ("data/quarantine/discard", {"ids": [1]}),
        ("data/aside/delete", {"name": "hsmx_cluster_aside"}),
        ("files/sync", {}),
        ("files/allow-deletions", {"tree": "portal"}),
        ("pppoe", {"name": "isp", "connect": True}),
        ("notify/test", {"name": "noc"}),
        ("resolve-conflict", {"keep": "mine"}),
        ("pairing-code", {}),
        ("leave", {"force": True}),
        ("create", {"settings": make_cluster_settings(paired=False)}),
        ("leave", {}),
        ("join-preview", {"address": "192.168.254.2", "code": CODE, "ends": ends}),
        ("join", {"address": "192.168.254.2", "code": CODE, "ends": ends}),
        ("status", None),
        ("settings", None),
    ]
    covered = set()
    for path, body in requests:
        url = f"{PREFIX}/api/{path}"
        answer = client.get(url) if body is None else client.post(url, json=body, headers=HEADERS)
        assert answer.status_code == 200, (path, answer.text)
        known = "data/quarantine/{row_id}" if path == "data/quarantine/1" else path
        method = "GET" if body is None else "POST"
        covered.add((known, method))
        schema[f"/{known}"][method].validate_response(_response(answer))
    assert set(api.OPERATIONS) - covered <= {("replace", "POST")}


def _response(answer: Any) -> Any:
    return schemathesis.Response.from_any(answer)


CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
    "response_headers_conformance",
    "negative_data_rejection",
)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["POSITIVE", "NEGATIVE"])
@pytest.mark.parametrize("permission", [True, False], ids=["allowed", "forbidden"])
def test_requests_generated_from_the_openapi_document_get_only_documented_responses(
    make_app: Any, agent: FakeAgent, mode: str, permission: bool
) -> None:
    is_allowed = [True]
    app = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: is_allowed[0])
    reset_agent(agent)
    schema = schemathesis.openapi.from_wsgi(f"{PREFIX}/api/openapi.json", app)
    is_allowed[0] = permission
    checks = [getattr(schemathesis.checks, name) for name in CHECKS]
    tried = 0
    for parsed in schema.get_all_operations():
        operation = parsed.ok()
        generation = getattr(schemathesis.GenerationMode, mode)

        @settings(
            max_examples=EXAMPLES if permission else 1,
            derandomize=True,
            database=None,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(case=operation.as_strategy(generation_mode=generation))
        def send_case(case: Any) -> None:
            nonlocal tried
            tried += 1
            before = len(agent.calls)
            response = case.call()
            case.validate_response(response, checks=checks)
            if not permission:
                assert response.status_code == 403 or (response.status_code == 404 and "{" in case.path)
                assert len(agent.calls) == before
            elif len(agent.calls) > before:
                reset_agent(agent)

        try:
            send_case()
        except Unsatisfiable:  # a request without arguments has no invalid form
            assert mode == "NEGATIVE"
            assert not operation.body
    assert tried >= len(api.OPERATIONS) / 2


def test_cross_site_requests_are_refused(client: Any, agent: FakeAgent) -> None:
    reset_agent(agent)
    for path, method in api.OPERATIONS:
        if method == "POST":
            for options in ({"json": {}}, {"data": "{}", "content_type": "text/plain", "headers": HEADERS}):
                answer = client.post(f"{PREFIX}/api/{path}", **options)
                assert answer.status_code == 403, path
                assert json.loads(answer.data)["error"]["remedy"], path
    assert agent.calls == []
