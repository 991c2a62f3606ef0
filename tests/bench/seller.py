"""A client that keeps trying each gateway's database, so it needs no address to move."""

import contextlib
import itertools
import threading
import time
from collections.abc import Mapping

import psycopg

from sample_app.lab import Gateway
from tests.support.waiting import wait_until

_ROWS = itertools.count()


class Seller:
    """Inserts rows, each in its own transaction; a context manager.

    :param statement: gets the number of the row.
    :param interval_s: between two attempts on one gateway.
    """

    def __init__(
        self, dsns: Mapping[Gateway, str], statement: str, interval_s: float = 0.02, timeout_s: float = 90
    ) -> None:
        self.interval_s = interval_s
        self._statement = statement.encode()
        self._timeout_s = timeout_s
        self._over = threading.Event()
        self._confirmed_at: dict[Gateway, list[float]] = {gateway: [] for gateway in dsns}
        self._threads = [threading.Thread(target=self._write, args=each, daemon=True) for each in dsns.items()]

    def __enter__(self) -> Seller:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(self._timeout_s)

    def wait_for_write(self, gateway: Gateway | None = None) -> None:
        """Wait for the next write on a gateway, or on either."""
        lists = [self._confirmed_at[gateway]] if gateway else self._confirmed_at.values()
        known = sum(map(len, lists))
        wait_until(lambda: sum(map(len, lists)) > known, lambda: "no write is accepted", timeout_s=self._timeout_s)

    def list_write_times(self) -> list[float]:
        return sorted(itertools.chain(*self._confirmed_at.values()))

    def _write(self, gateway: Gateway, dsn: str) -> None:
        while not self._over.wait(self.interval_s):
            with contextlib.suppress(psycopg.Error), psycopg.connect(dsn, autocommit=True) as connection:
                while not (connection.closed or self._over.is_set()):
                    with contextlib.suppress(psycopg.Error):  # the passive gateway refuses
                        connection.execute(self._statement, (next(_ROWS),))
                        self._confirmed_at[gateway].append(time.monotonic())
                    time.sleep(self.interval_s)
