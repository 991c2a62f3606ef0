"""``flask cluster setup``, killed in each of its steps and run again, on two machines of its own."""

import json
import shlex
from collections.abc import Iterator

import pytest

from tests.machines.machine import clear
from tests.machines.pair import Gateway, Pair
from tests.machines.site import Site

#: The output after which the command is killed. Each is the start of a step, or lies between two of its changes.
MOMENTS = ("[1/6]", "[2/6]", "[3/6]", "wal_level", "[4/6]", "[5/6]", "] Check")
KILL = """python -c '
import os, signal, subprocess, sys
command, moment = sys.argv[1:]
with subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, text=True, start_new_session=True) as setup:
    for line in setup.stdout:
        if moment in line:
            os.killpg(setup.pid, signal.SIGKILL)
            sys.exit(0)
sys.exit("It never printed " + moment)'"""
SETUP_TIMEOUT_S = 300


@pytest.fixture
def deployed() -> Iterator[Pair]:
    site = Site("interrupted")
    clear(site)  # what a run that was killed has left
    try:
        pair = Pair(site, "12")
        pair.follow(pair.boot(pair.page.read_program()))
        pair.log_out()
        yield pair
    finally:
        clear(site)


def interrupt_each_step(gateway: Gateway, command: str) -> str:
    """Kill the command at each moment, then let it finish. Return its output for scripts."""
    for moment in MOMENTS:
        gateway.run(f"{KILL} {shlex.quote(command)} {shlex.quote(moment)}", timeout=SETUP_TIMEOUT_S)
    return gateway.run(f"{command} --json", timeout=SETUP_TIMEOUT_S).stdout


@pytest.mark.thorough
def test_setup_continues_after_it_was_killed_in_each_step(deployed: Pair) -> None:
    first, second = deployed.gateways.values()
    create, join = (f"{block.text.strip()} --yes" for block in deployed.page.blocks("Form the pair"))
    first.run("ip link add br0 type bridge && ip link set eth1 master br0")
    assert "belongs to the bond or bridge br0" in first.run(create, check=False).stderr
    first.run("ip link delete br0 && ip link add link eth1 name child type macvlan")
    assert "it carries child" in first.run(create, check=False).stderr
    first.run("ip link delete child")

    code = json.loads(interrupt_each_step(first, create))["pairing"]["code"]
    interrupt_each_step(second, f"echo {code} | {join}")
    deployed.wait_until_whole()

    second.run("systemctl stop hsmx-cluster-agent")
    assert "its agent does not answer" in second.run(join, check=False).stderr
    second.run("systemctl start hsmx-cluster-agent")
    deployed.wait_until_whole()
