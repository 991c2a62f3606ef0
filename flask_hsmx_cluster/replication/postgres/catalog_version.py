"""Tells cheaply whether PostgreSQL's catalog has changed, so that polling need not read every definition again.

It looks at the rows themselves. So it sees a change as soon as any query would, whoever has made it, and in whatever
order transactions commit.
"""

from __future__ import annotations

from typing import Final

from psycopg.rows import TupleRow

from .connections import Connection

#: A changed row has another place, and mostly another transaction's id. Statistics change in place, and so don't count.
_ROWS: Final = "(SELECT sum(hashtext(xmin::text) # hashtid(ctid)) FROM {})"
#: The system columns are most of this catalog's rows.
_RELEVANT: Final = {"pg_attribute": "pg_attribute WHERE attnum > 0"}


def read_catalog_version(connection: Connection, *catalogs: str) -> TupleRow:
    """Return a value that equals a former one only if these tables have the same rows.

    Read it before whatever it vouches for, so that a change in between shows next time.
    """
    sums = ", ".join(_ROWS.format(_RELEVANT.get(catalog, catalog)) for catalog in catalogs)
    # A server that restarts from a snapshot gives out the same ids again.
    return connection.execute(f"SELECT pg_postmaster_start_time(), {sums}".encode(), prepare=True).fetchall()[0]
