"""Tells cheaply whether PostgreSQL's catalog has changed, so that polling need not read every definition again.

It looks at the rows themselves. So it sees a change as soon as any query would, whoever has made it, and in whatever
order transactions commit.
"""

from typing import Final
from weakref import WeakKeyDictionary

from .connections import Connection

#: A changed row has another place, and mostly another transaction's id. Statistics change in place, and so don't count.
_ROWS: Final = "(SELECT sum(hashtext(xmin::text) # hashtid(ctid)) FROM {})"
#: The system columns are most of this catalog's rows.
_RELEVANT: Final = {"pg_attribute": "pg_attribute WHERE attnum > 0"}
#: The snapshot changes whenever another transaction that has written ends.
_MOMENT: Final = b"SELECT pg_postmaster_start_time(), pg_current_snapshot()::text, pg_current_xact_id_if_assigned()"
#: Each session's last snapshot, and the sums that it has read since.
_last: WeakKeyDictionary[Connection, tuple[str, dict[str, int | None]]] = WeakKeyDictionary()


def read_catalog_version(connection: Connection, *catalogs: str) -> object:
    """Return a value that equals a former one only if these tables have the same rows.

    Read it before whatever it vouches for, so that a change in between shows next time.
    """
    [(started, snapshot, has_written)] = connection.execute(_MOMENT, prepare=True).fetchall()
    if connection not in _last or _last[connection][0] != snapshot:
        _last[connection] = snapshot, {}
    sums = {} if has_written else _last[connection][1]
    if missing := [catalog for catalog in catalogs if catalog not in sums]:
        query = "SELECT " + ", ".join(_ROWS.format(_RELEVANT.get(catalog, catalog)) for catalog in missing)
        sums.update(zip(missing, connection.execute(query.encode(), prepare=True).fetchall()[0], strict=True))
    # A server that restarts from a copy of its disk gives out the same transaction ids again.
    return started, [sums[catalog] for catalog in catalogs]
