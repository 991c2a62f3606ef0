"""Who may end the command once it has left the caller's unit. Scripts stand in for systemd."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

#: The work lasts until the command has judged the end of its first process.
COMMAND = """
import os, signal, sys, threading
from flask_hsmx_cluster.upgrade import own_scope
if own_scope._CALLER not in os.environ:
    sys.exit(own_scope._run_in_scope("firmware.service", own_scope._read_state("firmware.service")))
signal.signal(signal.SIGTERM, lambda *_: print("interrupted") or sys.exit(3))
own_scope.leave_callers_unit()
print(sys.argv[1], flush=True)
for thread in set(threading.enumerate()) - {threading.current_thread()}:
    thread.join()
print("finished")
"""


@pytest.mark.parametrize(
    ("state", "number", "ending", "status"),
    [
        pytest.param("deactivating", signal.SIGTERM, "finished", 128 + signal.SIGTERM, id="systemd"),
        pytest.param("active", signal.SIGTERM, "interrupted", 3, id="kill"),
        pytest.param("active", signal.SIGINT, "interrupted", 3, id="Ctrl-C", marks=pytest.mark.slow),
        pytest.param("active", signal.SIGKILL, "interrupted", -signal.SIGKILL, id="kill -9", marks=pytest.mark.slow),
    ],
)
def test_a_signal_stops_the_command_unless_systemd_stops_the_callers_unit(
    tmp_path: Path, state: str, number: int, ending: str, status: int
) -> None:
    def write_program(name: str, line: str) -> None:
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o755)

    write_program("systemd-run", 'while [ "$1" != -- ]; do shift; done; shift; exec "$@"')
    write_program("systemctl", "echo ActiveState=active")
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    program = [sys.executable, "-c", COMMAND, "$HOME"]
    with subprocess.Popen(program, env=environment, stdout=subprocess.PIPE, text=True) as command:
        assert command.stdout is not None
        assert command.stdout.readline() == "$HOME\n"
        write_program("systemctl", f"echo ActiveState={state}")
        command.send_signal(number)
        assert (command.communicate(timeout=120)[0], command.returncode) == (f"{ending}\n", status)
