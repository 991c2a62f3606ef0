"""Each fault of the lab shows the headline, the button and the alarms that the manual's table states.

With ``HSMX_RECORD_FAULTS=1``, a whole run renews the statuses that the web tests replay.
"""

import json
import os
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from flask_hsmx_cluster.core.values import Json
from sample_app.lab import Gateway, Lab
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

from ..fuzz.targets.frame import arp
from ..support.fault_table import RECORDINGS, Row, read_rows
from .hotel import alarms, hotel, needs_postgres, start_postgres_if_stopped, wait_for_ready_pair

pytestmark = needs_postgres
ROWS = read_rows()
RECORDED_KEYS = ("node", "peer", "active", "paths", "virtual_ips", "guest_path", "readiness", "alarms")


def pull(lab: Lab, undo: ExitStack, gateway: Gateway, *cables: str) -> None:
    for cable in cables:
        lab.faults.pull(gateway, cable)
        undo.callback(lab.faults.plug, gateway, cable)


def switch_off(lab: Lab, undo: ExitStack, gateway: Gateway) -> None:
    lab.faults.power_off(gateway)
    undo.callback(lab.faults.power_on, gateway)


def kill_database(lab: Lab, undo: ExitStack, gateway: Gateway) -> None:
    lab.faults.kill_postmaster(gateway)
    undo.callback(gateway.postgres_in_place().start)


def fill_disk(lab: Lab, undo: ExitStack) -> None:
    lab.faults.fill_disk(lab.b)
    undo.callback(start_postgres_if_stopped, lab.b)
    undo.callback(lab.faults.empty_disk, lab.b)


#: Each causes its fault, and notes how to undo it.
FAULTS: dict[str, Callable[[Lab, ExitStack], object]] = {
    "The sync cable is pulled": lambda lab, undo: pull(lab, undo, lab.a, "sync"),
    "The sync cable loses what A sends": lambda lab, undo: (
        lab.faults.cut(lab.a, "sync", "out"),
        undo.callback(lab.faults.mend, lab.a, "sync"),
    ),
    "The backup cable is pulled": lambda lab, undo: pull(lab, undo, lab.a, "backup"),
    "Both cables are pulled": lambda lab, undo: pull(lab, undo, lab.a, "sync", "backup"),
    "The cable from A to the guests is pulled": lambda lab, undo: pull(lab, undo, lab.a, "lan"),
    "B is in the wrong VLAN": lambda lab, undo: (
        lab.faults.wrong_vlan(lab.b),
        undo.callback(lab.faults.wrong_vlan, lab.b, False),
    ),
    "Spanning tree blocks B": lambda lab, undo: (
        lab.faults.spanning_tree(lab.b),
        undo.callback(lab.faults.spanning_tree, lab.b, False),
    ),
    "The switch isolates the gateways": lambda lab, undo: (
        lab.faults.isolate(),
        undo.callback(lab.faults.isolate, False),
    ),
    "Every cable of B is pulled": lambda lab, undo: pull(lab, undo, lab.b, "lan", "sync", "backup"),
    "Every link loses frames": lambda lab, undo: (lab.faults.loss(10), undo.callback(lab.faults.loss, 0)),
    "IPv6 is disabled on A": lambda lab, undo: (
        lab.faults.ipv6(lab.a, False),
        undo.callback(lab.faults.ipv6, lab.a, True),
    ),
    "PostgreSQL dies on B": lambda lab, undo: kill_database(lab, undo, lab.b),
    "PostgreSQL dies on A": lambda lab, undo: kill_database(lab, undo, lab.a),
    "The database's disk is full on B": fill_disk,
    "The agent hangs on A": lambda lab, undo: (
        lab.faults.freeze_agent(lab.a),
        undo.callback(lab.faults.thaw_agent, lab.a),
    ),
    "The agent crashes on A": lambda lab, undo: (lab.faults.kill_agent(lab.a), undo.callback(lab.a.start_agent)),
    "The agent is stopped on B": lambda lab, undo: (lab.faults.stop_agent(lab.b), undo.callback(lab.b.start_agent)),
    "A loses power": lambda lab, undo: switch_off(lab, undo, lab.a),
}


@contextmanager
def guest_on_the_network(lab: Lab) -> Iterator[None]:
    """Let a guest announce itself every second. Without guests, the gateways cannot tell whose port is dead."""
    done = threading.Event()

    def announce() -> None:
        while not done.wait(1):
            wire.send(arp(b"\2\0\0\0\0\x77", "10.0.0.77", 1))

    with lab.client.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("lan0", 0))
        thread = threading.Thread(target=announce)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hotel(database_disk_mb=1000) as lab, guest_on_the_network(lab):
        yield lab


@pytest.fixture(scope="module")
def statuses() -> Iterator[dict[str, Json]]:
    """The status that each row was seen in."""
    statuses: dict[str, Json] = {}
    yield statuses
    if os.environ.get("HSMX_RECORD_FAULTS"):
        parts = ({"row": row, **{key: status[key] for key in RECORDED_KEYS}} for row, status in statuses.items())
        RECORDINGS.write_text("".join(json.dumps(part, separators=(",", ":")) + "\n" for part in parts))


def await_row(gateway: Gateway, row: Row, statuses: dict[str, Json]) -> None:
    def is_shown() -> bool:
        statuses[str(row)] = gateway.call("status")
        return not row.find_differences(statuses[str(row)])

    wait_until(is_shown, lambda: f"{row}: {row.find_differences(statuses[str(row)])}")


@pytest.mark.parametrize("fault", first_and_thorough(*dict.fromkeys(row.fault for row in ROWS)))
def test_each_fault_raises_the_documented_alarms(lab: Lab, statuses: dict[str, Json], fault: str) -> None:
    if wait_for_ready_pair(lab) is lab.b:
        lab.b.call("failover")
        wait_for_ready_pair(lab)
    wait_until(lambda: not alarms(lab.a) | alarms(lab.b), lambda: f"{alarms(lab.a)} {alarms(lab.b)}")
    with ExitStack() as undo:
        FAULTS[fault](lab, undo)
        for row in (row for row in ROWS if row.fault == fault):
            await_row(getattr(lab, row.gateway), row, statuses)
