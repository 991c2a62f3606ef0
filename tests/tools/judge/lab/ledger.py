"""Looks for acknowledged writes, by plain SQL and by reading the files."""

import contextlib
from collections.abc import Mapping

import psycopg

from sample_app.lab import Gateway

from .hotel import connect, portal_of

#: What a copy must keep of a file's mode: whether it is executable, and whether everybody may read it.
_MODE_BITS = 0o104
_ROWS = "SELECT 'sale/' || name FROM sale WHERE paid UNION ALL SELECT 'metering/' || name FROM metering WHERE paid"
_VOUCHERS = "SELECT 'voucher/' || code FROM voucher"
_PRICES = "SELECT 'price/' || id FROM price WHERE id = 1"
_GAPS = "SELECT generate_series(1, last)::text FROM counter EXCEPT SELECT number::text FROM invoice"
#: So many one-time vouchers and tickets are printed.
STOCK = 3000
_USED_TICKETS = f"SELECT 'ticket/' || n FROM generate_series(1, {STOCK}) n WHERE n NOT IN (SELECT id FROM ticket)"
#: Each of the shop's writes inserts or deletes one row that has its name.
_QUARANTINED = """SELECT table_name || '/' || coalesce(new_row ->> 'name', new_row ->> 'code', key ->> 'id')
FROM hsmx_cluster.quarantine WHERE table_name IN ('sale', 'metering', 'voucher', 'price', 'ticket')"""
_KEPT = "SELECT id::text FROM hsmx_cluster.quarantine WHERE state = 'kept' AND schema_name = 'public'"


def print_vouchers(gateway: Gateway) -> None:
    with connect(gateway, "hsmx") as connection:
        for table in ("unused_voucher", "ticket"):
            connection.execute(f"INSERT INTO {table} SELECT generate_series(1, {STOCK})")


def list_gaps(gateway: Gateway) -> set[str]:
    """Return the numbers that were taken, and that no invoice has."""
    return _query(gateway, _GAPS)


def list_in_service(gateway: Gateway, modes: Mapping[str, int]) -> set[str]:
    """Return the names of a gateway's rows, and of its files that have the right content and mode.

    :param modes: of the files whose mode was changed.
    """
    names = _query(gateway, f"{_ROWS} UNION ALL {_PRICES} UNION ALL {_USED_TICKETS}") | _query(gateway, _VOUCHERS)
    portal = portal_of(gateway)
    for path in (*portal.glob("pages/*.html"), *portal.glob("uploads/*.html")):
        name = str(path.relative_to(portal))
        with contextlib.suppress(OSError):
            if path.read_text() == name and not (path.stat().st_mode ^ modes.get(name, 0o664)) & _MODE_BITS:
                names.add(name)
    return names


def list_in_quarantine(gateway: Gateway) -> set[str]:
    """Return the names of the rows in quarantine and of the archived files. Each file holds its name."""
    names = _query(gateway, _QUARANTINED)
    for path in (gateway.state / "files" / "aside").rglob("*"):
        with contextlib.suppress(OSError):
            names.add(path.read_text(errors="replace"))
    return names


def list_undecided_ids(gateway: Gateway) -> list[int]:
    """Return the rows in quarantine that wait for an operator."""
    return sorted(map(int, _query(gateway, _KEPT)))


def list_undecided_names(gateway: Gateway) -> set[str]:
    """Return the names of the shop's writes among them."""
    return _query(gateway, f"{_QUARANTINED} AND state = 'kept' AND operation <> 'update'")


def would_sell(gateway: Gateway) -> bool:
    """Return whether a gateway accepts a sale, which is then rolled back."""
    with contextlib.suppress(psycopg.Error), connect(gateway, "hsmx") as connection:
        with connection.transaction(force_rollback=True):
            connection.execute("INSERT INTO sale VALUES ('trial', false)")
        return True
    return False


def _query(gateway: Gateway, query: str) -> set[str]:
    """Return no names if the database or the table is away: nobody can use such a row."""
    with contextlib.suppress(psycopg.Error), connect(gateway) as connection:
        return {name for (name,) in connection.execute(query)}
    return set()
