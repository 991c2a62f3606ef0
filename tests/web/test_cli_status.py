"""The layout of ``flask cluster status`` and ``--help``."""

import click
import pytest
from flask import Flask

from flask_hsmx_cluster.cli import cluster
from flask_hsmx_cluster.cli.catalog import SECTIONS

from .real_agent import RealAgent


def alarm(key: str, severity: str, **fields: object) -> dict[str, object]:
    return {"key": key, "severity": severity, "text": f"{key}.", "remedy": "Mend it.", "since_s": 3, **fields}


def status(app: Flask, color: bool = False) -> str:
    return app.test_cli_runner().invoke(args=["cluster", "status"], color=color).output


@pytest.mark.slow
def test_status_command_prints_root_cause_alarms_first_and_resulting_alarms_below(
    app: Flask, paired: RealAgent
) -> None:
    alarms = [
        alarm("disk", "warning"),
        alarm("degraded", "critical", cause="peer"),
        alarm("peer", "critical", cause=None),
        alarm("files", "warning", cause="cleared"),
    ]
    paired.amend("status", alarms=alarms, readiness={"ready": False})
    assert status(app).splitlines()[:7] == [
        "Guests are online, but without a spare gateway.",
        "✕ peer. Mend it.",
        "  - degraded.",
        "! disk. Mend it.",
        "! files. Mend it.",
        "No guest traffic has been seen yet, so this rests on cables and tests.",
        "",
    ]


@pytest.mark.slow
def test_status_prints_the_components_as_a_table(app: Flask, sync_cut: RealAgent) -> None:
    printed = status(app)
    for row in (
        "This gateway   ✓ gateway-a (active)\n",
        "Other gateway  ✓ gateway-b (passive)\n",
        "Virtual IP     ✓ 10.0.0.100/24 on lan0",
        "Heartbeats     ✕ sync: down",
    ):
        assert f"\n{row}" in printed


@pytest.mark.parametrize(
    ("terminal", "no_color", "term", "coloured"),
    [(True, "", "xterm", True), (True, "1", "xterm", False), (True, "", "dumb", False), (False, "", "xterm", False)],
)
def test_output_is_coloured_only_on_a_terminal(
    app: Flask,
    paired: RealAgent,
    monkeypatch: pytest.MonkeyPatch,
    terminal: bool,
    no_color: str,
    term: str,
    coloured: bool,
) -> None:
    monkeypatch.setenv("NO_COLOR", no_color)
    monkeypatch.setenv("TERM", term)
    paired.amend("status", alarms=[alarm("disk", "critical", text="Full\x1b[2J.")])
    printed = status(app, terminal)
    assert ("\x1b[31mFull" in printed, "\x1b" in printed) == (coloured, coloured)
    assert "Full\\u001b[2J." in printed


def test_help_lists_each_command_in_a_section(app: Flask, monkeypatch: pytest.MonkeyPatch) -> None:
    sectioned = [entry.name for entries in SECTIONS.values() for entry in entries]
    assert sorted(sectioned) == sorted(name for name, command in cluster.commands.items() if not command.hidden)
    monkeypatch.setitem(cluster.commands, "nodes", click.Command("nodes", help="The host's."))
    printed = app.test_cli_runner().invoke(args=["cluster", "--help"]).output
    assert "Show the state:\n  status " in printed
    assert "Other commands:\n  nodes " in printed
