"""The join page and the join command preview the data that a join replaces."""

import json
import re
from types import SimpleNamespace
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.membership import cli as membership_cli

from .conftest import PREFIX
from .examples import JOIN, set_join_preview
from .real_agent import RealAgent
from .replies import CODE


@pytest.mark.parametrize("warned", [False, True])
def test_join_page_shows_both_gateways_data_and_joins_when_confirmed(
    client: Any, joining: RealAgent, warned: bool
) -> None:
    set_join_preview(joining, warned)
    form = client.get(f"{PREFIX}/join").text
    assert "Joining replaces" in form
    assert 'value="save"' not in form
    response = client.post(f"{PREFIX}/join", data={**JOIN, "action": "preview"})
    assert not joining.list_arguments("join")
    assert response.headers["Cache-Control"] == "no-store"
    assert re.findall("<td>(.*?)</td>", response.text) == ["12,345", "7", "≥ 100,000", "unknown"]
    assert ("It has more rows." in response.text) == warned
    assert ("hsmx-primary" in response.text) != warned
    hidden = dict(re.findall('<input type="hidden" name="(.+?)" value="(.*?)">', response.text))
    assert client.post(f"{PREFIX}/join", data={**hidden, "action": "save"}).status_code == 303
    assert joining.calls[-1] == ("join", dict(joining.calls)["join_preview"])


def test_join_page_skips_the_confirmation_if_no_data_is_replicated(client: Any, joining: RealAgent) -> None:
    assert client.post(f"{PREFIX}/join", data={**JOIN, "action": "preview"}).status_code == 303
    assert joining.list_arguments("join")


@pytest.mark.parametrize(
    ("terminal", "arguments", "warned", "answer", "joins"),
    [
        (True, [], False, "n", False),
        (True, [], True, "y", True),
        (True, [CODE], True, "", False),
        (True, [CODE], False, "", True),
        (True, [CODE, "--yes"], True, "", True),
        (False, [], True, "", True),
    ],
)
def test_join_command_shows_the_data_and_prompts_only_interactively(
    app: Flask,
    joining: RealAgent,
    monkeypatch: pytest.MonkeyPatch,
    terminal: bool,
    arguments: list[str],
    warned: bool,
    answer: str,
    joins: bool,
) -> None:
    set_join_preview(joining, warned)
    stdin = SimpleNamespace(isatty=lambda: terminal, readline=lambda: CODE)
    monkeypatch.setattr(membership_cli, "sys", SimpleNamespace(stdin=stdin, stderr=stdin))
    monkeypatch.setattr(membership_cli.stdout, "get_stream", lambda: stdin)
    command = ["cluster", "join", "192.168.254.2", *arguments, "--sync", "192.168.254.1/30@sync0"]
    result = app.test_cli_runner().invoke(args=command, input=f"{answer}\n")
    assert "Joining replaces this gateway's shared data with that of gateway-b" in result.stderr
    assert re.search(r"Rows in shared tables +12,345 +7\n", result.stderr)
    assert ("It has more rows." in result.stderr) == warned
    assert (bool(joining.list_arguments("join")), result.exit_code) == (joins, 0 if joins else 1)


@pytest.mark.parametrize("captured", ["stdout", "stderr"])
def test_join_command_does_not_prompt_if_its_output_is_captured(
    app: Flask, joining: RealAgent, monkeypatch: pytest.MonkeyPatch, captured: str
) -> None:
    set_join_preview(joining, warned=True)
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr(
        membership_cli, "sys", SimpleNamespace(**streams | {captured: SimpleNamespace(isatty=lambda: False)})
    )
    monkeypatch.setattr(membership_cli.stdout, "get_stream", lambda: membership_cli.sys.stdout)
    command = ["cluster", "join", "192.168.254.2", CODE, "--sync", "192.168.254.1/30@sync0"]
    assert app.test_cli_runner().invoke(args=command).exit_code == 0
    assert joining.list_arguments("join")


def test_join_command_warns_of_more_rows_also_with_json(app: Flask, joining: RealAgent) -> None:
    set_join_preview(joining, warned=True)
    command = ["cluster", "join", "192.168.254.2", CODE, "--sync", "192.168.254.1/30@sync0", "--yes", "--json"]
    result = app.test_cli_runner().invoke(args=command)
    assert "It has more rows." in result.stderr
    assert json.loads(result.stdout)["peer"] == "gateway-b"


@pytest.mark.parametrize(
    ("error", "marked"), [(PeerUnavailable("It does not answer."), ["address"]), (RequestRefused("It is busy."), [])]
)
def test_the_join_form_speaks_of_marked_fields_only_if_there_are_some(
    client: Any, joining: RealAgent, error: Exception, marked: list[str]
) -> None:
    joining.dictate(join_preview=error)
    page = client.post(f"{PREFIX}/join", data={**JOIN, "action": "preview"}).text
    assert re.findall(r'id="([\w-]+)-messages"', page) == marked
    assert ("Correct the marked fields" in page) == bool(marked)
