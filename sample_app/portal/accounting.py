"""Accounts for the logins, on the active gateway: ``python -m sample_app.portal.accounting``.

Session id and totals are in the shared row, and are committed before they are reported. So the other gateway goes on
with the same session, and no figure ever goes back. It sends no Accounting-On, which would end all sessions.
"""

from __future__ import annotations

import logging
import subprocess
import time
from ipaddress import IPv4Address
from typing import Any

import psycopg
from psycopg.rows import namedtuple_row
from psycopg.types.json import Jsonb

from . import kernel, radius
from .site import Site, connect_database

#: An address's bytes go to its newest login.
_BOOK = """
WITH open_login AS (
    SELECT session, CASE WHEN number = max(number) OVER (PARTITION BY address) THEN address END AS metered
    FROM guest_login WHERE reported <> 'stop'
)
UPDATE guest_login SET sent_bytes = sent_bytes + coalesce((%s -> metered)::bigint, 0),
    received_bytes = received_bytes + coalesce((%s -> metered)::bigint, 0),
    seconds = greatest(seconds, floor(extract(epoch FROM least(now(), ends_at) - started_at)))
FROM open_login WHERE guest_login.session = open_login.session RETURNING guest_login.*, ends_at <= now() AS over
"""
#: The first report waits for at most this many seconds. Just after a takeover, the guests need the processor.
_FIRST_DELAY_S = 3


class Meter:
    """Counts the bytes of each address in one direction, ``sent`` or ``received``, from the moment it is made."""

    def __init__(self, way: str) -> None:
        self._way = way
        self._before = kernel.read_counters(way)

    def take(self) -> dict[str, int]:
        """Return the bytes since the last call, so that none is counted twice."""
        before = self._before
        self._before = kernel.read_counters(self._way)
        # A counter that has fallen was made anew.
        return {
            address: total - before[address] if 0 < before.get(address, 0) <= total else total
            for address, total in self._before.items()
        }


def report_usage(site: Site, connection: psycopg.Connection[Any], upload: Meter, download: Meter) -> None:
    """Store the kernel's traffic counters in the database, then report them to the RADIUS server."""
    rows = connection.cursor(row_factory=namedtuple_row)
    with connection.transaction():
        # On a read-only gateway this write fails first, before the kernel's counters are taken.
        connection.execute("UPDATE guest_login SET seconds = seconds WHERE false")
        logins: list[Any] = rows.execute(_BOOK, (Jsonb(upload.take()), Jsonb(download.take()))).fetchall()
    for login in logins:
        status = "start" if not login.reported else "stop" if login.over else "interim"
        radius.send_request(site.radius, site.secret, _build_attributes(site, login, status))
        if status != "interim":
            connection.execute("UPDATE guest_login SET reported = %s WHERE session = %s", (status, login.session))


def _build_attributes(site: Site, login: Any, status: str) -> dict[int, int | str]:
    attributes = {
        radius.STATUS_TYPE: radius.STATUS[status],
        radius.SESSION_ID: login.session,
        radius.USER_NAME: login.voucher,
        radius.NAS_IDENTIFIER: f"portal-{site.address}",  # the pair is one NAS
        radius.CALLING_STATION_ID: login.mac,
        radius.FRAMED_IP_ADDRESS: int(IPv4Address(login.address)),
    }
    if status != "start":
        attributes[radius.SESSION_TIME] = login.seconds
        attributes[radius.INPUT_GIGAWORDS], attributes[radius.INPUT_OCTETS] = divmod(login.sent_bytes, 2**32)
        attributes[radius.OUTPUT_GIGAWORDS], attributes[radius.OUTPUT_OCTETS] = divmod(login.received_bytes, 2**32)
    return attributes


def main() -> None:
    site = Site.read()
    meters = None
    while True:
        try:
            meters = meters or (Meter("sent"), Meter("received"))
            time.sleep(min(site.interim_s, _FIRST_DELAY_S))
            with connect_database() as connection:
                while True:
                    report_usage(site, connection, *meters)
                    time.sleep(site.interim_s)
        except (OSError, psycopg.Error, subprocess.SubprocessError) as error:
            logging.warning("Accounting is tried again: %s", error)
            time.sleep(site.interim_s)


if __name__ == "__main__":
    main()
