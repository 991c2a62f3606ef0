"""The manual has every key, setting, path, signal, alarm and finding of the source, and none that the source lacks."""

from __future__ import annotations

import ast
import re

import blinker
import pytest
from flask import Flask

from flask_hsmx_cluster import features, signals
from flask_hsmx_cluster.config import ConfigVars
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS
from flask_hsmx_cluster.core.settings import model

from .pages import DOCS, PACKAGE, PAGES, first_cells, prose

#: Keys that the source passes to ``Alarm`` or ``Finding`` in a variable.
INDIRECT = {"certificate", "peer_certificate"}
HOOK_VARIABLES = {f"HSMX_CLUSTER_{name}" for name in ("STEP", "ROLE", "REASON", "TERM")}


def keys_of(*classes: str) -> set[str]:
    """Return the first arguments of all calls, with ``*`` for the variable part of an f-string."""
    keys = set()
    texts = (path.read_text() for path in PACKAGE.rglob("*.py"))
    sources = (text for text in texts if any(f"{name}(" in text for name in classes))
    for node in (node for text in sources for node in ast.walk(ast.parse(text))):
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in classes and node.args:
            parts = node.args[0].values if isinstance(node.args[0], ast.JoinedStr) else node.args[:1]
            key = "".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in parts)
            keys.add(key.replace("*_*", "*"))
    return keys - {"", "*"}


def test_every_alarm_and_finding_is_documented() -> None:
    assert set(first_cells(DOCS / "troubleshooting.md")) == keys_of("Alarm", "Finding") | INDIRECT


def test_every_alarm_has_a_declared_kind() -> None:
    features.load("api")
    assert {key.removeprefix("peer_") for key in keys_of("Alarm") - {"peer_*"}} <= KINDS.keys()


def test_every_configuration_key_is_documented() -> None:
    keys = {value for name, value in vars(ConfigVars).items() if name.isupper()}
    assert {cell for cell in first_cells(DOCS / "configuration.md") if cell.startswith("HSMX_")} == keys
    named = {key for page in PAGES for key in re.findall(r"HSMX_CLUSTER_\w+", page.read_text())}
    assert named == keys | HOOK_VARIABLES


@pytest.mark.parametrize(
    "setting",
    [
        "heartbeat_ms",
        "ping_pongs",
        "lease_s",
        "boot_hold_s",
        "announce_refresh_s",
        "stale_wait_s",
        "preferred_delay_min",
    ],
)
def test_default_and_range_of_each_setting_are_documented(setting: str) -> None:
    lowest, default, highest = getattr(model, setting.upper())
    assert f"| `{setting}` | {default} | {lowest} to {highest}" in prose(DOCS / "configuration.md")


def test_every_rest_path_is_documented(app: Flask) -> None:
    served = {
        f"{method} {re.sub(r'<[^>]+>', 'ID', rule.rule.removeprefix('/network/cluster/'))}"
        for rule in app.url_map.iter_rules()
        if "/api/" in rule.rule
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}
    }
    assert set(re.findall(r"`((?:GET|POST) api/[^`]+)`", prose(DOCS / "api.md"))) == served


def test_every_signal_is_documented() -> None:
    names = {name for name, value in vars(signals).items() if isinstance(value, blinker.Signal)}
    assert names
    assert names <= set(first_cells(DOCS / "integration.md"))
