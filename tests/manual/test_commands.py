"""Every ``flask cluster`` line is parsed by the real command. Examples that only talk to the agent are run too."""

import contextlib
import re
import shlex
from pathlib import Path

import click
import pytest
from flask import Flask
from flask.cli import ScriptInfo

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.cli import cluster
from flask_hsmx_cluster.testing import SimulatedPair

from .pages import PACKAGE, PAGES, blocks, prose, spans

#: Commands that a simulated pair can run. Any other command may change this machine, or never end, and is only parsed.
RUNS = re.compile(r"(events|failover|network|notify add|rehearsal allow|settings|status)( |$)")
#: The simulated pair's name for each interface of the example hotel.
PORTS = {"eth0.5": "lan0", "eth0": "lan0", "eth1": "sync0", "eth2": "back0", "eth3": "wan0"}
#: Values for the manual's placeholders.
VALUES = {
    "ADDRESS/PREFIX": "10.20.0.1/16",
    "ADDRESS/30": "192.168.254.2/30",
    "NETWORK/PREFIX": "10.30.0.0/16",
    "ADDRESS": "10.0.0.7",
    "ROUTER": "10.0.0.254",
    "INTERFACE": "lan0",
    "GATEWAY": "gateway-a",
    "NAME": "night",
    "ID": "1",
    "N": "60",
    "KEY=VALUE": "lease_s=3",
    "TEXT": "printers",
    "FILE": "file",
    "DAY": "sunday",
    "HH:MM": "04:00",
    "ZONE": "UTC",
    "advertise ADDRESS KIND": "advertise 10.0.0.7 none",
    "begin KIND": "begin firmware",
    "add KIND": "add syslog",
}
PLACEHOLDER = re.compile(rf"(?<![\w$])({'|'.join(map(re.escape, sorted(VALUES, key=len, reverse=True)))})(?!\w)")
#: The agent's group, a command that is an argument of another one, and a redirection.
UNRELATED = re.compile(r"-g hsmx-cluster|--then '[^']*'|2>/dev/null")
#: Standard input of the commands that read it.
INPUT = {"network remove": "10.0.0.7"}


def examples() -> list[list[str]]:
    """Return the command lines of each code block that has any."""
    matches = (
        re.findall(r"(?:flask |hsmx-)cluster (?![-/])([^|#;\n]+)", UNRELATED.sub("", block.text.replace("\\\n", "")))
        for block in blocks("sh", "text")
    )
    return [[line.strip() for line in lines] for lines in matches if lines]


def mentions() -> list[str]:
    """Return the commands in the text, which may lack arguments."""
    inline = {
        span.removeprefix("flask cluster ")
        for page in PAGES
        for span in spans(prose(page))
        if span.startswith("flask cluster ")
    }
    return sorted(inline - {"COMMAND"})


def arguments(line: str) -> list[str]:
    return shlex.split(re.sub(r"[][]|\.\.\.", "", PLACEHOLDER.sub(lambda match: VALUES[match[0]], line)))


def parse(app: Flask, line: str) -> str:
    """Parse a line without running it, and return the name of its command."""
    command = cluster
    rest = arguments(line)
    names = []
    while isinstance(command, click.Group) and rest and not rest[0].startswith("-"):
        names.append(rest.pop(0))
        command = command.commands[names[-1]]
    if rest or not isinstance(command, click.Group):
        with app.app_context():
            command.make_context(names[-1], rest, obj=ScriptInfo(create_app=lambda: app)).close()
    return " ".join(names)


@pytest.fixture
def app(tmp_path: Path) -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="key", HSMX_CLUSTER_STATE_DIR=str(tmp_path))
    HSMXCluster(app, allow_unprotected=True, firmware_version="6.0")
    return app


@pytest.fixture(autouse=True)
def _in_a_directory_with_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_text("10.0.0.7 @lan0\n")
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("lines", examples(), ids=lambda lines: lines[0][:40])
def test_example_commands_in_the_manual_succeed(app: Flask, lines: list[str]) -> None:
    runnable = [line for line in lines if RUNS.match(parse(app, line))]
    with SimulatedPair(app) if runnable else contextlib.nullcontext():
        for line in runnable:
            words = arguments(re.sub(r"eth[\d.]+", lambda port: PORTS[port[0]], line))
            typed = INPUT.get(parse(app, line), "a-password")
            result = app.test_cli_runner().invoke(args=["cluster", *words], input=f"{typed}\n")
            assert result.exit_code == 0, (line, result.output)


def test_commands_mentioned_in_the_manual_are_accepted_by_the_cli_parser(app: Flask) -> None:
    for line in mentions():
        with contextlib.suppress(click.MissingParameter):
            parse(app, line)


def test_manual_command_check_detects_a_misspelt_command_or_option(app: Flask) -> None:
    with pytest.raises(KeyError):
        parse(app, "database prepar")
    with pytest.raises(click.NoSuchOption):
        parse(app, "database prepare --lisen 192.0.2.1")


def test_every_text_names_one_way_to_restart_the_agent() -> None:
    """A reload, or a restart with the default time, can move the role on a busy machine."""
    other_way = re.compile(
        r"reload\s+(hsmx-cluster-agent|the\s+agent)|\"systemctl\", \"reload\""
        r"|(?<!``)(flask |hsmx-)cluster\s+agent\s+restart(?!\s+--within-s\s+60)"
    )
    files = (*PAGES, *(path for path in PACKAGE.rglob("*") if path.suffix in (".py", ".html", ".po", ".service")))
    assert [str(path) for path in files if other_way.search(path.read_text())] == []
