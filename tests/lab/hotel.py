"""Two gateways with one set of data, and who writes to it: what the lab's tests of the data share."""

import contextlib
import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, Lab, LabError, form, wait_for_roles
from sample_app.lab.namespace import TIMEOUT_S
from sample_app.lab.postgres import MIN_VERSION, binaries
from sample_app.lab.privileges import GROUP, WEB_UID
from tests.bench.contents import differing
from tests.support.waiting import wait_until

needs_postgres = pytest.mark.skipif(
    binaries() is None, reason=f"PostgreSQL {MIN_VERSION} or newer is not installed (Debian: postgresql)"
)
_NUMBERS = itertools.count(1)
_SELL = (
    "INSERT INTO voucher (code, hours, devices, note, state, created_at) VALUES (%s, 1, 1, '', 'unused', now()) "
    "RETURNING id"
)


@contextlib.contextmanager
def hotel(
    database_disk_mb: int | None = None, lans: int = 1, more: Mapping[str, Sequence[str]] | None = None
) -> Iterator[Lab]:
    """A formed pair with the firmware on it; the parameters are :class:`Lab`'s."""
    with Lab(
        sync="switch",
        backup="switch",
        app="sample_app.firmware.app:create_app",
        postgres=True,
        database_disk_mb=database_disk_mb,
        lans=lans,
        more=more,
    ) as lab:
        lab.start()
        for gateway in lab.gateways:
            gateway.open_page()
        form(lab)
        yield lab


CLOSE_SSH = "table inet closed { chain input { type filter hook input priority 0; tcp dport 22 drop; }; }"


class SharedHotel:
    """The usual :func:`hotel`, for the tests of several files. It is formed again if a test has left it changed."""

    def __init__(self) -> None:
        self._stack = contextlib.ExitStack()
        self._lab: Lab | None = None
        self._as_formed: list[object] = []

    def get(self) -> Lab:
        """Return the pair, ready and unchanged. Either gateway may be active, and vouchers may have been sold."""
        if self._lab is not None:
            with contextlib.suppress(AssertionError, LabError, ClusterError, psycopg.Error):
                if _tidy_and_describe(self._lab) == self._as_formed:
                    return self._lab
        self.close()
        lab = self._stack.enter_context(hotel())
        self._as_formed = _tidy_and_describe(lab)
        self._lab = lab
        return lab

    def close(self) -> None:
        self._lab = None
        self._stack.close()


def _tidy_and_describe(lab: Lab) -> list[object]:
    wait_for_ready_pair(lab)
    for gateway in lab.gateways:  # a power-off under load leaves sales there that nobody acknowledged
        if rows := gateway.call("quarantine", limit=50)["rows"]:
            gateway.call("discard", ids=[row["id"] for row in rows])
    return [
        (
            gateway.call("settings")["settings"],
            gateway.call("quarantine", limit=1)["total"],
            gateway.call("rehearsal")["window"],
        )
        for gateway in lab.gateways
    ]


def wait_for_ready_pair(lab: Lab) -> Gateway:
    """Power on what is off, wait until commits are confirmed by both gateways, and return the active one."""
    for gateway in lab.gateways:
        if not gateway.postgres_in_place().running():
            lab.faults.power_on(gateway)
    active_gateway = wait_for_roles(lab)
    wait_until(
        lambda: synchronous(active_gateway), lambda: f"{[gateway.call('status')['data'] for gateway in lab.gateways]}"
    )
    return active_gateway


def wait_until_in_step(lab: Lab, active: Gateway) -> None:
    """Call this just before a death that must cost no sale. Under load, the standby may be behind for a moment."""
    wait_for_roles(lab, active)


def start_postgres_if_stopped(gateway: Gateway) -> None:
    """Start a server that a full disk has stopped. It may still be in the crash recovery that will fail."""
    server = gateway.postgres_in_place()
    wait_until(lambda: server.ready() or not server.running())
    if not server.running():
        server.start()


def connect(gateway: Gateway) -> psycopg.Connection[tuple[Any, ...]]:
    """Return a connection of the firmware's own user, who is nobody special."""
    return gateway.postgres_in_place().connect(user="hsmx")


def sell(connection: psycopg.Connection[tuple[Any, ...]]) -> int:
    row = connection.execute(_SELL, (f"T{next(_NUMBERS):08d}",)).fetchone()
    assert row is not None
    return int(row[0])


def vouchers(gateway: Gateway) -> set[int]:
    with connect(gateway) as connection:
        return {number for (number,) in connection.execute("SELECT id FROM voucher").fetchall()}


def synchronous(gateway: Gateway) -> bool:
    with connect(gateway) as connection:
        row = connection.execute("SHOW synchronous_standby_names").fetchone()
    return row == ("hsmx_cluster",)


#: Between two sales of one client, s.
PAUSE_S = 0.004


class Writers:
    """Sells vouchers, hundreds each second, at whichever gateway takes them, and keeps what was acknowledged.

    On a fast disk, four clients without any pause would write more than two processors bring over to a gateway that has
    to catch up.
    """

    def __init__(self, lab: Lab, count: int = 4, write: Callable[[psycopg.Connection[Any]], int] = sell) -> None:
        self._write = write
        self.acknowledged: list[int] = []
        self.longest_s = 0.0
        self._lab = lab
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(count)]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S)

    def _run(self) -> None:
        """Write to one gateway until it fails, then to the other. Like an app's pool, keep connections that work."""
        last = time.monotonic()
        connections: dict[Gateway, psycopg.Connection[Any]] = {}
        gateways = itertools.cycle(self._lab.gateways)
        gateway = next(gateways)
        while not self._ended.wait(PAUSE_S):
            try:
                if gateway not in connections or connections[gateway].closed:
                    connections[gateway] = connect(gateway)
                self.acknowledged.append(self._write(connections[gateway]))
            except psycopg.Error:
                gateway = next(gateways)
            else:
                now = time.monotonic()
                self.longest_s = max(self.longest_s, now - last)
                last = now
        for connection in connections.values():
            connection.close()


def writable(connection: psycopg.Connection[tuple[Any, ...]]) -> bool:
    try:
        connection.execute("UPDATE voucher SET note = note WHERE false")
    except psycopg.errors.ReadOnlySqlTransaction:
        return False
    return True


def same(active: Gateway, passive: Gateway) -> None:
    """Both have the same shared data, as the product says and as plain SQL does."""
    active.call("verify")  # the command would load the app first, for seconds
    wait_until(lambda: not active.call("verified")["under_way"], lambda: str(active.call("verified")))
    comparison = active.call("verified")
    assert not comparison["error"] and comparison["result"] and comparison["result"]["equal"], comparison
    with active.postgres_in_place().connect() as here, passive.postgres_in_place().connect() as peer_connection:
        wait_until(lambda: not differing(here, peer_connection), lambda: str(differing(here, peer_connection)))


def alarms(gateway: Gateway) -> set[str]:
    return {alarm["key"] for alarm in gateway.call("status")["alarms"]}


def rejoined(gateway: Gateway) -> dict[str, Any]:
    """Return how a gateway has joined again since its agent started; empty if it has not yet."""
    return dict((gateway.call("status")["data"].get("following") or {}).get("rejoined") or {})


def tree(gateway: Gateway) -> Path:
    return gateway.files / "portal"


def put(path: Path, data: bytes) -> None:
    """Write a file as the firmware's own user."""
    with path.open("wb") as file:  # a passive gateway may archive the path at once
        os.fchown(file.fileno(), WEB_UID, GROUP)
        file.write(data)
