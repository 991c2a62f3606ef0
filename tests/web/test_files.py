"""What the page and the command line say of files, and what an operator does there."""

import re
from html import unescape
from typing import Any

import pytest
from flask import Flask

from .conftest import PREFIX
from .real_agent import Json, RealAgent
from .replies import data_status, files
from .replies import make_file_tree_status as tree

ASKS = files(tree("asks", asks=300, of=1200, examples=["a<b>.html"]))
PROGRESS = {"tree": "portal", "files": 10, "size": 1024, "of_files": 40, "of_size": 4096}
STATES: dict[str, tuple[Json, str, str]] = {
    "same": (files(tree("synchronised")), "ok", "1,200 files, 2.0 MB, identical on gateway-b"),
    "copying": (files(tree("copying"), progress=PROGRESS), "info", "10 of 40 files, 1.0 kB of 4.0 kB"),
    "asks": (ASKS, "bad", "awaiting your approval: 300"),
    "asks there": (
        files(tree("asks_there", asks=300), role="active"),
        "bad",
        "approval on the Files page of gateway-b: 300",
    ),
    "failed": (
        files(tree("failed", error="it <broke>.", remedy="Mend it.")),
        "warn",
        "could not be copied: it <broke>. Mend it.",
    ),
    "problem": (files(tree("waiting"), problem="rsync is not installed."), "warn", "rsync is not installed."),
    "unreadable": (files(tree("synchronised", unreadable_count=3)), "ok", "unreadable: 3"),
    "local by name": (
        files(tree("synchronised", local_by_name=["licence.jpg"], local_by_name_count=2)),
        "ok",
        "not copied because of their names: 2, for example licence.jpg",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_each_file_sync_state_has_an_icon_and_a_description(
    client: Any, app: Flask, paired: RealAgent, state: str
) -> None:
    section, kind, text = STATES[state]
    paired.amend("status", files=section)
    part = client.get(PREFIX + "/status.json?parts=1").json["parts"]["files"]
    assert text in unescape(part)
    assert f"hsmx-message hsmx-{kind}" in part
    assert "<broke>" not in part
    result = app.test_cli_runner().invoke(args=["cluster", "files", "status"])
    assert result.exit_code == 0, result.output
    assert text in result.output, result.output


def test_files_are_not_called_the_same_while_the_other_gateway_is_away(client: Any, paired: RealAgent) -> None:
    paired.amend("status", files=files(tree("synchronised")), peer={"role": "unknown"})
    part = client.get(PREFIX + "/status.json?parts=1").json["parts"]["files"]
    assert "Files are not replicated: gateway-b is unreachable." in part
    assert "hsmx-ok" not in part


def test_the_files_section_is_omitted_without_declared_directories(client: Any, app: Flask, paired: RealAgent) -> None:
    assert not client.get(PREFIX + "/status.json?parts=1").json["parts"]["files"].strip()
    assert "No files are replicated" in client.get(PREFIX + "/files").text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "trees", "expected"),
    [
        (False, False, "Only the addresses are shared"),
        (True, False, "Files are not replicated"),
        (False, True, "The database, with guests and vouchers, is not replicated"),
        (True, True, ""),
    ],
)
def test_status_warning_names_only_the_kinds_of_data_that_are_not_replicated(
    client: Any, app: Flask, paired: RealAgent, database: bool, trees: bool, expected: str
) -> None:
    paired.amend("status", data=data_status() if database else None)
    paired.amend("status", files=files(tree("synchronised")) if trees else None)
    for text in (client.get(PREFIX + "/").text, app.test_cli_runner().invoke(args=["cluster", "status"]).output):
        assert expected in text
        assert ("not replicated" in text) == bool(expected)


@pytest.mark.parametrize(("state", "points_to_peer"), [("asks_there", True), ("asks", False)])
def test_active_gateway_points_to_the_peers_page_unless_it_asks_itself(
    client: Any, paired: RealAgent, state: str, points_to_peer: bool
) -> None:
    paired.amend("status", files=files(tree(state, asks=300, of=1200), role="active"))
    page = client.get(PREFIX + "/files").text
    assert ("shown on its Files page" in page, "Approve deletion" in page) == (points_to_peer, not points_to_peer)


def test_pending_file_deletions_can_be_approved_by_button_and_by_command(
    client: Any, app: Flask, obliging: RealAgent
) -> None:
    obliging.amend("status", files=ASKS)
    page = client.get(PREFIX + "/files").text
    assert "a&lt;b&gt;.html" in page
    assert "Approve deletion" in page
    token = re.search(r'name="csrf_token"[^>]*value="([^"]+)"', page)
    data = {"csrf_token": token[1]} if token else {}
    done = client.post(PREFIX + "/files/portal/allow", data=data, follow_redirects=True)
    assert done.status_code == 200
    assert ("files_allow", {"tree": "portal", "seen": ""}) in obliging.calls
    assert client.post(PREFIX + "/files/sync", data=data).status_code == 303
    assert ("files_sync", {}) in obliging.calls
    result = app.test_cli_runner().invoke(args=["cluster", "files", "allow-deletions", "portal"])
    assert "Deletions approved: 300" in result.output, result.output
