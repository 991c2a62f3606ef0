"""Detects a database that has gone back in time: a restored snapshot, a copied disk (hard case ``back_in_time``).

Logical replication has no timeline ids, and comparing LSNs is not enough, because the restored WAL soon grows past the
old position. So each *run* of the server, from one start to the next, records in the table ``life`` where it began.

On the active gateway, each run also writes a replicated *incarnation number* before any other data, with that
beginning. A peer that lacks the number, but has received WAL from beyond its beginning, has data from a lost timeline.
A run without a number or a promotion has sent nothing, so the next run keeps its beginning.

That evidence is gone if the peer's subscription resumes by itself and gets the number, and the bulk stream has none. So
each number also has a replicated count of the seconds with shared writes. No later run can catch up with that count.

A passive gateway sends no changes, so it records its own LSN in the active gateway's database every second. A run that
starts before that LSN has lost applied changes, which PostgreSQL would silently skip.
"""

from datetime import datetime
from typing import Final, NamedTuple

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ..postgres.connections import Connection, fetch_first_value

# Where the WAL ended before this run. Only the start-up checkpoint has a redo position equal to its own position.
# After a later checkpoint, that place is known only if the run began with a recovery, as a running server's copy does.
_BEGINNING: Final = """CASE redo_lsn WHEN checkpoint_lsn THEN checkpoint_lsn
    ELSE coalesce(pg_last_wal_replay_lsn(), pg_current_wal_flush_lsn()) END"""
# A passive gateway that has missed the start-up checkpoint is assumed to be older.
_BEGIN: Final = f"""INSERT INTO hsmx_cluster.life AS life (started, began_lsn, unnoted_lsn)
SELECT pg_postmaster_start_time(), {_BEGINNING},
    CASE redo_lsn WHEN checkpoint_lsn THEN checkpoint_lsn ELSE '0/0' END FROM pg_control_checkpoint()
WHERE NOT EXISTS (SELECT FROM hsmx_cluster.life WHERE started = pg_postmaster_start_time())
ON CONFLICT (single) DO UPDATE SET started = excluded.started,
    began_lsn = CASE WHEN greatest(life.numbered_lsn, (SELECT own_lsn FROM hsmx_cluster.node)) < life.began_lsn
        THEN life.began_lsn ELSE excluded.began_lsn END,
    unnoted_lsn = coalesce(life.unnoted_lsn, excluded.unnoted_lsn)
WHERE life.started <> excluded.started""".encode()
_NUMBERED: Final = """SELECT EXISTS (SELECT FROM hsmx_cluster.life
    WHERE started = pg_postmaster_start_time() AND numbered_lsn >= began_lsn)"""
# A promotion must not wait for the disk. The first acknowledged commit flushes these two.
_NUMBER: Final = """SET LOCAL synchronous_commit = off;
WITH number AS (INSERT INTO hsmx_cluster.incarnation (node_id, seq, incarnation)
    SELECT {0}, coalesce(max(seq), 0) + 1, gen_random_uuid() FROM hsmx_cluster.incarnation WHERE node_id = {0}
    RETURNING incarnation)
INSERT INTO hsmx_cluster.sequence_position SELECT 'began ' || incarnation, began_lsn - '0/0'
FROM number, hsmx_cluster.life WHERE numbered_lsn < began_lsn"""
_NUMBER_STANDS: Final = b"""SET LOCAL synchronous_commit = off;
UPDATE hsmx_cluster.life SET numbered_lsn = pg_current_wal_insert_lsn()"""
_COUNT_WRITES: Final = """SET LOCAL synchronous_commit = off;
INSERT INTO hsmx_cluster.sequence_position AS counted
SELECT 'wrote ' || incarnation, 1 FROM hsmx_cluster.incarnation WHERE node_id = {} ORDER BY seq DESC LIMIT 1
ON CONFLICT (name) DO UPDATE SET last_value = counted.last_value + 1"""
_COUNTS: Final = """SELECT seq, last_value FROM hsmx_cluster.incarnation
JOIN hsmx_cluster.sequence_position ON name = 'wrote ' || incarnation WHERE node_id = %s ORDER BY seq"""
_IS_NOTED: Final = b"""UPDATE hsmx_cluster.life SET unnoted_lsn = NULL, follower_lsn = '0/0'
WHERE unnoted_lsn IS NOT NULL OR follower_lsn <> '0/0'"""
_NOTE: Final = b"UPDATE hsmx_cluster.life SET follower_lsn = %s WHERE follower_lsn <> %s"
_NEWEST: Final = """
SELECT seq, incarnation::text FROM hsmx_cluster.incarnation WHERE node_id = %s ORDER BY seq DESC LIMIT 1
"""
_KNOWS: Final = """
SELECT count(*) FROM hsmx_cluster.incarnation WHERE node_id = %s AND seq = %s AND incarnation = %s::uuid
"""
#: Selects the first number after a given one, and where its run began. Without that record, its own position counts.
_FIRST_AFTER: Final = """SELECT min(seq), least(min('0/0'::pg_lsn + last_value), min(numbered_lsn))::text
FROM hsmx_cluster.life, hsmx_cluster.incarnation
LEFT JOIN hsmx_cluster.sequence_position ON name = 'began ' || incarnation WHERE node_id = %s AND seq > %s"""
#: A peer begins to follow at the position of the promotion, before it has received anything of this run.
_IS_BEYOND: Final = "SELECT %s::pg_lsn > %s::pg_lsn AND %s::pg_lsn IS DISTINCT FROM own_lsn FROM hsmx_cluster.node"
_RESTARTED_BEFORE: Final = f"""SELECT %s <> pg_postmaster_start_time() AND %s::pg_lsn > {_BEGINNING}
FROM pg_control_checkpoint()"""


