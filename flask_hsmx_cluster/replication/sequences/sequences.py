"""Advances sequences at a takeover. Logical replication omits them, and no number may be used twice.

The active gateway writes its sequence positions to a replicated table every second, and the passive gateway stays ahead
of them. Numbers drawn since then are found at the promotion, in the indexed column. Where that fails, as for a number
inside a text, a trigger records the position in the same transaction as the rows. Numbers beyond a wide gap in the
column were imported, not drawn, so no sequence moves there: the next import would overwrite the rows that it numbers.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Final

from psycopg import InternalError, ProgrammingError, sql
from psycopg.errors import LockNotAvailable, OutOfMemory

from ...errors import Values
from ..postgres import polling
from ..postgres.catalog_version import read_catalog_version
from ..postgres.connections import Connection, nonblocking_transaction
from ..scope.scope import Scope, TableScope
from .numbered_tables import NumberedTables
from .sequence_catalog import CATALOGS, SequenceCatalog, SequenceDefinition
from .sequence_numbering import SAFETY_MARGIN

_LAST_VALUES: Final = b"SELECT ARRAY(SELECT pg_sequence_last_value(oid) FROM unnest(%s::oid[]) AS oid)"
#: Deletes the rows that the position trigger has added.
#: The trigger gives each row a unique name (with a newline), so that transactions never contend for a row.
_FORGET_TRIGGERED: Final = rb"DELETE FROM hsmx_cluster.sequence_position WHERE strpos(name, E'\n') > 0"
#: Writes the changed sequence positions for the peer.
_REPORT: Final = b"""
INSERT INTO hsmx_cluster.sequence_position (name, last_value)
SELECT * FROM unnest(%s::text[], %s::int8[]) AS now (name, last_value) WHERE last_value IS NOT NULL
EXCEPT SELECT name, last_value FROM hsmx_cluster.sequence_position
ON CONFLICT (name) DO UPDATE SET last_value = excluded.last_value
"""
_POSITION: Final = """(SELECT CASE WHEN is_called THEN last_value
    WHEN abs(last_value::numeric - {step}) < 9e18 THEN last_value - {step} END FROM {})"""
_REPORTED: Final = rb"""
SELECT split_part(name, E'\n', 1), last_value FROM hsmx_cluster.sequence_position ORDER BY name COLLATE "C"
"""
_MOVE: Final = b"SELECT count(setval(oid, value)) FROM unnest(%s::oid[], %s::int8[]) AS moved (oid, value)"
#: The app may have drawn numbers since the position was read.
_MOVE_FORWARD: Final = b"""
SELECT setval(oid, value) FROM (VALUES (%s::oid, %s::int8)) AS moved (oid, value)
WHERE coalesce((value::numeric - pg_sequence_last_value(oid)) * %s > 0, true)
"""


class SharedSequences:
    """Keeps the sequences of shared tables from reusing numbers after a failover.

    Sequences that only local tables use are left out.

    :param connection: the connection on which the sequences are looked up.
    """

    def __init__(self, connection: Connection, scope: Scope) -> None:
        self._scope = scope
        self._version = read_catalog_version(connection, *CATALOGS)
        self._inheritance = read_catalog_version(connection, "pg_inherits")
        self._catalog = SequenceCatalog.read(connection)
        self._all = self._catalog.list_shared(scope)
        self._position_queries: list[polling.NumberQuery[int]] = []
        self._tables: NumberedTables | None = None
        self._publishing = polling.ChangeDetector()
        self._advancing = polling.ChangeDetector()

    def refreshed(self, connection: Connection) -> SharedSequences:
        """Return the current sequences: a migration may have created, renamed or dropped sequences or their columns."""
        if read_catalog_version(connection, *CATALOGS) == self._version:
            return self
        current = SharedSequences(connection, self._scope)
        if current._catalog != self._catalog:
            return current
        self._version, self._inheritance = current._version, current._inheritance
        return self

    def forget_polls(self) -> None:
        """Make the next poll read all sequences and tables."""
        self._publishing.reset()
        self._advancing.reset()

    def publish_positions(self, connection: Connection) -> None:
        """On the active gateway, write the changed sequence positions to a table that is replicated to the peer."""
        if not self._all:
            return
        with contextlib.suppress(LockNotAvailable), self._polling(connection):
            if self._publishing.is_poll_due(connection, _read_last_values(connection, self._all)):
                self._publish(connection)

    def publish_final_positions(self, connection: Connection) -> None:
        """Publish the positions at a handover. The sequences are looked up again only if needed, which takes time."""
        self.forget_polls()
        if all(sequence.numbering.visible for sequence in self._all):
            with contextlib.suppress(ProgrammingError, InternalError):  # as in move()
                return self.publish_positions(connection)
        return self.refreshed(connection).publish_positions(connection)

    def advance_ahead_of_peer(self, connection: Connection) -> int:
        """On the passive gateway: advance the sequences that are not far enough ahead, and return their number."""
        with contextlib.suppress(LockNotAvailable), self._polling(connection):
            if self._advancing.is_poll_due(connection):
                return self._advance_sequences(connection)
        return 0

    def move(self, connection: Connection) -> int:
        """Advance the sequences at a promotion.

        If a table is locked, skip a large fixed range in all sequences instead.
        """
        self.forget_polls()
        # After these errors, a sequence was dropped since the lookup, or privileges have changed.
        with contextlib.suppress(ProgrammingError, InternalError):
            return self._advance_with_fallback(connection)
        return SharedSequences(connection, self._scope)._advance_with_fallback(connection)

    def advance_past(
        self, connection: Connection, table: TableScope, key: Sequence[str], rows: Sequence[Values]
    ) -> None:
        """On the active gateway: advance the sequences that would give out a number of these rows again.

        The peer may have numbered them while their table was local.
        """
        for sequence in self._all:
            numbering = sequence.numbering
            used = list(sequence.list_numbers(table, key, rows))
            if numbering.cycles or not used:
                continue
            own = _read_position(connection, sequence)
            position = numbering.start - numbering.step if own is None else own
            last = numbering.follow(position, used)
            if last != position and (target := numbering.target(own, last, ())) is not None:
                connection.execute(_MOVE_FORWARD, (sequence.oid, target, numbering.step))

    @contextlib.contextmanager
    def _polling(self, connection: Connection) -> Iterator[None]:
        """Run a poll in a transaction that hardly waits for locks. If it fails, the next one makes up for it."""
        try:
            with nonblocking_transaction(connection):
                yield
        except BaseException:
            self.forget_polls()
            raise

    def _publish(self, connection: Connection) -> None:
        connection.execute(_FORGET_TRIGGERED, prepare=True)  # first, so that what is read covers the deleted rows
        positions = _read_last_values(connection, self._all)
        if restarted := {oid for oid, value in positions.items() if value is None}:
            self._position_queries = self._position_queries or _build_position_queries(connection, self._all)
            positions |= polling.read_numbers(connection, polling.select_queries(self._position_queries, restarted))
        report = [each.label for each in self._all], [positions[each.oid] for each in self._all]
        connection.execute(_REPORT, report, prepare=True)

    def _advance_with_fallback(self, connection: Connection) -> int:
        try:
            with nonblocking_transaction(connection):
                if read_catalog_version(connection, "pg_inherits") != self._inheritance:  # rows in a new partition
                    return SharedSequences(connection, self._scope)._advance_sequences(connection)
                return self._advance_sequences(connection)
        except LockNotAvailable, OutOfMemory:  # the latter: PostgreSQL has no room for more locks
            with connection.transaction():
                return self._advance_sequences(connection, leap=True)

    def _advance_sequences(self, connection: Connection, leap: bool = False) -> int:
        if not self._all:
            return 0
        reported = _read_reported_positions(connection)
        own = _read_last_values(connection, self._all)
        used: dict[int, list[int]] = {}
        if not leap:
            self._tables = self._tables or NumberedTables(connection, self._all, self._catalog.children)
            unreported = {each.oid for each in self._all if each.label not in reported}
            used = self._tables.read_last_used(connection, unreported)
        targets = {}
        for sequence in self._all:
            numbering, own_value, positions = sequence.numbering, own[sequence.oid], reported.get(sequence.label, ())
            last = None
            if self._tables and sequence.oid in used:
                highest = numbering.furthest(*used[sequence.oid])
                own_value, last = _avoid_imports(connection, self._tables, sequence, own_value, positions, highest)
            if (target := numbering.target(own_value, last, positions, leap)) is not None:
                targets[sequence.oid] = target
        if targets:
            connection.execute(_MOVE, (list(targets), list(targets.values())), prepare=True)
        return len(targets)


def _avoid_imports(
    connection: Connection,
    tables: NumberedTables,
    sequence: SequenceDefinition,
    own: int | None,
    reported: Sequence[int],
    highest: int,
) -> tuple[int | None, int]:
    """Return the position from which this gateway's sequence goes on, and the last drawn number up to ``highest``."""
    numbering = sequence.numbering
    known = numbering.furthest(*reported) if reported else numbering.start - numbering.step
    if not numbering.is_beyond_gap(highest, known):
        return own, highest
    last = tables.read_last_drawn(connection, sequence, known, highest)
    if not reported:  # if no number is near the start, the older rows may have been deleted
        return own, highest if last == known else last
    # Before the first report, or in an older version, the sequence may have moved just past the imported numbers.
    # The import may have grown since, so that the sequence would give out numbers that are in use.
    if own is not None and numbering.is_beyond_gap(own, last):
        end = tables.read_last_drawn(connection, sequence, own, highest)
        if (end == highest or end != own) and (own - end) // numbering.step <= SAFETY_MARGIN:
            return (last, last) if numbering.all_shared else (own, end)
    return own, last


