"""REST reads addresses, lists and times as the pages do."""

from typing import Any

import pytest
from flask.testing import FlaskClient

from .conftest import PREFIX
from .examples import ROWS, TABLE
from .real_agent import RealAgent


def post(client: FlaskClient, path: str, **body: Any) -> Any:
    return client.post(f"{PREFIX}/api/{path}", json=body, headers={"X-HSMX-Cluster": "1"})


@pytest.mark.slow
def test_alias_list_is_imported(client: FlaskClient, editable: RealAgent, make_app: Any) -> None:
    viewer = make_app(permission=lambda action: action == "view").test_client()
    assert post(viewer, "aliases", lines=TABLE).status_code == 403
    assert post(client, "aliases", lines=TABLE, dry_run=True).json["aliases"] == [{**row, "line": 3} for row in ROWS]
    assert "aliases" not in editable.settings
    revision = editable.revision
    assert post(client, "aliases", lines=TABLE).json["revision"] == revision + 1
    assert editable.settings["aliases"] == ROWS


@pytest.mark.slow
def test_addresses_in_settings_are_normalised(client: FlaskClient, editable: RealAgent) -> None:
    wanted = editable.settings
    wanted["advanced"]["heartbeat_ms"] = "200ms"
    wanted["aliases"] = [
        {"address": "10.0.0.7 255.255.255.0", "port": "LAN0", "note": "<web>"},
        {"address": "10.0.0.8 /24 @lan0", "note": "<web>"},
    ]
    wanted["routes"] = [{"destination": "10.77.0.0 255.255.0.0", "via": "\u00a010.0.0.9"}]
    assert post(client, "settings", settings=wanted, base_revision=editable.revision).status_code == 200
    assert editable.settings["aliases"] == ROWS
    assert editable.settings["advanced"]["heartbeat_ms"] == 200
    assert editable.settings["routes"] == [{"destination": "10.77.0.0/16", "via": "10.0.0.9", "port": None}]
    wanted["aliases"][1]["port"] = "back0"
    (finding,) = post(client, "settings", settings=wanted, base_revision=editable.revision).json["error"]["findings"]
    assert finding["field"] == "aliases.1.address"
    assert "Two interfaces" in finding["text"]


@pytest.mark.slow
def test_alias_range_in_settings_is_expanded(client: FlaskClient, editable: RealAgent) -> None:
    wanted = {**editable.settings, "aliases": [{"address": "10.0.0.7-8/24 @lan0", "note": "<web>"}]}
    assert post(client, "settings", settings=wanted, base_revision=editable.revision).status_code == 200
    assert editable.settings["aliases"] == ROWS
    wanted["aliases"] = [{"address": "10.1.0.1-10.1.7.0", "port": "lan0"}] * 2000
    assert post(client, "settings", settings=wanted, base_revision=editable.revision).status_code == 422


def test_rest_api_converts_a_duration_with_a_unit_to_seconds(client: FlaskClient, editable: RealAgent) -> None:
    assert post(client, "maintenance", on=True, duration_s="5min").status_code == 200
    assert ("maintenance", {"on": True, "duration_s": 300}) in editable.calls
