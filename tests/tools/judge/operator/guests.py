"""The hotel's writes: sales all the time, and rows of the other tables on request."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from typing import Any

import psycopg

from sample_app.lab import Gateway

from .hotel import DOOR_LOG, LOGS, SALES, Hotel, number_rows
from .site import TROUBLE, Site, until

#: Between two sales, in seconds.
PAUSE_S = 0.2


class Guests:
    """Enters each confirmed row in the hotel's books.

    :ivar pause: no sale is under way while this lock is held.
    """

    def __init__(self, site: Site, hotel: Hotel) -> None:
        self.pause = threading.RLock()
        self._site = site
        self._hotel = hotel
        self._numbers = itertools.count(1)
        self._closed = threading.Event()

    @contextlib.contextmanager
    def buying(self) -> Iterator[None]:
        thread = threading.Thread(target=self._buy, daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._closed.set()
            thread.join()

    def write(self, gateway: Gateway, table: str, count: int = 1) -> None:
        with self._site.connect(gateway) as connection:
            self._insert(connection, gateway, table, count)

    def await_sale(self, timeout_s: float) -> bool:
        due = self._hotel.tables[SALES].due
        before = len(due)
        return until(lambda: len(due) > before, timeout_s)

    def _insert(self, connection: psycopg.Connection[Any], gateway: Gateway, table: str, count: int) -> None:
        hotel = self._hotel
        names = [f"{next(self._numbers)}{gateway.name}" for _ in range(count)]
        month = hotel.months.get(hotel.list_partitions(table)[-1] if table in LOGS else table)
        if month and month.log == DOOR_LOG:
            names += names[::2]
        column, value = (", month", f", {month.number}") if month else ("", "")
        connection.execute(f"INSERT INTO {table} (name{column}) SELECT unnest(%s::text[]){value}", (names,))
        hotel.tables[table].due.update(number_rows(names))

    def _buy(self) -> None:
        """Stay with the active gateway until it refuses a sale."""
        for gateway in itertools.cycle(self._site.lab.gateways):
            if self._closed.wait(PAUSE_S):
                return
            with contextlib.suppress(*TROUBLE):
                if gateway.role() == "active":
                    with self._site.connect(gateway) as connection:
                        while not self._closed.wait(PAUSE_S):
                            with self.pause:
                                self._insert(connection, gateway, SALES, 1)
