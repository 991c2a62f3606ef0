"""The firmware's work on the gateway that has the virtual IP: sales, accounting and uploads, with a ledger."""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import signal
import threading
import time
from collections.abc import Callable, Collection
from pathlib import Path

import psycopg

from sample_app.lab import Gateway
from sample_app.lab.privileges import GROUP, WEB_UID

from .verdict import Stream, Write

TABLES = """
CREATE TABLE sale (name text PRIMARY KEY, paid boolean NOT NULL);
CREATE TABLE accounting (name text PRIMARY KEY, paid boolean NOT NULL)"""
#: An insert and an update, so that a stream which drops either is found out.
_WRITE = "INSERT INTO {0} VALUES ('{1}', false); UPDATE {0} SET paid = true WHERE name = '{1}'"
_INTERVALS_S: dict[Stream, float] = {"sale": 1.0, "accounting": 2.0, "file": 4.0}
#: How long a dying gateway still runs after its last packet left. It notices nothing in that time.
_LAST_MOMENT_S = 0.3
#: What a copy must keep of a file's mode: whether it is executable, and whether everybody may read it.
_MODE_BITS = 0o104


class Writers:
    """Writes until :meth:`close`.

    :param find_holder: returns the gateway that has the virtual IP, if exactly one has.
    """

    def __init__(self, find_holder: Callable[[], Gateway | None]) -> None:
        #: The ledger: what was acknowledged.
        self.writes: list[Write] = []
        #: Held while an administrator moves the files, so that the move itself loses no upload.
        self.uploads_paused = threading.Lock()
        self._find_holder = find_holder
        self._numbers = itertools.count(1)
        self._closed = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(each,), daemon=True) for each in _INTERVALS_S]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._closed.set()
        for thread in self._threads:
            thread.join(1)  # a commit that hangs ends with its server

    def upload(self, gateway: Gateway, folder: str = "uploads") -> Write:
        """Write a new file as the web app does, under an excluded name first."""
        name = f"{folder}/{next(self._numbers)}.html"
        draft = portal_of(gateway) / f"{name}.tmp"
        with self.uploads_paused:
            draft.write_text(name)
            os.chown(draft, WEB_UID, GROUP)
            draft.chmod(0o664)
            draft.rename(draft.with_suffix(""))
        return self._acknowledge("file", name, gateway)

    def sell_in_the_last_moment(self, gateway: Gateway) -> float:
        """Let nothing leave a gateway's database any more, and sell once more. Return the time of its death.

        A power-off alone would rarely hit the millisecond in which an asynchronous commit is on its way.
        """
        name = str(next(self._numbers))
        with contextlib.suppress(psycopg.Error), contextlib.closing(connect(gateway, "hsmx")) as connection:
            senders = connection.execute("SELECT pid FROM pg_stat_replication").fetchall()
            died_at = time.monotonic() + _LAST_MOMENT_S
            for (pid,) in senders:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
            if _commits_until(connection, _WRITE.format("sale", name), died_at):
                self._acknowledge("sale", name, gateway)
            return min(died_at, time.monotonic())
        return time.monotonic()

    def _work(self, stream: Stream) -> None:
        while not self._closed.wait(_INTERVALS_S[stream]):
            with contextlib.suppress(OSError, psycopg.Error):  # what is refused is not acknowledged
                gateway = self._find_holder()
                if gateway is None:
                    continue
                if stream == "file":
                    self.upload(gateway)
                else:
                    self._write_row(gateway, stream)

    def _write_row(self, gateway: Gateway, table: Stream) -> None:
        name = str(next(self._numbers))
        with connect(gateway, "hsmx") as connection:  # a new session, which gets changed defaults
            connection.execute(_WRITE.format(table, name))
            self._acknowledge(table, name, gateway)

    def _acknowledge(self, stream: Stream, name: str, gateway: Gateway) -> Write:
        write = Write(stream, name, gateway.name, time.monotonic())
        self.writes.append(write)
        return write


def connect(gateway: Gateway, user: str = "postgres") -> psycopg.Connection:
    """Open a session. The superuser's overrides changed defaults, and never waits for long or for the other gateway."""
    options = "-c default_transaction_read_only=off -c synchronous_commit=local -c statement_timeout=30s"
    return gateway.postgres_in_place().connect(user=user, options=options if user == "postgres" else "")


def portal_of(gateway: Gateway) -> Path:
    """Return a gateway's shared directory."""
    return gateway.files / "portal"


def find_missing(gateway: Gateway, writes: Collection[Write]) -> list[Write]:
    """Return the writes that a gateway lacks, by plain SQL and by reading the files."""
    query = "SELECT 'sale', name FROM sale WHERE paid UNION ALL SELECT 'accounting', name FROM accounting WHERE paid"
    with connect(gateway) as connection:
        rows = set(connection.execute(query))
    return [
        write
        for write in writes
        if not (_has_file(gateway, write) if write.stream == "file" else (write.stream, write.name) in rows)
    ]


def _has_file(gateway: Gateway, write: Write) -> bool:
    path = portal_of(gateway) / write.name
    try:
        return path.read_text() == write.name and not (path.stat().st_mode ^ write.mode) & _MODE_BITS
    except OSError:
        return False


def _commits_until(connection: psycopg.Connection, statements: str, deadline: float) -> bool:
    """Send one transaction, and return whether it is acknowledged in time. A cancelled wait would look like one."""
    session = connection.pgconn
    session.send_query(statements.encode())
    while True:
        while session.is_busy():
            if not select.select([session.socket], [], [], max(0.0, deadline - time.monotonic()))[0]:
                return False
            session.consume_input()
        result = session.get_result()
        if result is None:
            return True
        if result.status != psycopg.pq.ExecStatus.COMMAND_OK:
            return False
