"""The log of ``hsmx-cluster upgrade`` and its progress."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from flask_hsmx_cluster.installation import machine
from flask_hsmx_cluster.upgrade import storage
from flask_hsmx_cluster.upgrade.api import Running

from .examples import SHARING


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(machine, "UPGRADE_DIRECTORY", tmp_path / "upgrade")
    return machine.UPGRADE_DIRECTORY


def test_only_the_owner_can_read_what_is_stored(directory: Path) -> None:
    progress = storage.Progress(Running(SHARING, "one"), ("pip", "install"), "started", "ticket")
    with storage.lock():
        storage.save_progress(progress)
    assert storage.read_progress() == progress
    assert [path.stat().st_mode & 0o777 for path in (directory, *directory.iterdir())] == [0o700, 0o600, 0o600]


def test_programs_outlive_a_hangup_and_print_to_the_terminal_and_the_log(capfd: pytest.CaptureFixture[str]) -> None:
    storage.append_to_log("before")
    with storage.outlive_terminal():
        signal.raise_signal(signal.SIGHUP)
        subprocess.run(["sh", "-c", "kill -HUP $$; echo installed >&2"], check=True)
    assert capfd.readouterr().err == "installed\n"
    assert storage.get_log_path().read_text() == "before\ninstalled\n"


def test_a_closed_terminal_fails_no_program() -> None:
    window, terminal = os.openpty()
    own = os.dup(2)
    os.dup2(terminal, 2)
    os.close(window)
    try:
        with storage.outlive_terminal():
            subprocess.run(["sh", "-c", "echo installed >&2"], check=True)
    finally:
        os.dup2(own, 2)
        os.close(own)
        os.close(terminal)
    assert storage.get_log_path().read_text() == "installed\n"
