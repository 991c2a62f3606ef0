"""Faults of complete machines, while guests ping the virtual IP and buy vouchers there."""

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

import pytest

from tests.compatibility.installation import extract_last_release
from tests.machines.guides import upgrade_extension
from tests.machines.observation import no_sale_lost
from tests.machines.pair import Gateway, Pair
from tests.support.waiting import within

FROZEN_S = 5
#: Until the next boot, the agent takes as long to stop as one that has writes to deliver.
SLOW_STOP = """printf '[Service]\\nExecStopPost=/bin/sleep 3\\n' |
install -D -m 644 /dev/stdin /run/systemd/system/hsmx-cluster-agent.service.d/slow.conf
systemctl daemon-reload"""
Fault = Callable[[Pair], AbstractContextManager[None]]  # happens when it is entered, is put right when it is left
thorough = pytest.mark.thorough


@contextlib.contextmanager
def power_off(pair: Pair) -> Iterator[None]:
    gateway = pair.active
    gateway.power_off()
    try:
        yield
    finally:
        gateway.switch_on()


@contextlib.contextmanager
def both_off_and_one_on(pair: Pair) -> Iterator[None]:
    active = pair.active
    passive = pair.passive
    with ThreadPoolExecutor() as pool:
        list(pool.map(Gateway.power_off, (passive, active)))
    active.switch_on()
    try:
        yield
    finally:
        passive.switch_on()


@contextlib.contextmanager
def pulled_cable(pair: Pair, cable: str) -> Iterator[None]:
    gateway = pair.active
    pair.site.cable(gateway.name, cable, plugged=False)
    try:
        assert within(10, lambda: not pair.is_whole()), "Nobody noticed."
        yield
    finally:
        pair.site.cable(gateway.name, cable, plugged=True)


@contextlib.contextmanager
def frozen(pair: Pair) -> Iterator[None]:
    with pair.active.frozen():
        yield
        time.sleep(FROZEN_S)


@contextlib.contextmanager
def reboot(gateway: Gateway) -> Iterator[None]:
    before = gateway.first_process
    gateway.run(SLOW_STOP)
    gateway.run("systemctl reboot")
    assert within(30, lambda: gateway.first_process not in (before, None))
    yield
    gateway.wait_until_up()
    stops = gateway.run("journalctl --boot=-1 -o cat JOB_TYPE=stop").stdout
    after_the_agent = stops[stops.rindex("Stopped hsmx-cluster-agent.service") :]
    assert "Stopping postgresql@" in after_the_agent, stops
    assert "Stopping systemd-user-sessions" in after_the_agent, stops
    assert "Failed" not in gateway.run("journalctl --boot=-1 -u hsmx-cluster-shutdown").stdout
    assert "postgresql" not in gateway.run("systemctl show -P After hsmx-cluster-agent").stdout


def during(work: Callable[[Pair], object]) -> Fault:
    """Work of an engineer as a fault: it is put right when it is done."""

    @contextlib.contextmanager
    def fault(pair: Pair) -> Iterator[None]:
        work(pair)
        yield

    return fault


def on_active(command: str) -> Fault:
    return during(lambda pair: pair.active.run(command))


def back_a_version(pair: Pair) -> None:
    with tempfile.TemporaryDirectory() as directory:
        former = extract_last_release(Path(directory))
        pair.run_in_turn(pair.build_upgrade_command(pair.put_wheel(source=former), migrates=False))


FAULTS: dict[str, Fault] = {
    "power off": power_off,
    "LAN cable pulled": partial(pulled_cable, cable="lan"),
    "PostgreSQL restarted": on_active("systemctl restart postgresql"),
    "agent killed": on_active("systemctl kill -s KILL hsmx-cluster-agent"),
    "failover on request": on_active("flask cluster failover"),
    "sync cable pulled": partial(pulled_cable, cable="sync"),
    "frozen for 5 s": frozen,
    "active gateway rebooted": lambda pair: reboot(pair.active),
    "passive gateway rebooted": lambda pair: reboot(pair.passive),
    "both off, one on": both_off_and_one_on,
    "extension upgraded by the guide": during(upgrade_extension),
    "back to the former version": during(back_a_version),
    "upgraded from the former version": during(
        lambda pair: pair.run_in_turn(pair.build_single_steps(pair.put_wheel()))
    ),
    "Debian packages upgraded by the manual": during(lambda pair: pair.in_turn("Upgrading Debian packages")),
    # Installed again, PostgreSQL's package does what it does in an upgrade.
    "PostgreSQL's package upgraded": on_active(
        "apt-get install --reinstall -y $(dpkg-query -W -f '${Package}\\n' | grep -x 'postgresql-[0-9]*')"
    ),
}
OFTEN = list(FAULTS)[2:4]  # these need systemd; the existing app has the power-off


@pytest.mark.parametrize("name", [name if name in OFTEN else pytest.param(name, marks=thorough) for name in FAULTS])
def test_pair_recovers_from_each_fault_without_losing_an_acknowledged_sale(
    pair: Pair, name: str, report: Callable[[str], None]
) -> None:
    with no_sale_lost(pair, name, report) as guests, FAULTS[name](pair):
        guests.wait_until_served()
