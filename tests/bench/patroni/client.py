"""The client of both contenders. It keeps trying each gateway's database, so it needs no address to move."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Mapping

import psycopg

from sample_app.lab import Gateway
from tests.support.waiting import wait_until

from ..data_lab import STATEMENT

_INTERVAL_S = 0.02
_TIMEOUT_S = 90
_ROWS = itertools.count()


class Client:
    """Inserts vouchers, each in its own transaction; a context manager."""

    def __init__(self, dsns: Mapping[Gateway, str]) -> None:
        self._over = threading.Event()
        self._confirmed_at: dict[Gateway, list[float]] = {gateway: [] for gateway in dsns}
        self._threads = [threading.Thread(target=self._write, args=each, daemon=True) for each in dsns.items()]

    def __enter__(self) -> Client:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(_TIMEOUT_S)

    def wait_for_write(self, gateway: Gateway) -> None:
        times = self._confirmed_at[gateway]
        known = len(times)
        wait_until(lambda: len(times) > known, lambda: f"{gateway.node_name} accepts no write", timeout_s=_TIMEOUT_S)

    def list_write_times(self) -> list[float]:
        return sorted(itertools.chain(*self._confirmed_at.values()))

    def _write(self, gateway: Gateway, dsn: str) -> None:
        while not self._over.wait(_INTERVAL_S):
            with contextlib.suppress(psycopg.Error), psycopg.connect(dsn, autocommit=True) as connection:
                while not (connection.closed or self._over.is_set()):
                    with contextlib.suppress(psycopg.Error):  # the passive gateway refuses
                        connection.execute(STATEMENT, (next(_ROWS),))
                        self._confirmed_at[gateway].append(time.monotonic())
                    time.sleep(_INTERVAL_S)