def _build_position_sql(sequence: SequenceDefinition) -> sql.Composed:
    """Return SQL for the last number that a sequence has issued.

    After the sequence was restarted, this number differs from ``last_value``.
    """
    return sql.SQL(_POSITION).format(sql.Identifier(*sequence.name), step=sequence.numbering.step)


def _build_position_queries(
    connection: Connection, sequences: Sequence[SequenceDefinition]
) -> list[polling.NumberQuery[int]]:
    """Superuser rights would be unsafe, because the host may have replaced a sequence with a view."""
    positions = [polling.WantedNumber(each.oid, each.oid, _build_position_sql(each)) for each in sequences]
    return polling.build_queries(connection, positions)


def _read_position(connection: Connection, sequence: SequenceDefinition) -> int | None:
    """Return the last number that a sequence has issued. It is read with its owner's rights, if that is possible."""
    queries = _build_position_queries(connection, [sequence])
    return (dict(polling.read_numbers(connection, queries)) or _read_last_values(connection, [sequence]))[sequence.oid]


def _read_last_values(connection: Connection, sequences: Sequence[SequenceDefinition]) -> dict[int, int | None]:
    """Return the last value of each sequence, or None if it has issued no number since its start or restart."""
    oids = [sequence.oid for sequence in sequences]
    values = connection.execute(_LAST_VALUES, (oids,), prepare=True).fetchall()[0][0]
    return dict(zip(oids, values, strict=True))


def _read_reported_positions(connection: Connection) -> dict[str, list[int]]:
    """Return the positions that the peer has reported, by the sequence's label, with the newest last."""
    reported: dict[str, list[int]] = {}
    for name, value in connection.execute(_REPORTED, prepare=True).fetchall():
        reported.setdefault(name, []).append(value)
    return reported
