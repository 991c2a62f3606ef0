"""Keeps the kernel as the shared logins say, on both gateways: ``python -m sample_app.portal.gate``.

The passive gateway follows the logins all the time, so a takeover only asks for those of the last moment.
What is in the kernel stays there when this program ends, or the database is away.
"""

import contextlib
import logging
import math
import socket
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

import psycopg

from . import kernel
from .kernel import Permit
from .site import Site, connect_database

#: Intervals for reading the logins, for checking that the kernel still has the rules, and after a failure, s.
READ_INTERVAL_S = 0.05
CHECK_INTERVAL_S = 5.0
RETRY_INTERVAL_S = 1.0
#: So many logins are compared at a time. A takeover may have to wait for one page.
PAGE_SIZE = 200
_VALID = """
SELECT number, mac, address, kbit FROM guest_login
WHERE reported <> 'stop' AND ends_at > now() AND number > %s ORDER BY number LIMIT %s
"""


class Gate:
    """Applies the difference between the logins in the database and the permits in the kernel."""

    def __init__(self, port: str) -> None:
        self._port = port
        self._connection: psycopg.Connection[Any] | None = None
        self._permits: dict[str, Permit] = {}  # by address
        self._is_loaded = False
        self._newest = 0  # the highest login number that was read
        self._compared = 0  # the login number at which the next page begins
        self._check_at = 0.0

    def refresh(self) -> None:
        """Let the new logins pass. The first call loads all of them."""
        if not self._is_loaded:
            self._load()
        elif logins := self._read(after=self._newest):
            self._apply((), logins)
            self._newest = logins[-1].number

    def compare_next_page(self) -> None:
        """Find the logins that have ended, or were changed or removed."""
        logins = self._read(after=self._compared, limit=PAGE_SIZE)
        is_last = len(logins) < PAGE_SIZE
        end = math.inf if is_last else logins[-1].number
        loaded = {permit for permit in self._permits.values() if self._compared < permit.number <= end}
        self._apply(loaded.difference(logins), logins)
        if is_last:  # The highest number falls if the cluster takes back logins after a split-brain.
            self._newest = logins[-1].number if logins else self._compared
        self._compared = 0 if is_last else logins[-1].number

    def restore_rules(self) -> None:
        """Load everything again if another program has removed the rules."""
        if time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_INTERVAL_S
            if not kernel.is_loaded():
                self._is_loaded = False
                kernel.load(self._port, self._permits.values())  # the database may be away

    def _load(self) -> None:
        logins = self._read(after=0)
        self._permits = {login.address: login for login in logins if login.is_safe()}
        kernel.load(self._port, self._permits.values())
        self._newest = logins[-1].number if logins else 0
        self._is_loaded = True

    def _apply(self, ended: Collection[Permit], logins: list[Permit]) -> None:
        """Change the kernel. Of several logins with one address, the newest counts."""
        removed = set(ended)
        added: dict[str, Permit] = {}
        for login in logins:
            present = self._permits.get(login.address)
            if (not present or present in removed or present.number < login.number) and login.is_safe():
                added[login.address] = login
        removed.update(self._permits[address] for address in added if address in self._permits)
        if removed or added:
            self._is_loaded = False  # after a failure, the kernel's state is unknown
            kernel.change(removed, added.values())
            self._is_loaded = True
            for permit in removed:
                del self._permits[permit.address]
            self._permits |= added

    def _read(self, after: int, limit: int | None = None) -> list[Permit]:
        if self._connection is None or self._connection.closed:
            self._connection = connect_database()
            self._connection.execute("SET enable_seqscan = off")  # use the index, even before the table is analysed
        return [Permit(*row) for row in self._connection.execute(_VALID, (after, limit))]


def answer_request(gate: Gate, listener: socket.socket) -> None:
    """Wait briefly for the cluster or the web app to connect. Catch up, and only then say ``ok``."""
    with contextlib.suppress(TimeoutError, ConnectionError), listener.accept()[0] as asker:
        try:
            gate.refresh()
        except (OSError, psycopg.Error) as error:
            asker.sendall(f"{error}\n".encode())
        else:
            asker.sendall(b"ok\n")


def main() -> None:
    site = Site.read()
    path = Path(site.socket)
    path.unlink(missing_ok=True)
    with socket.create_server(site.socket, family=socket.AF_UNIX) as listener:
        path.chmod(0o660)  # the web app must be able to connect
        gate = Gate(site.port)
        while True:
            try:
                gate.restore_rules()
                gate.refresh()
                gate.compare_next_page()
                listener.settimeout(READ_INTERVAL_S)
            except (OSError, psycopg.Error) as error:
                logging.warning("The logins cannot be applied: %s", error)
                listener.settimeout(RETRY_INTERVAL_S)
            answer_request(gate, listener)


if __name__ == "__main__":
    main()
