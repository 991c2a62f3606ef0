"""A misspelt key is refused by name, and a program's own key is ignored, wherever in the arguments it is."""

from typing import Any

import pytest

from flask_hsmx_cluster.core.settings.model import Settings, to_dict
from flask_hsmx_cluster.settings.rest_input import MAX_IGNORED, drop_custom_keys

from ..compatibility.surface import make_example_settings
from .calls import post
from .real_agent import RealAgent
from .replies import make_cluster_settings


@pytest.mark.parametrize(
    ("wrong", "text", "remedy"),
    [
        ({"alias": []}, "'alias' in settings.", "'aliases'?"),
        ({"advanced": {"hearbeat_ms": 200}}, "'hearbeat_ms' in settings.advanced.", "'heartbeat_ms'?"),
        ({"routes": [{}, {"vai": ""}]}, "'vai' in settings.routes.1.", "'via'?"),
        ({"routes": [{"pory": ""}]}, "'pory' in settings.routes.0.", "'port'?"),
        ({"virtualIPs": []}, "'virtualIPs' in settings.", "'virtual_ips'?"),
        ({"static_routes": []}, "'static_routes' in settings.", "'routes'?"),
        ({"advanced": {"lease_s": 2, "lease": 3}}, "'lease' in settings.advanced.", "'lease_s'?"),
        ({"advanced": {"heartbeat_s": 1}}, "'heartbeat_s' in settings.advanced.", "'heartbeat_ms'?"),
        ({"advanced": {"prefered": ""}}, "'prefered' in settings.advanced.", "'preferred'?"),
        ({"links": [{"ends": {"a": {"PORT": ""}}}]}, "'PORT' in settings.links.0.ends.a.", "'port'?"),
        ({"pppoe": [{"pasword": "s3cret"}]}, "'pasword' in settings.pppoe.0.", "'password'?"),
        ({"notify": [{"recipient": []}]}, "'recipient' in settings.notify.0.", "'recipients'?"),
    ],
)
def test_misspelt_key_in_settings_is_refused(
    client: Any, paired: RealAgent, wrong: dict[str, Any], text: str, remedy: str
) -> None:
    for path in ("settings", "preflight", "create"):
        answer = post(client, path, settings=make_cluster_settings() | wrong)
        (finding,) = answer.json["error"]["findings"]
        assert finding["text"].endswith(text)
        assert finding["remedy"].endswith(remedy)
        assert answer.status_code == 422
        assert "s3cret" not in answer.text
        assert not paired.calls


def test_misspelt_key_in_join_addresses_is_refused(client: Any, standalone: RealAgent) -> None:
    answer = post(client, "join", ends={"sync": {"adress": "192.168.254.2/30"}})
    assert answer.status_code == 422
    assert "'adress' in ends.sync" in answer.text


def test_fetched_settings_can_be_posted_unchanged() -> None:
    for settings in make_example_settings().values():
        assert drop_custom_keys(to_dict(settings), Settings, "settings") == []


OWN_KEYS = (
    "comment description id site owner label tags host sort address_id updated_at managed_by revision "
    "version meta _aliases $schema x-hotel"
)


@pytest.mark.parametrize("key", [*OWN_KEYS.split(), ""])
def test_unknown_key_in_a_request_body_is_dropped_at_any_nesting_depth(key: str) -> None:
    for settings in make_example_settings().values():
        data = to_dict(settings)
        lists = [rows for rows in data.values() if isinstance(rows, list)]
        for record in (data, data["advanced"], *(row for rows in lists for row in rows)):
            record[key] = "mine"
        assert {f"settings.{key}", f"settings.nodes.*.{key}"} <= set(drop_custom_keys(data, Settings, "settings"))
        assert data == to_dict(settings)


def test_short_unknown_json_key_resembling_a_supplied_key_is_not_treated_as_a_typo() -> None:
    assert drop_custom_keys({"nodes": [], "notes": []}, Settings, "settings") == ["settings.notes"]


@pytest.mark.slow
def test_custom_keys_are_listed_in_the_reply_and_not_sent_to_the_agent(client: Any, paired: RealAgent) -> None:
    current = client.get("/network/cluster/api/settings").json
    settings = current["settings"] | {"comment": {"by": "ansible"}}
    settings["virtual_ips"][0]["ticket"] = 4711
    answer = post(client, "settings", settings=settings, base_revision=current["revision"])
    assert answer.status_code == 200
    assert answer.json["ignored_keys"] == ["settings.comment", "settings.virtual_ips.*.ticket"]
    assert "ansible" not in str(paired.calls)


def test_reply_lists_only_a_limited_number_of_ignored_json_keys() -> None:
    data = {f"own{number}": 1 for number in range(2 * MAX_IGNORED)}
    assert len(drop_custom_keys(data, Settings, "settings")) == MAX_IGNORED
    assert data == {}
