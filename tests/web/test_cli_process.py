"""A command in a process of its own treats the host's app as ``flask`` does, and keeps its result readable."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

APP = """
import atexit, logging, os, sys, tempfile
from flask import Flask
from flask_hsmx_cluster import HSMXCluster
app = Flask(__name__)
app.config["HSMX_CLUSTER_STATE_DIR"] = os.getcwd()
HSMXCluster(app, permission=bool, firmware_version="6.0")
certificate = tempfile.NamedTemporaryFile(dir=".", suffix=".pem")
audit = open("audit.log", "w")
audit.write("started")
logging.basicConfig(stream=sys.stdout)
logging.warning("noise of a log")
os.system("echo noise of a child")
app.teardown_appcontext(lambda _error: print("noise of a teardown"))
atexit.register(print, "noise of an exit")
"""
WITHOUT_EXTENSION = """
from flask import Flask
app = Flask(__name__)
app.cli.group("cluster")(lambda: None).command("status")(lambda: print("the host's"))
"""


def run(directory: Path, app: str, *args: str) -> subprocess.CompletedProcess[str]:
    (directory / "app.py").write_text(app)
    return subprocess.run(
        [sys.executable, "-m", "flask", "--app", "app", "cluster", *args],
        cwd=directory,
        env={**os.environ, "HSMX_CLUSTER_STATE_DIR": str(directory)},
        capture_output=True,
        text=True,
    )


@pytest.mark.slow
def test_the_apps_output_stays_out_of_the_result_and_its_files_are_closed(tmp_path: Path) -> None:
    done = run(tmp_path, APP, "status", "--json")
    assert json.loads(done.stdout).keys() == {"error"}
    assert all(f"noise of {source}" in done.stderr for source in ("a log", "a child", "a teardown", "an exit"))
    assert not list(tmp_path.glob("*.pem"))
    assert (tmp_path / "audit.log").read_text() == "started"


@pytest.mark.slow
def test_a_hosts_command_of_the_same_name_keeps_the_standard_output(tmp_path: Path) -> None:
    assert run(tmp_path, WITHOUT_EXTENSION, "status").stdout == "the host's\n"


@pytest.mark.slow
def test_watch_once_keeps_the_apps_output_out_of_its_result(tmp_path: Path) -> None:
    assert "noise of a log" in run(tmp_path, APP, "watch", "--once").stderr


def test_a_question_reaches_the_terminal_if_errors_go_to_a_log() -> None:
    program = "import click; from flask_hsmx_cluster.core.cli import stdout; stdout.reserve(); click.confirm('Go?')"
    screen, terminal = os.openpty()
    with open(screen, "rb"), open(terminal, "wb"):
        result = subprocess.run([sys.executable, "-c", program], input=b"y\n", stdout=terminal, stderr=subprocess.PIPE)
        assert result.stderr == b""
        assert b"Go?" in os.read(screen, 100)
