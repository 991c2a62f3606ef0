"""What a state that lasts costs: writes to the disks, logs and memory. Each state takes ``--minutes``.

The whole sample firmware runs with default settings, and each gateway has ext4 disks of its own. In ``idle`` no guest
is there. In ``alone`` the other gateway is off. In ``selling`` a voucher is sold every 2 s, a file is saved every
minute, and a monitor reads the status. Disk writes include the file system's journal and the logs. Memory is what a
process has allocated, without mapped files and shared buffers. ``events`` is 0 in an undisturbed run.
"""

import contextlib
import itertools
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

from sample_app import machines
from sample_app.lab import Gateway, wait_for_roles
from sample_app.lab.guest import sell_voucher
from tests.tools.judge.lab.hotel import Hotel, change_settings, open_hotel, portal_of
from tests.tools.judge.lab.layouts import LAYOUTS

from .results import Results

#: The gateways that each state observes.
STATES = {"idle": ("active", "passive"), "alone": ("active",), "selling": ("active", "passive")}
#: A pattern of each process's command line. The first match wins.
PROCESSES = {
    "replicator": r"cluster\.replication",
    "files": r"cluster\.files",
    "services": r"cluster\.services",
    "agent": r"cluster\.agent|cluster agent$",
    "web": "gunicorn",
    "postgres": "postgres",
    "other": "",
}
_RATES = {"disk": "MB/day", "flushes": "1/day", "logs": "MB/day"}
_FIGURES = {**_RATES, "events": "count"} | {f"{name}_{when}": "MB" for name in PROCESSES for when in ("start", "end")}
#: A state's own name stands for how long it was observed.
UNITS = dict.fromkeys(STATES, "min") | {
    f"{state}_{role}_{figure}": unit for state in STATES for role in STATES[state] for figure, unit in _FIGURES.items()
}
#: Forming a pair is followed by vacuums and checkpoints, which are not measured.
SETTLE_S = 120
SALE_INTERVAL_S = 2
#: The portal's accounting writes this often, as in a hotel.
INTERIM_S = 300
#: Progress is printed this many times in a run, so that the course of the memory shows.
READINGS = 12


def measure(results: Results, cases: Sequence[str], _runs: int, _long_runs: int, minutes: float) -> None:
    """Observe each state once, on a pair of its own."""
    for state in STATES:
        if state in cases and not results.count(state):
            with open_hotel(LAYOUTS["sample"]) as hotel, patch.object(machines, "INTERIM_S", INTERIM_S):
                hotel.build()
                change_settings(hotel.lab.a, notify=[])  # nobody listens
                results.add({state: minutes, **_observe(hotel, state, minutes * 60)})


def _observe(hotel: Hotel, state: str, seconds: float) -> dict[str, float]:
    active = wait_for_roles(hotel.lab)
    gateways = dict(zip(STATES[state], (active, hotel.lab.other(active)), strict=False))
    if state == "alone":
        hotel.power_off(hotel.lab.other(active))
    _settle(list(gateways.values()))
    first = {role: (_read_counters(gateway), _read_memory(gateway)) for role, gateway in gateways.items()}
    began = time.monotonic()
    sales = itertools.count()
    figures = {}
    for reading in range(1, READINGS + 1):
        while time.monotonic() < began + seconds * reading / READINGS:
            if state == "selling":
                _sell(wait_for_roles(hotel.lab), next(sales))
            time.sleep(SALE_INTERVAL_S)
        elapsed_s = time.monotonic() - began
        for role, gateway in gateways.items():
            counters, memory = first[role]
            own = {name: value - counters[name] for name, value in _read_counters(gateway).items()}
            own |= {name: own[name] * 86400 / elapsed_s for name in _RATES}
            own |= {f"{name}_end": mb for name, mb in _read_memory(gateway).items()}
            text = ", ".join(f"{name} {value:.2f}" for name, value in own.items())
            print(f"{state} {role} after {elapsed_s / 60:.0f} min: {text}", file=sys.stderr, flush=True)
            own |= {f"{name}_start": mb for name, mb in memory.items()}
            figures |= {f"{state}_{role}_{name}": value for name, value in own.items()}
    return figures


def _settle(gateways: Sequence[Gateway]) -> None:
    for statement in ("VACUUM ANALYZE", "CHECKPOINT"):
        for gateway in gateways:
            with gateway.postgres_in_place().connect() as connection:
                connection.execute(statement.encode())
        time.sleep(SETTLE_S / 2)


def _sell(active: Gateway, number: int) -> None:
    code = sell_voucher(active)
    if number % 30 == 0:
        (portal_of(active) / "news.html").write_text(code)


def read_disks(gateway: Gateway) -> dict[str, float]:
    """Return the megabytes and flushes that a gateway's disks have seen."""
    devices = {os.stat(path).st_dev for path in (gateway.directory, gateway.state)}
    disks = [Path(f"/sys/dev/block/{os.major(dev)}:{os.minor(dev)}/stat").read_text().split() for dev in devices]
    return {
        "disk": sum(int(fields[6]) for fields in disks) * 512 / 1e6,
        "flushes": sum(int(fields[15]) for fields in disks),
    }


def _read_counters(gateway: Gateway) -> dict[str, float]:
    """Return the counters of a gateway's disks, its logs' megabytes, and its last event."""
    logs = [*gateway.directory.glob("*.log"), gateway.postgres_in_place().directory / "log"]
    return {
        **read_disks(gateway),
        "logs": sum(path.stat().st_size for path in logs) / 1e6,
        "events": gateway.call("events", limit=1)["events"][0]["id"],
    }


def _read_memory(gateway: Gateway) -> dict[str, float]:
    """Return the anonymous memory of each kind of process, in megabytes."""
    kilobytes = Counter[str]()
    for pid, line in gateway.namespace.processes().items():
        name = next(name for name, pattern in PROCESSES.items() if re.search(pattern, line))
        with contextlib.suppress(OSError):  # the process has ended
            kilobytes[name] += sum(map(int, re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())))
    return {name: kilobytes[name] * 1024 / 1e6 for name in PROCESSES}
