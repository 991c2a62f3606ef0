"""Who may end the command once it has left the caller's unit. Scripts stand in for systemd."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flask_hsmx_cluster.upgrade import own_scope

#: The work lasts until its input ends.
COMMAND = """
import os, signal, sys
from flask_hsmx_cluster.upgrade import own_scope
if own_scope._UNIT not in os.environ:
    sys.exit(own_scope._run_in_unit([]))
signal.signal(signal.SIGTERM, lambda *_: print("interrupted") or sys.exit(3))
with open(own_scope.leave_callers_unit(), "w") as file:
    file.write(str(os.getpid()))
print(*sys.argv[1:], os.environ["SUDO_COMMAND"], flush=True)
sys.stdin.read()
print("finished")
"""
#: The work asks at the terminal, as ``git pull`` does for a password.
PROMPTING = COMMAND.replace("sys.stdin.read()", 'print(open("/dev/tty").readline().upper())')


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    for name, line in {
        "systemd-run": 'while [ "$1" != -- ]; do shift; done; shift; exec env -i "$@"',
        "systemctl": 'kill "$(cat "$3")"',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o755)
    return {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "SUDO_COMMAND": "a=b"}


@pytest.mark.parametrize(
    ("number", "ending", "status"),
    [
        pytest.param(signal.SIGTERM, "finished", 128 + signal.SIGTERM, id="logout"),
        pytest.param(signal.SIGINT, "interrupted", 3, id="Ctrl-C"),
        pytest.param(signal.SIGKILL, "finished", -signal.SIGKILL, id="sudo loses patience", marks=pytest.mark.slow),
    ],
)
def test_only_ctrl_c_stops_the_command(
    tmp_path: Path, environment: dict[str, str], number: int, ending: str, status: int
) -> None:
    program, pipe = [sys.executable, "-c", COMMAND, "$HOME", ""], subprocess.PIPE
    with subprocess.Popen(
        program, env=environment, cwd=tmp_path, stdin=pipe, stdout=pipe, stderr=pipe, text=True, process_group=0
    ) as command:
        assert command.stdout is not None
        assert command.stdout.readline() == "$HOME  a=b\n"
        os.killpg(command.pid, number)
        assert command.wait(timeout=120) == status
        output, errors = command.communicate(timeout=120)
    assert output == f"{ending}\n"
    assert (f"systemctl kill hsmx-cluster-upgrade-{command.pid}.scope" in errors) == (number == signal.SIGTERM)


def read_until(terminal: int, text: str) -> str:
    seen = ""
    while text not in seen:
        assert select.select([terminal], [], [], 120)[0], seen
        seen += os.read(terminal, 4096).decode()
    return seen


@pytest.mark.parametrize(
    ("typed", "ending"),
    [
        pytest.param("secret\n", "SECRET", id="answer"),
        pytest.param("\x03", "KeyboardInterrupt", id="Ctrl-C", marks=pytest.mark.slow),
        pytest.param("\x1asecret\n", "SECRET", id="Ctrl-Z", marks=pytest.mark.slow),
    ],
)
def test_an_installer_can_prompt_outside_the_process_group_of_sudo(
    tmp_path: Path, environment: dict[str, str], typed: str, ending: str
) -> None:
    terminal, device = os.openpty()
    script = 'trap : INT; "$@"; echo ended; read -r line; echo "the script has read $line"'
    program = ["setsid", "--ctty", "sh", "-c", script, "sh", sys.executable, "-c", PROMPTING]
    with subprocess.Popen(program, env=environment, cwd=tmp_path, stdin=device, stdout=device, stderr=device) as shell:
        try:
            read_until(terminal, "a=b")
            [unit] = tmp_path.glob("*.scope")
            assert os.getpgid(int(unit.read_text())) != shell.pid
            os.write(terminal, typed.encode())
            assert ending in read_until(terminal, "ended")
            os.write(terminal, b"again\n")
            read_until(terminal, "the script has read again")
        finally:
            os.close(terminal)
            os.close(device)


@pytest.mark.parametrize("has_private_tmp", [False, True])
def test_a_service_shares_only_the_callers_tmp(has_private_tmp: bool) -> None:
    options = set(own_scope._list_service_options("firmware.service", has_private_tmp))
    assert ({"--property=PrivateTmp=yes", "--property=JoinsNamespaceOf=firmware.service"} <= options) == has_private_tmp
