"""The set-up of the demo and the tests: which Python it takes, and that it keeps the servers that it installs off."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.marks import needs_a_kernel

REPOSITORY = Path(__file__).parents[2]
SCRIPT = """
mount -t tmpfs none /etc
install -D /dev/null /etc/postgresql-common/createcluster.conf
apt-get() { :; }
source sample_app/install.sh
install_packages absent:openssh-server absent:postgresql absent:rsync
readlink /etc/systemd/system/*
cat /etc/postgresql-common/createcluster.d/hsmx-lab.conf
"""


@needs_a_kernel
def test_each_server_that_is_kept_off_is_named_with_the_way_to_turn_it_on() -> None:
    command = ["unshare", "--mount", "--net", "--propagation=private", "bash", "-ec", SCRIPT]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True)
    assert done.stdout == "/dev/null\ncreate_main_cluster = false\n"
    assert "systemctl unmask ssh.service; systemctl enable --now ssh.service" in done.stderr
    assert "rm /etc/postgresql-common/createcluster.d/hsmx-lab.conf; pg_createcluster --start" in done.stderr


def put_program(path: Path, script: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def put_python(path: Path, minor: int) -> None:
    """Put this Python there, with another version and that path."""
    disguise = f"import sys; sys.version_info = (3, {minor}); sys.executable = '{path}'"
    put_program(path, f'exec {sys.executable} -IS -c "{disguise}; $2"')


def run_set_up(machine: Path, script: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run the script on a machine that has no other Python than those below its directory."""
    (tools := machine / "tools").mkdir(exist_ok=True)
    for name in ("basename", "cut", "realpath", "rm"):
        (tools / name).symlink_to(shutil.which(name))
    put_program(tools / "getent", f"echo anna:x:1000:1000::{machine}/home:/bin/sh")
    path = os.pathsep.join(str(machine / name) for name in ("pyenv/shims", "local", "system", "tools"))
    command = f"source {REPOSITORY}/sample_app/install.sh; PATH={path}; {script}"
    bash = [shutil.which("bash"), "-euo", "pipefail", "-c", command]
    return subprocess.run(bash, cwd=machine, env=environment, capture_output=True, text=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pythons", "taken"),
    [
        ({"local/python3": 15, "system/python3": 14}, "local/python3"),
        ({"local/python3": 13, "system/python3": 14}, "system/python3"),
        ({"system/python3": 11, "system/python3.16": 16}, "system/python3.16"),
        ({"pyenv/versions/3.13.0/bin/python3": 13, "pyenv/versions/3.15.1/bin/python3": 15}, "pyenv/versions/3.15.1"),
        ({"system/python3": 11, "home/.local/bin/python3.15": 15}, "home/.local/bin/python3.15"),
        ({"system/python3": 11, "home/.pyenv/versions/3.14.8/bin/python3": 14}, "home/.pyenv/versions/3.14.8"),
        ({".venv/bin/python": 11, "system/python3": 15}, "system/python3"),
        ({".venv/bin/python": 15}, ".venv/bin/python"),
    ],
)
def test_first_python_that_is_new_enough_is_taken(tmp_path: Path, pythons: dict[str, int], taken: str) -> None:
    put_program(tmp_path / "pyenv/shims/python3", "exit 127")  # .python-version names one that is missing
    for path, minor in pythons.items():
        put_python(tmp_path / path, minor)
    done = run_set_up(tmp_path, 'require_python "$PWD"; echo "$base_python"', SUDO_USER="anna")
    assert done.stdout.startswith(str(tmp_path.resolve() / taken)), done.stderr


def test_without_such_a_python_the_set_up_stops_and_says_how_to_get_one(tmp_path: Path) -> None:
    put_python(tmp_path / "system/python3", 13)
    done = run_set_up(tmp_path, 'require_python "$PWD"; echo went on')
    assert (done.returncode, done.stdout) == (1, "")
    assert "Python 3.14 or later is needed" in done.stderr and "uv python install 3.14" in done.stderr


@pytest.mark.parametrize(
    ("way", "stamp", "is_replaced"),
    [("plain", "", True), ("named", "stamp-tests-0", True), ("named", "", False), ("linked", "", False)],
)
def test_environment_of_an_older_python_is_replaced_unless_it_is_the_users_own(
    tmp_path: Path, way: str, stamp: str, is_replaced: bool
) -> None:
    venv = tmp_path / ".venv"
    if way == "linked":
        (tmp_path / "own").mkdir()
        venv.symlink_to("own")
    put_program(package := venv / "lib/python3.11/site-packages/flask.py", "")
    for name in ("pyvenv.cfg", stamp):
        (venv / name).touch()
    put_program(tmp_path / "system/python3", 'echo "$@"')
    script = f"venv={venv} base_python=system/python3; make_environment"
    done = run_set_up(tmp_path, script, HSMX_VENV=str(venv) if way == "named" else "")
    assert (f"-m venv {venv}" in done.stdout, package.exists()) == (is_replaced, not is_replaced), done.stderr
    assert is_replaced or "Name another place in HSMX_VENV" in done.stderr
