"""The plugins that keep one test from disturbing the next."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from sample_app.lab.privileges import REPOSITORY

TESTS = """
import os, subprocess, threading, pytest
from tests.support import leftovers
leftovers.END_TIMEOUT_S = 0
kept = []

def start_timer():
    timer = threading.Timer(600, print)
    timer.daemon = True
    timer.start()
    return timer

@pytest.fixture(scope="module")
def shared():
    timers = [start_timer()]
    yield timers
    for timer in timers:
        timer.cancel()
        timer.join()

def test_adds_to_shared(shared): shared.append(start_timer())
def test_outlives_shared(shared): start_timer()
def test_timer(): start_timer()
def test_child(): kept.append(subprocess.Popen("cat", stdin=subprocess.PIPE))
def test_user(): os.seteuid(os.geteuid())

@pytest.mark.own_process
def test_forked(): os.seteuid(os.geteuid()); start_timer()

@pytest.mark.own_process
def test_forked_failure(): assert False

def test_innocent(): pass
"""


@pytest.mark.slow
def test_exactly_the_guilty_tests_are_named(tmp_path: Path) -> None:
    (tmp_path / "test_inner.py").write_text(TESTS)
    plugins = ["-p", "tests.support.leftovers", "-p", "tests.support.own_process"]
    output = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins],
        cwd=tmp_path,
        env={"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    ).stdout
    assert set(re.findall(r"::test_(\w+) has left", output)) == {"outlives_shared", "timer", "child"}, output
    assert re.findall(r"FAILED \S+::test_(\w+)", output) == ["user", "forked_failure"], output
