"""What light use writes to the disks: one row every 5 s, for ``--minutes``. 15 minutes hold three checkpoints.

The whole sample firmware runs on ext4 disks of its own, with heartbeats of 300 ms. ``single`` is a gateway in no
cluster. ``pair`` has PostgreSQL's default settings, and ``pair_delayed`` the ``bgwriter_delay`` that the manual
recommends for small flash.
"""

import os
import time
from collections.abc import Sequence
from typing import Any
from unittest.mock import patch

import psycopg

from sample_app import machines
from sample_app.lab import Gateway, form
from tests.tools.judge.lab.hotel import Hotel, connect, open_hotel
from tests.tools.judge.lab.layouts import LAYOUTS

from .results import Results
from .upkeep import INTERIM_S, read_disks

#: The gateways that each state observes.
STATES = {"single": ("active",), "pair": ("active", "passive"), "pair_delayed": ("active", "passive")}
#: A state's own name stands for how long it was observed.
UNITS = dict.fromkeys(STATES, "min") | {f"{state}_{role}": "MB/day" for state in STATES for role in STATES[state]}
ROW_INTERVAL_S = 5
WARM_UP_S = 20
DELAY_WRITER = ("ALTER SYSTEM SET bgwriter_delay = '5s'", "SELECT pg_reload_conf()")
SELL = "INSERT INTO voucher (code, hours, devices, note, state, created_at) VALUES (%s, 24, 1, 'wear', 'unused', now())"


def measure(results: Results, cases: Sequence[str], _runs: int, _long_runs: int, minutes: float) -> None:
    """Observe each state once, in a lab of its own."""
    for state in STATES:
        if state in cases and not results.count(state):
            with open_hotel(LAYOUTS["sample"]) as hotel, patch.object(machines, "INTERIM_S", INTERIM_S):
                written = _observe(hotel, _prepare(hotel, state), minutes * 60)
            names = (f"{state}_{role}" for role in STATES[state])
            results.add({state: minutes, **dict(zip(names, written, strict=True))})


def _prepare(hotel: Hotel, state: str) -> list[Gateway]:
    """Return the running gateways, the active one first."""
    lab = hotel.lab
    hotel.install()
    if state == "single":
        hotel.power_off(lab.b)
    else:
        form(lab, "--lease-s", "4", heartbeat_ms=300, ipv6=False, uplink=True, timeout_s=200)
    gateways = [lab.a, lab.b][: len(STATES[state])]
    for statement in (*(DELAY_WRITER if state == "pair_delayed" else ()), "VACUUM ANALYZE", "CHECKPOINT"):
        for gateway in gateways:
            with connect(gateway) as session:
                session.execute(statement.encode())
    return gateways


def _observe(hotel: Hotel, gateways: Sequence[Gateway], seconds: float) -> list[float]:
    """Return each gateway's megabytes a day."""
    with connect(gateways[0], "hsmx") as till:
        _sell(till, WARM_UP_S)
        hotel.flush_disks()
        before = {gateway: read_disks(gateway)["disk"] for gateway in gateways}
        _sell(till, seconds)
        return [(read_disks(gateway)["disk"] - mb) * 86400 / seconds for gateway, mb in before.items()]


def _sell(till: psycopg.Connection[Any], seconds: float) -> None:
    began = time.monotonic()
    for number in range(1, int(seconds / ROW_INTERVAL_S) + 1):
        till.execute(SELL, (os.urandom(7).hex(),))
        time.sleep(max(0, began + number * ROW_INTERVAL_S - time.monotonic()))
