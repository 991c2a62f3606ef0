"""A forced takeover is offered only while the gateway waits for its peer, and needs a name and a confirmation."""

from html import unescape
from typing import Any

import pytest
from flask import Flask

from .calls import run
from .conftest import PREFIX
from .real_agent import RealAgent

PAGE = PREFIX + "/take-over"


@pytest.fixture
def waiting_for_peer(paired: RealAgent) -> RealAgent:
    """Gateway A gets no heartbeats from gateway B, but B's address still answers."""
    paired.amend("status", node={"role": "passive", "phase": "holding"}, peer={"role": "unknown"}, active=None)
    paired.dictate(take_over=lambda by: {"by": by})
    return paired


def test_manual_takeover_is_offered_only_while_the_gateway_waits_for_its_unreachable_peer(
    client: Any, paired: RealAgent
) -> None:
    assert PAGE not in client.get(PREFIX + "/").text
    assert "is not waiting to take over" in client.get(PAGE).text
    answer = client.post(PAGE, data={"by": "Ada", "sure": "y"})
    assert answer.status_code >= 400
    assert "A takeover can be forced only on a passive gateway" in answer.text


@pytest.mark.slow
def test_takeover_form_warns_and_requires_the_operators_name_and_a_confirmation(
    client: Any, waiting_for_peer: RealAgent
) -> None:
    assert f'href="{PAGE}"' in client.get(PREFIX + "/").text
    page = unescape(client.get(PAGE).text)
    assert "both answer on the same address" in page
    assert "switch gateway-b off" in page
    assert "quarantine" in page
    for typed, expected in (
        ({"by": "Ada"}, "Tick this"),
        ({"sure": "y"}, "Enter your name"),
        ({"by": "x" * 65, "sure": "y"}, "longer than 64"),
    ):
        answer = client.post(PAGE, data=typed)
        assert answer.status_code == 422
        assert expected in unescape(answer.text)
        assert not waiting_for_peer.list_arguments("take_over")
    assert client.post(PAGE, data={"by": "Ada", "sure": "y"}).status_code == 303
    assert waiting_for_peer.list_arguments("take_over") == [{"by": "Ada"}]


@pytest.mark.slow
def test_takeover_command_requires_the_peers_name_as_confirmation(app: Flask, waiting_for_peer: RealAgent) -> None:
    refused = app.test_cli_runner().invoke(args=["cluster", "take-over", "--by", "Ada"], input="gateway-a\n")
    assert refused.exit_code == 1
    assert "nothing was done" in refused.output
    assert not waiting_for_peer.list_arguments("take_over")
    assert "both answer on the same address" in refused.output
    done = app.test_cli_runner().invoke(args=["cluster", "take-over", "--by", "Ada"], input="gateway-b\n")
    assert done.exit_code == 0, done.output
    assert waiting_for_peer.list_arguments("take_over") == [{"by": "Ada"}], done.output


@pytest.mark.slow
def test_takeover_command_is_refused_unless_the_gateway_is_waiting_for_its_peer(app: Flask, paired: RealAgent) -> None:
    result = run(app, "take-over", "--yes")
    assert result.exit_code == 1
    assert "can be forced only on a passive gateway" in result.stderr


@pytest.mark.slow
def test_a_user_without_a_name_is_recorded_by_uid(
    app: Flask, waiting_for_peer: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("SUDO_USER", "LOGNAME", "USER", "LNAME", "USERNAME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("os.getuid", lambda: 4_000_000)
    assert run(app, "take-over", "--yes").exit_code == 0
    assert waiting_for_peer.list_arguments("take_over") == [{"by": "uid 4000000"}]
