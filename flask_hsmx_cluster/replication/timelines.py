"""Whether a database has gone back in time: a restored snapshot, a copied disk (rule 6).

A position alone does not tell for long: the log of a database that was put back grows past it. So each life of a
server, from its start to its end, is noted with where its log stood then. And each in which it is the active one's gets
a number of its own before anything else is written, which the other gateway gets like any row. Who has received more
than where the number stands, but not the number, has it from a life of which this database knows nothing.

A passive gateway writes nothing that the other one gets. So it notes there, each second, how far its own log has come:
a life that begins before that has lost what was applied since. PostgreSQL would go on behind it and say nothing.
"""

from __future__ import annotations

from typing import Final

from .connections import Connection, fetch_one

# Before a server lets anybody in it writes a checkpoint: there its log had ended, whatever is applied until it is seen
# here. Only such a one is its own redo position. After a later one nobody knows where it was: it is taken to be older.
_BEGIN: Final = b"""INSERT INTO hsmx_cluster.life AS life (started, began_lsn, unnoted_lsn)
SELECT pg_postmaster_start_time(), pg_current_wal_flush_lsn(),
    CASE redo_lsn WHEN checkpoint_lsn THEN checkpoint_lsn ELSE '0/0' END FROM pg_control_checkpoint()
WHERE NOT EXISTS (SELECT FROM hsmx_cluster.life WHERE started = pg_postmaster_start_time())
ON CONFLICT (single) DO UPDATE SET started = excluded.started, began_lsn = excluded.began_lsn,
    unnoted_lsn = coalesce(life.unnoted_lsn, excluded.unnoted_lsn)
WHERE life.started <> excluded.started"""
_NUMBERED: Final = """SELECT EXISTS (SELECT FROM hsmx_cluster.life
    WHERE started = pg_postmaster_start_time() AND numbered_lsn >= began_lsn)"""
_NUMBER: Final = b"""INSERT INTO hsmx_cluster.incarnation (node_id, seq, incarnation)
SELECT %s, coalesce(max(seq), 0) + 1, gen_random_uuid() FROM hsmx_cluster.incarnation WHERE node_id = %s"""
_NUMBER_STANDS: Final = b"UPDATE hsmx_cluster.life SET numbered_lsn = pg_current_wal_insert_lsn()"
_IS_NOTED: Final = b"""UPDATE hsmx_cluster.life SET unnoted_lsn = NULL, follower_lsn = '0/0'
WHERE unnoted_lsn IS NOT NULL OR follower_lsn <> '0/0'"""
_NOTE: Final = b"UPDATE hsmx_cluster.life SET follower_lsn = %s WHERE follower_lsn <> %s"
_NEWEST: Final = """
SELECT seq, incarnation::text FROM hsmx_cluster.incarnation WHERE node_id = %s ORDER BY seq DESC LIMIT 1
"""
_KNOWS: Final = """
SELECT count(*) FROM hsmx_cluster.incarnation WHERE node_id = %s AND seq = %s AND incarnation = %s::uuid
"""


def begin(connection: Connection) -> None:
    """Note where the log stands, the first time that a server is seen since its start."""
    connection.execute(_BEGIN, prepare=True)


def numbered(connection: Connection) -> bool:
    """Return whether this life of an active gateway's server has its number."""
    return bool(fetch_one(connection, _NUMBERED))


def number(connection: Connection, node_id: str) -> None:
    """Give this life a new number, and note where it stands."""
    begin(connection)
    connection.execute(_NUMBER, (node_id, node_id))
    connection.execute(_NUMBER_STANDS)


def went_back(
    publisher: Connection, publisher_id: str, position: str, subscriber: Connection, brings_numbers: bool = True
) -> str:
    """Return why a publisher cannot be followed: it is older than what its subscriber has of it; "" if it can.

    To be asked before streaming, and again before "synchronous".

    :param position: last position of the publisher's WAL that the subscriber has applied, as text.
    :param brings_numbers: it is of the stream in which the numbers come, too.
    """
    flushed = fetch_one(publisher, "SELECT pg_current_wal_flush_lsn()::text")
    if fetch_one(publisher, "SELECT %s::pg_lsn > %s::pg_lsn", position, flushed):
        return f"its write-ahead log ends at {flushed}, but {position} was received from it"
    newest = subscriber.execute(_NEWEST, (publisher_id,)).fetchone()
    if newest is not None and not fetch_one(publisher, _KNOWS, publisher_id, *newest):
        return f"it does not know its own start number {newest[0]}"
    newest = publisher.execute(_NEWEST, (publisher_id,)).fetchone()
    if newest is None or not brings_numbers or not numbered(publisher):
        return ""
    stands = fetch_one(publisher, "SELECT numbered_lsn::text FROM hsmx_cluster.life")
    if fetch_one(publisher, "SELECT %s::pg_lsn > %s::pg_lsn", position, stands) and not fetch_one(
        subscriber, _KNOWS, publisher_id, *newest
    ):
        return f"it has begun anew at {stands} (start number {newest[0]}), but {position} had been received from it"
    return ""


def returned_older(own: Connection, position: str) -> str:
    """Return why a gateway that was active, and comes back as the passive one, is older than the other one knows it.

    :param position: last position of its WAL that the other one has applied, as text.
    """
    begin(own)
    began = fetch_one(own, "SELECT began_lsn::text FROM hsmx_cluster.life")
    if not numbered(own) and fetch_one(own, "SELECT %s::pg_lsn > %s::pg_lsn", position, began):
        return f"its server began at {began}, but {position} had been received from it before"
    return ""


def note(own: Connection, active: Connection) -> None:
    """Note at the active gateway how far the log of this one, which follows it, has come.

    To be done once nothing speaks against following: what was noted before, on either side, is forgotten.
    """
    begin(own)
    own.execute(_IS_NOTED, prepare=True)  # first: a note of a life that does not know of it would speak against it
    reached = fetch_one(own, "SELECT pg_current_wal_flush_lsn()::text")
    active.execute(_NOTE, (reached, reached), prepare=True)


def followed_older(follower: Connection, other: Connection) -> str:
    """Return why a gateway is older than the other one has noted it while it followed; "" if it is not."""
    noted = fetch_one(other, "SELECT follower_lsn::text FROM hsmx_cluster.life")
    ended = fetch_one(follower, "SELECT coalesce(unnoted_lsn, pg_current_wal_flush_lsn())::text FROM hsmx_cluster.life")
    if fetch_one(follower, "SELECT %s::pg_lsn > %s::pg_lsn", noted, ended):
        return f"its write-ahead log ended at {ended}, but had come to {noted} while it followed"
    return ""
