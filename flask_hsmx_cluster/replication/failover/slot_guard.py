"""Gives up the replication slots before the WAL that they keep fills the disk.

A full disk stops PostgreSQL, and it does not start again. A missing slot only costs the peer a resync.
``max_slot_wal_keep_size`` cannot do this: it knows nothing of the free space, and applies only at checkpoints.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import psycopg

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError, Finding
from ..postgres.connections import Connection
from ..postgres.server_shell import has_less_free_space
from ..streams.slots import drop_slot

log = logging.getLogger(__name__)
#: A slot is dropped if the free space is less than this many bytes, and less than the WAL that the slot retains. By
#: default, PostgreSQL may write this much WAL before its next checkpoint has ended.
RESERVE_BYTES: Final = 1 << 30
#: Selects the slots that keep at least two files of WAL which the server itself no longer needs.
_KEPT: Final = b"""
SELECT slot_name::text, (redo_lsn - restart_lsn)::bigint FROM pg_replication_slots, pg_control_checkpoint()
WHERE database = current_database() AND slot_name ~ '^hsmx_'
    AND redo_lsn - restart_lsn >= 2 * pg_size_bytes(current_setting('wal_segment_size'))"""
_DROPPED: Final = Finding(
    "wal_kept",
    Sentence("The changes kept for the other gateway were dropped before they could fill the disk."),
    Sentence("Bring the other gateway back. Its tables are then compared and resynced automatically."),
)


class SlotGuard:
    """Drops the slots whose WAL is about to fill the disk.

    :param open_connection: opens a session in this gateway's database.
    :ivar has_dropped: a slot was dropped, and no rejoin has created it again.
    """

    def __init__(self, open_connection: Callable[[], Connection]) -> None:
        self._open = open_connection
        self.has_dropped = False

    def poll(self, connection: Connection, has_all_slots: bool) -> list[Finding]:
        """Drop the slots that keep too much, and return the finding about it. Call about once a second."""
        slots = connection.execute(_KEPT, prepare=True).fetchall()
        if names := [name for name, kept in slots if has_less_free_space(connection, min(kept, RESERVE_BYTES))]:
            log.warning("The database's disk is filling up. Dropping the replication slots %s", ", ".join(names))
            for name in names:
                drop_slot(connection, name)
            threading.Thread(target=self._free_wal, name="checkpoint", daemon=True).start()
        self.has_dropped = bool(names) or (self.has_dropped and not has_all_slots)
        return [_DROPPED] if self.has_dropped else []

    def _free_wal(self) -> None:
        # After a failure, the server's next checkpoint frees the WAL.
        with suppress(ClusterError, psycopg.Error), self._open() as connection:
            connection.execute(b"CHECKPOINT")
