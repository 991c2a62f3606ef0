"""Requests that are generated from the OpenAPI document."""

import os
from functools import partial
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis.errors import Unsatisfiable

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.membership.nodes import parse_link_endpoints
from flask_hsmx_cluster.web import api

from ..web.conftest import PREFIX, compiled, lend, make_app, socket_path, with_database
from ..web.database import make_change
from ..web.real_agent import OWN_ID, RealAgent
from ..web.renewing import DictatedRenewal
from ..web.scenes import list_successes

__all__ = ["compiled", "lend", "make_app", "socket_path", "with_database"]

schemathesis = pytest.importorskip("schemathesis")

#: Generated requests per operation. For a longer run: HSMX_REST_EXAMPLES=500 tests/run fuzz
EXAMPLES = int(os.environ.get("HSMX_REST_EXAMPLES", "6"))
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
    "response_headers_conformance",
    "negative_data_rejection",
)


def list_replies() -> dict[str, Any]:
    """Three handlers check more than their requests' types, so their stand-ins must too."""
    successes = list_successes()

    def take_over(by: str) -> object:
        if not by.strip():
            raise RequestRefused("A name is missing.")
        return {"by": by}

    def join(verb: str, ends: Any, **_others: object) -> object:
        parse_link_endpoints(ends)
        return successes[verb]

    return successes | {"take_over": take_over} | {verb: partial(join, verb) for verb in ("join", "join_preview")}


@pytest.mark.parametrize("mode", ["POSITIVE", "NEGATIVE"])
@pytest.mark.parametrize("permission", [True, False], ids=["allowed", "forbidden"])
def test_requests_generated_from_the_openapi_document_get_only_documented_responses(
    make_app: Any, with_database: RealAgent, mode: str, permission: bool
) -> None:
    is_allowed = [True]
    app = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: is_allowed[0])
    with_database.keep(OWN_ID, make_change(1))
    with_database.dictate(**list_replies())
    DictatedRenewal(with_database)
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
            before = len(with_database.calls)
            response = case.call()
            case.validate_response(response, checks=checks)
            if not permission:
                assert response.status_code == 403 or (response.status_code == 404 and "{" in case.path)
                assert len(with_database.calls) == before

        try:
            send_case()
        except Unsatisfiable:  # a request without arguments has no invalid form
            assert mode == "NEGATIVE"
            assert not operation.body
    assert tried >= len(api.OPERATIONS) / 2
