"""The lab's seller, which also tells of failed requests, and how many gateways have a sale when it is confirmed."""

import contextlib
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import psycopg

from sample_app.lab import probe, sales
from sample_app.lab.measure import Watcher
from sample_app.lab.namespace import Namespace

SOLD = "sold"
#: A sale begins only when the desk next looks at its connections, so it falls well short of higher rates.
MAX_RATE = 100
#: The desk waits this many seconds for an answer. Like a browser, it lets TCP repeat a lost SYN.
PATIENCE_S = 4.0


class Request(NamedTuple):
    """A request for a voucher. Times are monotonic seconds.

    :param outcome: :data:`SOLD`, an HTTP status, or what became of the connection.
    :param is_alone: one of the databases did not show the sale when the answer had arrived.
    """

    name: str
    sent: float
    ended: float
    outcome: str
    is_alone: bool


class Desk(Watcher):
    """Its arguments are the client's namespace, the portal's address, the sales' prefix and rate, and the DSNs."""

    PROGRAM = __name__

    def list_requests(self) -> list[Request]:
        return [Request(*record) for record in self.records()]

    def list_sales(self) -> list[Request]:
        return [request for request in self.list_requests() if request.outcome == SOLD]


class _CheckedSales(sales.Sales):
    """Prints each request that has ended. A thread asks the databases, so that a slow one delays no request."""

    connect_timeout_s = answer_timeout_s = PATIENCE_S

    def __init__(self, client: str, address: str, prefix: str, rate: str, *dsns: str) -> None:
        super().__init__(Namespace(client), address, prefix, 1 / int(rate))
        self._databases = [psycopg.connect(dsn, user="hsmx", autocommit=True) for dsn in dsns]
        self._reporter = ThreadPoolExecutor(1)

    def read(self) -> list[list[object]]:
        super().read()
        return []

    def _forget(self, sale: sales._Sale) -> None:
        super()._forget(sale)
        self._reporter.submit(self._report, sale, time.monotonic())

    def _report(self, sale: sales._Sale, ended: float) -> None:
        outcome = _describe_outcome(sale, ended)
        is_alone = outcome == SOLD and not all(_has_sale(each, sale.name) for each in self._databases)
        print(json.dumps(Request(sale.name, sale.sent, ended, outcome, is_alone)), flush=True)


def _has_sale(database: psycopg.Connection, name: str) -> bool:
    try:
        return bool(database.execute("SELECT 1 FROM voucher WHERE note = %s", (name,)).fetchone())
    except psycopg.Error:
        return False


def _describe_outcome(sale: sales._Sale, ended: float) -> str:
    if sale.answer:
        return SOLD if sales._accepted(sale.answer) else sale.answer[9:12].decode()
    if not sale.connected:
        return "no connection"
    return "no answer" if ended - sale.sent > PATIENCE_S else "closed"


if __name__ == "__main__":
    program = _CheckedSales(*sys.argv[1:])
    with contextlib.suppress(PermissionError):  # a desk has its own processor; a late look would find each copy
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    print(json.dumps("ready"), flush=True)
    probe.watch(program)
