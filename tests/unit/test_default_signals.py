"""The plugin that gives tests every signal, also under ``nohup`` and in the background."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from sample_app.lab.privileges import REPOSITORY

TESTS = """
import os, signal, subprocess, time, pytest

def test_signals():
    with subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
            os.killpg(os.getsid(0), number)  # as the terminal does
        child.stdin.write(b"alive")
        assert child.stdout.read(5) == b"alive"
    for name in ("HUP", "INT", "QUIT", "TERM", "USR1"):
        assert subprocess.call(["sh", "-c", f"trap 'exit 5' {name}; kill -{name} $$"]) == 5
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
    pytest.exit("All signals have arrived.", 42)

def test_waits():
    print("waiting", flush=True)
    time.sleep(60)
    print("still running")
"""


def start(directory: Path, starter: list[str], test: str) -> subprocess.Popen[str]:
    (directory / "test_inner.py").write_text(TESTS)
    return subprocess.Popen(
        [*starter, sys.executable, "-m", "pytest", "-qqs", "-p", "tests.support.default_signals", "-k", test],
        cwd=directory,
        env={"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


@pytest.mark.parametrize("option", ["--ignore-signal", pytest.param("--block-signal", marks=pytest.mark.slow)])
def test_tests_get_every_signal_but_none_from_the_terminal(tmp_path: Path, option: str) -> None:
    with start(tmp_path, ["env", option], "test_signals") as run:
        output, _ = run.communicate()
    assert run.returncode == 42, output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "status"), [(signal.SIGINT, pytest.ExitCode.INTERRUPTED), (signal.SIGKILL, -signal.SIGKILL)]
)
def test_a_run_under_nohup_can_be_ended(tmp_path: Path, number: signal.Signals, status: int) -> None:
    with start(tmp_path, ["nohup"], "test_waits") as run:
        assert run.stdout.readline() == "waiting\n"
        run.send_signal(number)
        output, _ = run.communicate()
    assert run.returncode == status
    assert "still running" not in output
