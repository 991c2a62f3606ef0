"""Receipts for quarantined changes that were applied again, but are not yet marked so in their quarantine.

A receipt is committed with its changes, so a retry after a lost reply or a crash applies nothing twice. Receipts are
rows of ``sequence_position``, which every version replicates, so they also survive a failover. Each covers a run of
ids: its name ends with the first, and its value is the last.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ..replication.postgres.connections import Connection, fetch_first_value

_LIST: Final = "SELECT name, last_value FROM hsmx_cluster.sequence_position WHERE starts_with(name, %s)"
_ADD: Final = "INSERT INTO hsmx_cluster.sequence_position SELECT * FROM unnest(%s::text[], %s::bigint[])"
_REMOVE: Final = "DELETE FROM hsmx_cluster.sequence_position WHERE name = ANY(%s)"
#: Selects each receipt's changes that are not yet marked as reapplied.
_UNMARKED: Final = """
SELECT name, ARRAY(SELECT id FROM hsmx_cluster.quarantine
                   WHERE id BETWEEN first AND last AND batch::text = run.batch AND state <> 'reapplied')
FROM unnest(%s::text[], %s::text[], %s::bigint[], %s::bigint[]) AS run (name, batch, first, last)"""


@dataclass(frozen=True)
class AppliedChangeReceipts:
    """Records on the active gateway which quarantined changes were applied, so that none is applied twice.

    :param active: the active gateway's database.
    :param holder: the node id of the gateway that has the quarantine.
    """

    active: Connection
    holder: str

    @property
    def _prefix(self) -> str:
        return f"reapplied {self.holder} "

    def exist(self) -> bool:
        return fetch_first_value(self.active, _LIST, self._prefix) is not None

    def add(self, changes: Iterable[tuple[str, int]]) -> None:
        """Record in the current transaction that these changes are applied. Each is given as (batch id, change id)."""
        runs: dict[str, int] = {}
        name = ""
        expected = None
        for batch, change_id in sorted(changes):
            if (batch, change_id) != expected:
                name = f"{self._prefix}{batch} {change_id}"
            runs[name] = change_id
            expected = (batch, change_id + 1)
        self.active.execute(_ADD, (list(runs), list(runs.values())))

    def reconcile(self, source: Connection) -> set[int]:
        """Delete the receipts of changes that the quarantine now lists as applied. Return the other changes' ids."""
        rows = self.active.execute(_LIST, (self._prefix,)).fetchall()
        if not rows:
            return set()
        runs = [(name, *name.removeprefix(self._prefix).split(), str(last)) for name, last in rows]
        unmarked = source.execute(_UNMARKED, list(map(list, zip(*runs, strict=True)))).fetchall()
        self.active.execute(_REMOVE, ([name for name, ids in unmarked if not ids],))
        return {change_id for _, ids in unmarked for change_id in ids}
