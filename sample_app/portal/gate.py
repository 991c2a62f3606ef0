"""Keeps the kernel as the shared logins say, on both gateways: ``python -m sample_app.portal.gate``.

The passive gateway is ready at all times, so the refresh before a take-over seldom has more to do than one query.
What is in the kernel stays there when this program ends, or the database is away.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import time
from pathlib import Path
from typing import Any

import psycopg

from . import kernel
from .site import Site, connect_database

#: Intervals for rereading the logins, and for comparing the kernel's rules with the loaded ones, s.
READ_INTERVAL_S = 1.0
COMPARE_INTERVAL_S = 5.0
_OPEN = "SELECT session, mac, address, kbit, ends_at > now() FROM guest_login WHERE reported <> 'stop'"


class Gate:
    """Keeps the kernel's packet rules in sync with the logins in the database."""

    def __init__(self, port: str) -> None:
        self._port = port
        self._connection: psycopg.Connection[Any] | None = None
        self._rows: set[tuple[Any, ...]] | None = None
        self._listing = ""
        self._compare_at = 0.0
        if not kernel.list_rules(port):
            self._load(set())  # block all guests until the logins are known

    def refresh(self) -> bool:
        """Bring the kernel up to date; False if the database does not answer."""
        rows = self._read()
        if rows is not None and rows != self._rows:
            self._load(rows)
        return rows is not None

    def repair(self) -> None:
        """Restore rules that another program has removed, and clean up after a load. No failover waits for this."""
        if self._rows is None:
            return
        if self._listing and time.monotonic() >= self._compare_at:
            self._compare_at = time.monotonic() + COMPARE_INTERVAL_S
            if kernel.list_rules(self._port) != self._listing:
                self._load(self._rows)
        if not self._listing:
            kernel.drop_counters(but_of={row[0] for row in self._rows})
            self._listing = kernel.list_rules(self._port)

    def _load(self, rows: set[tuple[Any, ...]]) -> None:
        permits = [kernel.Permit(*row) for *row, valid in rows if valid]
        kernel.load(self._port, [permit for permit in permits if permit.is_safe()])
        self._rows = rows
        self._listing = ""

    def _read(self) -> set[tuple[Any, ...]] | None:
        for last in (False, True):  # a change of role may have ended the connection
            try:
                if self._connection is None or self._connection.closed:
                    self._connection = connect_database()
                return set(self._connection.execute(_OPEN))
            except psycopg.Error as error:
                if last:
                    logging.warning("The logins cannot be read: %s", error)
        return None


def main() -> None:
    site = Site.read()
    path = Path(site.socket)
    path.unlink(missing_ok=True)
    with socket.create_server(site.socket, family=socket.AF_UNIX) as listener:
        path.chmod(0o660)  # the web app must be able to connect
        listener.settimeout(READ_INTERVAL_S)
        gate = Gate(site.port)
        gate.refresh()
        while True:
            gate.repair()
            try:
                asker, _ = listener.accept()
            except TimeoutError:
                gate.refresh()
            else:
                with asker, contextlib.suppress(ConnectionError):
                    asker.send(b"1" if gate.refresh() else b"0")


if __name__ == "__main__":
    main()