class RunPosition(NamedTuple):
    """A WAL position that a run of the server has flushed. The run is known by the time of its start."""

    started: datetime
    lsn: str


def has_restarted_before(connection: Connection, position: RunPosition) -> bool:
    """Return whether the server has restarted with a WAL that certainly ends before a position it had flushed."""
    return bool(fetch_first_value(connection, _RESTARTED_BEFORE, *position))


def record_start_lsn(connection: Connection) -> None:
    """Record where the WAL ended before this run, once after each start of the PostgreSQL server."""
    connection.execute(_BEGIN, prepare=True)


def has_server_run_number(connection: Connection) -> bool:
    """Return whether the current run of the PostgreSQL server has been given its identifying (incarnation) number."""
    return bool(fetch_first_value(connection, _NUMBERED))


def assign_server_run_number(connection: Connection, node_id: str) -> None:
    """Give the server's current run a new identifying (incarnation) number, and record its WAL position."""
    record_start_lsn(connection)
    connection.execute(sql.SQL(_NUMBER).format(node_id))
    connection.execute(_NUMBER_STANDS)


def count_writes(connection: Connection, node_id: str) -> None:
    """On the active gateway: record that shared rows were written since the last call."""
    connection.execute(sql.SQL(_COUNT_WRITES).format(node_id))


def detect_reverted_publisher(
    publisher: Connection, publisher_id: str, position: str, subscriber: Connection, brings_numbers: bool = True
) -> str:
    """Describe the evidence that the publisher has older data than its subscriber, or return "" if there is none.

    Call this before streaming, and again before enabling synchronous commit.

    :param position: the last publisher LSN that the subscriber has applied.
    :param brings_numbers: whether ``position`` belongs to the stream that replicates the numbers of the server's runs.
    """
    flushed = fetch_first_value(publisher, "SELECT pg_current_wal_flush_lsn()::text")
    if fetch_first_value(publisher, "SELECT %s::pg_lsn > %s::pg_lsn", position, flushed):
        return Sentence(
            "its WAL ends at %(flushed)s, but %(position)s was already received from it",
            flushed=flushed,
            position=position,
        )
    newest = subscriber.execute(_NEWEST, (publisher_id,)).fetchone()
    if newest is not None and not fetch_first_value(publisher, _KNOWS, publisher_id, *newest):
        return Sentence("it has no record of its own start number %(n)s", n=newest[0])
    received = subscriber.execute(_COUNTS, (publisher_id,)).fetchall()  # first, because the counts may still grow
    written: dict[int, int] = dict(publisher.execute(_COUNTS, (publisher_id,)).fetchall())
    if lost := [number for number, count in received if count > written.get(number, 0)]:
        return Sentence("it lacks writes that it made after its start number %(n)s", n=lost[0])
    if not brings_numbers or not has_server_run_number(publisher):
        return ""
    [(lacking, began)] = publisher.execute(_FIRST_AFTER, (publisher_id, newest[0] if newest else 0)).fetchall()
    if lacking and _is_beyond(publisher, position, began):
        return Sentence(
            "it restarted at %(start)s (start number %(n)s), but %(position)s was already received from it",
            start=began,
            n=lacking,
            position=position,
        )
    return ""


def detect_reverted_former_active_gateway(own: Connection, position: str) -> str:
    """Describe the evidence that the formerly active gateway has come back with older data, or return "".

    :param position: the last WAL position of that gateway which its peer has applied.
    """
    record_start_lsn(own)
    began = fetch_first_value(own, "SELECT began_lsn::text FROM hsmx_cluster.life")
    if not has_server_run_number(own) and _is_beyond(own, position, began):
        return Sentence(
            "its server started at %(start)s, but %(position)s was already received from it",
            start=began,
            position=position,
        )
    return ""


def _is_beyond(connection: Connection, position: str, began: str) -> bool:
    """Return whether the peer has received this database's WAL from beyond the beginning of a run."""
    return bool(fetch_first_value(connection, _IS_BEYOND, position, began, position))


def record_wal_position_on_peer(own: Connection, active: Connection) -> None:
    """Record this passive gateway's WAL position in the active gateway's database.

    Call this only after all checks for reverted data have passed, because it overwrites the records that they use.
    """
    record_start_lsn(own)
    # This must come first, or the newly recorded position would suggest that the database was reverted.
    own.execute(_IS_NOTED, prepare=True)
    reached = fetch_first_value(own, "SELECT pg_current_wal_flush_lsn()::text")
    active.execute(_NOTE, (reached, reached), prepare=True)


def detect_reverted_passive_gateway(follower: Connection, other: Connection) -> str:
    """Describe the evidence that the passive gateway is behind the WAL position that it recorded on its peer.

    Return an empty string if there is no such evidence.
    """
    noted = fetch_first_value(other, "SELECT follower_lsn::text FROM hsmx_cluster.life")
    ended = fetch_first_value(
        follower, "SELECT coalesce(unnoted_lsn, pg_current_wal_flush_lsn())::text FROM hsmx_cluster.life"
    )
    if fetch_first_value(follower, "SELECT %s::pg_lsn > %s::pg_lsn", noted, ended):
        return Sentence(
            "its WAL ended at %(ended)s, but had already reached %(noted)s during replication", ended=ended, noted=noted
        )
    return ""
