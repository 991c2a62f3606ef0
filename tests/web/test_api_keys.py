"""A misspelt key is refused by name, wherever in the arguments it is."""

from __future__ import annotations

from typing import Any

import pytest

from flask_hsmx_cluster.settings.model import Settings, to_dict
from flask_hsmx_cluster.settings.rest_input import refuse_unknown_keys

from ..upgrade.surface import examples
from .fake_agent import FakeAgent, cluster_settings
from .test_api import post


@pytest.mark.parametrize(
    ("wrong", "text", "remedy"),
    [
        ({"alias": []}, "'alias' in settings.", "'aliases'?"),
        ({"advanced": {"hearbeat_ms": 200}}, "'hearbeat_ms' in settings.advanced.", "'heartbeat_ms'?"),
        ({"routes": [{}, {"gateway": ""}]}, "'gateway' in settings.routes.1.", "destination, via, port."),
        ({"links": [{"ends": {"a": {"PORT": ""}}}]}, "'PORT' in settings.links.0.ends.a.", "'port'?"),
        ({"pppoe": [{"pasword": "s3cret"}]}, "'pasword' in settings.pppoe.0.", "'password'?"),
        ({"notify": [{"recipient": []}]}, "'recipient' in settings.notify.0.", "'recipients'?"),
    ],
)
def test_in_settings(client: Any, formed: FakeAgent, wrong: dict[str, Any], text: str, remedy: str) -> None:
    for path in ("settings", "preflight", "create"):
        answer = post(client, path, settings=cluster_settings() | wrong)
        (finding,) = answer.json["error"]["findings"]
        assert finding["text"].endswith(text) and finding["remedy"].endswith(remedy)
        assert answer.status_code == 422 and "s3cret" not in answer.text and not formed.calls


def test_in_the_ends_of_who_joins(client: Any, agent: FakeAgent) -> None:
    answer = post(client, "join", ends={"sync": {"adress": "192.168.254.2/30"}})
    assert answer.status_code == 422 and "'adress' in ends.sync" in answer.text


def test_all_that_is_shown_can_be_sent_back() -> None:
    for settings in examples().values():
        refuse_unknown_keys(to_dict(settings), Settings, "settings")
