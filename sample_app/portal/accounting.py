"""Accounts for the logins, on the active gateway: ``python -m sample_app.portal.accounting``.

Session id and totals are in the shared row, and are committed before they are reported. So the other gateway goes on
with the same session, and no figure ever goes back. It sends no Accounting-On, which would end all sessions.
"""

import logging
import subprocess
import time
from collections import Counter
from ipaddress import IPv4Address
from itertools import batched
from typing import Any

import psycopg
from psycopg.rows import namedtuple_row

from . import kernel, radius
from .site import Site, connect_database

#: An address's bytes go to its newest login.
_LIST_OPEN = """
SELECT session, CASE WHEN number = max(number) OVER (PARTITION BY address) THEN address ELSE '' END
FROM guest_login WHERE reported <> 'stop' ORDER BY number
"""
_STORE = """
UPDATE guest_login SET sent_bytes = sent_bytes + sent, received_bytes = received_bytes + received,
    seconds = greatest(seconds, floor(extract(epoch FROM least(now(), ends_at) - started_at)))
FROM unnest(%s::text[], %s::bigint[], %s::bigint[]) AS metered (session, sent, received)
WHERE guest_login.session = metered.session RETURNING guest_login.*, ends_at <= now() AS over
"""
#: The logins in one commit. A sale waits until the other gateway has applied all earlier commits, so keep them small.
_BATCH_SIZE = 100
#: The first report waits for at most this many seconds. Just after a takeover, the guests need the processor.
_FIRST_DELAY_S = 3


class Meter:
    """Counts the bytes of each address in one direction, ``sent`` or ``received``, from the moment it is made."""

    def __init__(self, way: str) -> None:
        self._way = way
        self._before = kernel.read_counters(way)
        #: The bytes by address that the database does not have yet.
        self.unstored = Counter[str]()

    def read(self) -> None:
        """Add the bytes since the last reading to the unstored ones."""
        totals = kernel.read_counters(self._way)
        for address, total in totals.items():
            before = self._before.get(address, 0)
            self.unstored[address] += total - before if before <= total else total  # a fallen counter was made anew
        self._before = totals


def report_usage(site: Site, connection: psycopg.Connection[Any], upload: Meter, download: Meter) -> None:
    """Store the kernel's traffic counters in the database, then report them to the RADIUS server.

    After an error, the batches that were not sent to be committed go into the next report.
    """
    upload.read()
    download.read()
    open_logins = connection.execute(_LIST_OPEN).fetchall()
    logins = []
    for batch in batched(open_logins, _BATCH_SIZE, strict=False):
        logins += _store_batch(connection, dict(batch), upload, download)
    upload.unstored.clear()  # What is left belongs to no login.
    download.unstored.clear()
    for login in logins:
        status = "start" if not login.reported else "stop" if login.over else "interim"
        radius.send_request(site.radius, site.secret, _build_attributes(site, login, status))
        if status != "interim":
            connection.execute("UPDATE guest_login SET reported = %s WHERE session = %s", (status, login.session))


def _store_batch(connection: psycopg.Connection[Any], addresses: dict[str, str], *meters: Meter) -> list[Any]:
    """Commit the bytes of some sessions, given with their addresses, and return their rows."""
    used = ([meter.unstored[address] for address in addresses.values()] for meter in meters)
    with connection.transaction():
        logins = connection.cursor(row_factory=namedtuple_row).execute(_STORE, (list(addresses), *used)).fetchall()
        # A commit that raises may have succeeded. So the bytes are forgotten before it, and never counted twice.
        for meter in meters:
            for address in addresses.values():
                del meter.unstored[address]
    return logins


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
