"""The client's script: which program it runs, and how that is told to ask again. Scripts stand in for both programs."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_interface
from pathlib import Path

import pytest

from flask_hsmx_cluster.dhcp import client
from flask_hsmx_cluster.dhcp.client import Client
from flask_hsmx_cluster.dhcp.lease import Lease
from tests.support.waiting import within

PASSES_TEST = 'case $* in *self-test) reason=PREINIT mark=${11#mark=} exec "$9";; esac\n'
STAYS = "echo dhclient $(cat dhclient.leases) >>calls; exec sleep 60"
BUSYBOX = 'trap "echo renew >>calls" USR1; echo "$@" >>calls; for _ in $(seq 600); do sleep 0.1; done'


@contextmanager
def running(directory: Path, dhclient: str) -> Iterator[Client]:
    (directory / "memory").mkdir()
    # A shell cannot trap a signal that was ignored at its start, as a program can.
    for name, shell, text in (
        ("dhclient", "/bin/sh", dhclient),
        ("busybox", "/usr/bin/env -S --default-signal sh", BUSYBOX),
    ):
        (directory / name).write_text(f"#!{shell}\n{text}\n")
        (directory / name).chmod(0o755)
    dhcp = Client(directory, "wan0")
    dhcp.install()
    dhcp.prepare(Lease(ip_interface("203.0.113.20/24"), None, (), 600), 30)
    environment = {"PATH": f"{directory}:/usr/bin:/bin"}
    with subprocess.Popen([directory / "dhcp-client", "run"], env=environment, start_new_session=True) as script:
        try:
            yield dhcp
        finally:
            os.killpg(script.pid, signal.SIGKILL)


def wait_for_calls(directory: Path, count: int) -> list[str]:
    calls = directory / "memory/calls"
    assert within(20, lambda: calls.exists() and calls.read_text().count("\n") >= count)
    return calls.read_text().splitlines()


def test_dhclient_begins_with_the_known_lease_each_time_that_it_is_asked(tmp_path: Path) -> None:
    with running(tmp_path, PASSES_TEST + STAYS) as dhcp:
        wait_for_calls(tmp_path, 1)
        dhcp.prepare(None, 3)
        dhcp.ask_again()
        known = 'dhclient lease { interface "vm-wan0"; fixed-address 203.0.113.20; expire never; }'
        assert wait_for_calls(tmp_path, 2) == [known, "dhclient"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "dhclient", ["exit 127", "exit 1", PASSES_TEST + "exit 1"], ids=["missing", "confined", "fails"]
)
def test_busybox_serves_where_dhclient_cannot(tmp_path: Path, dhclient: str) -> None:
    with running(tmp_path, dhclient) as dhcp:
        assert wait_for_calls(tmp_path, 1)[0].endswith("-r 203.0.113.20")
        dhcp.ask_again()
        assert wait_for_calls(tmp_path, 2)[1] == "renew"


def test_a_process_that_has_got_the_id_of_a_former_client_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "memory").mkdir()
    with subprocess.Popen(["sleep", "60"]) as other:
        (tmp_path / "memory/dhcp-pid").write_text(str(other.pid))
        Client(tmp_path, "wan0").ask_again()
        other.terminate()
    assert other.returncode == -signal.SIGTERM


@pytest.mark.parametrize(("dhclient", "has_problem"), [(PASSES_TEST, False), ("exit 1", True)])
def test_without_busybox_a_dhclient_that_cannot_report_is_a_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dhclient: str, has_problem: bool
) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr(client.shutil, "which", lambda name, path="": name if name == "dhclient" else None)
    monkeypatch.setattr(client, "_may_bind_client_port", lambda: True)
    with running(tmp_path, dhclient) as dhcp:
        assert bool(dhcp.find_problem()) is has_problem
