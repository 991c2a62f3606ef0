"""Aborts a ``pg_dump`` on the passive gateway if it blocks replication. :mod:`.archive` then starts it again.

A replicated TRUNCATE would wait for the dump's locks, and all synchronous commits would wait behind it.
"""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from ..errors import RequestRefused
from ..replication.postgres.connections import fetch_first_value
from ..replication.postgres.names import FOLLOWING
from .login import Login

_POLL_INTERVAL_S: Final = 0.05
#: Ends the dump's session if replication waits for it, even behind a third session.
_CANCEL_DUMP: Final = f"""
WITH RECURSIVE awaited (pid) AS (
    SELECT pid FROM pg_stat_subscription WHERE subname ^@ 'hsmx_cluster'
    UNION SELECT pid FROM pg_stat_activity WHERE application_name = '{FOLLOWING}'
    UNION SELECT unnest(pg_blocking_pids(pid)) FROM awaited)
SELECT pg_terminate_backend(pid) FROM awaited JOIN pg_stat_activity USING (pid) WHERE application_name = %s
"""
#: A TRUNCATE gives a table a new file. A dump whose snapshot is older sees no rows at all in it.
_FILES: Final = b"""
SELECT oid, relfilenode FROM pg_class
WHERE coalesce(pg_partition_root(oid), oid) IN (SELECT srrelid FROM pg_subscription_rel)
"""


class LockConflict(Exception):
    """Replication has disturbed the dump, so it must be taken again."""


@contextmanager
def cancel_on_lock_conflict(login: Login) -> Iterator[None]:
    """Watch the dump that the block takes.

    :raises GaveWay: the dump is useless.
    """
    connection = login.connection
    ended = threading.Event()

    def watch() -> bool:
        while not ended.wait(_POLL_INTERVAL_S):
            if fetch_first_value(connection, _CANCEL_DUMP, login.dump_session):
                return True
        return False

    files: dict[int, int] = dict(connection.execute(_FILES).fetchall())
    try:
        with ThreadPoolExecutor(1) as pool:
            try:
                canceled = pool.submit(watch)
                yield
            finally:
                ended.set()
    except RequestRefused:
        if not canceled.result():
            raise
    if canceled.result() or any(files.get(oid, file) != file for oid, file in connection.execute(_FILES)):
        raise LockConflict
