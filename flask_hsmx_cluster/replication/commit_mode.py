"""Synchronous or asynchronous commit: replication lag, flushing, and write throttling.

Only the active gateway ever has a synchronous name, and only while the other one keeps up: a name without a standby
makes every commit wait for ever, and a wait that is cancelled reports a success that is none.
"""

from __future__ import annotations

import logging
import select
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from psycopg import sql

from ..errors import ClusterError
from ..logs import Trouble
from . import subscriptions, timelines, write_fence
from .config import ReplicatorConfig
from .connections import Connection, failures, fetch_one
from .names import FOLLOWS, SUBSCRIPTION, WAITS

_NAME = """SELECT setting FROM pg_file_settings WHERE name = 'synchronous_standby_names' ORDER BY seqno DESC LIMIT 1"""
log = logging.getLogger(__name__)
#: Between two looks at whether commits wait, s. That they begin to is told, and in force within this time.
LOOK_EVERY_S = 0.05
LOOK_SELDOM_S = 1.0
_FLUSHES = b"""SELECT subsynccommit = 'on' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE d.datname = current_database() AND subname = %s AND subenabled"""
_PACE_QUERY = b"""SELECT current_setting('synchronous_standby_names') = %s,
    (SELECT count(*) FROM pg_replication_slots WHERE slot_name = ANY(%s) AND wal_status <> 'lost')"""
#: What is left is to shrink to nothing along a straight line within this time, s; after it only the end will do.
CATCH_UP_S: Final = 5.0
#: Each transaction is slowed by this much at most, ms.
MOST_MS: Final = 50
#: Nobody is slowed any more when what is left has not reached a new low for this long, s: the other gateway stands
#: still, or so many clients write that it does not help.
GIVE_UP_S: Final = 30.0
#: A brake that is not renewed within this time ends by itself, s: nobody looks any more.
BRAKE_HOLDS_S: Final = 1.0
_FOLLOWER_QUERY: Final = b"""
SELECT pg_current_wal_lsn()::text, s.confirmed_flush_lsn <= pg_current_wal_insert_lsn() AND CASE
           WHEN current_setting('synchronous_standby_names') = '' THEN %s::pg_lsn <= r.replay_lsn
               AND EXISTS (SELECT FROM pg_stat_activity WHERE application_name = %s)
           ELSE %s::pg_lsn <= s.confirmed_flush_lsn END,
       (SELECT joined_system FROM hsmx_cluster.node),
       (pg_current_wal_lsn() - '0/0')::bigint,
       CASE current_setting('synchronous_standby_names') WHEN '' THEN (r.replay_lsn - '0/0')::bigint END
FROM pg_replication_slots s LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid
WHERE s.slot_name = %s
"""
_JOINED: Final = b"UPDATE hsmx_cluster.node SET joined_system = %s, fork_lsn = NULL, fork_bulk_lsn = NULL"


@dataclass(frozen=True)
class Follower:
    """The other gateway's subscriptions as the active one sees them.

    :param streaming: its synchronous subscription has caught up and streams.
    :param lag_bytes: what it has not confirmed yet.
    :param kept_bytes: WAL that is kept for it.
    :param wal_status: PostgreSQL's word for its slot: reserved, extended, unreserved, lost; "" if there is none.
    """

    streaming: bool
    lag_bytes: int
    kept_bytes: int
    wal_status: str


def name(connection: Connection) -> str:
    """Return the synchronous name that was set last, "" for asynchronous commits.

    Read from the file: for some milliseconds after it was set, a session still shows the one before.
    """
    row = connection.execute(_NAME, prepare=True).fetchone()
    return (row[0] or "") if row else ""


def set_name(connection: Connection, standby: str) -> None:
    """Set the synchronous name; "" releases every commit that waits. In force within some 6 ms (17 at most)."""
    if standby == name(connection):
        return
    value = sql.Literal(standby)
    connection.execute(sql.SQL("ALTER SYSTEM SET synchronous_standby_names = {}").format(value))
    connection.execute(b"SELECT pg_reload_conf()")
    if standby == SUBSCRIPTION:
        connection.execute(sql.SQL("NOTIFY {}").format(sql.Identifier(WAITS)))  # :mod:`.commit_mode` listens


def follower(connection: Connection, slot: str) -> Follower:
    """Return how the other gateway follows.

    :param slot: its slot here.
    """
    row = connection.execute(
        b"""SELECT coalesce(r.state = 'streaming', false),
                   coalesce(pg_current_wal_lsn() - s.confirmed_flush_lsn, 0)::bigint,
                   coalesce(pg_current_wal_lsn() - s.restart_lsn, 0)::bigint, coalesce(s.wal_status, 'lost')
            FROM pg_replication_slots s
            LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid AND r.application_name = %s
            WHERE s.slot_name = %s""",
        (SUBSCRIPTION, slot),
        prepare=True,
    ).fetchone()
    return Follower(*row) if row else Follower(False, 0, 0, "")


# How the apply worker commits: each transaction flushed while somebody waits for it, and none while nobody does.
# One worker applies what many sessions have written. If it flushes each commit it is slower than four clients without a
# pause (2,600 against 3,000 transactions a second, measured), and a gateway that is behind would never catch up;
# without flushing it is six times as fast. So it flushes exactly while the active gateway's commits wait for it.
# PostgreSQL's worker takes the change at its next transaction, without a restart.
# Before that, each time that the active gateway's server is reached anew: does it go on from what this gateway has, and
# this one from what it had itself? If either went back in time, it must not be followed on (rule 6). Only when that was
# looked at, its commits begin to wait.


class Pace:
    """Keeps the subscription's way of committing, on a thread of its own, for as long as it is enabled.

    It also disables the subscriptions when a slot that they read from is lost: their workers would try for ever, and
    only a rejoin helps.

    :param slots: names of those slots.
    :param open_own: opens a connection to this gateway's database.
    :param open_peer: opens one to the active gateway's.
    :param peer_id: returns the active gateway's node id.
    """

    def __init__(
        self, open_own: Callable[[], Connection], open_peer: Callable[[], Connection], slots: Callable[[], list[str]],
        peer_id: Callable[[], str],
    ) -> None:
        self._open_own, self._open_peer, self._slots, self._peer_id = open_own, open_peer, slots, peer_id
        self._thread: threading.Thread | None = None
        self._parted = Trouble(log, "This gateway's data goes on from the active one's again")

    def keep(self, anew: bool = False) -> None:
        """Begin, unless it is under way.

        :param anew: the other gateway was away: what is under way may wait for an answer that never comes.
        """
        if anew or self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="pace", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        try:
            with failures("Whether commits wait cannot be seen"), self._open_own() as own, self._open_peer() as peer:
                if self._may_follow(own, peer):
                    self._keep(own, peer)
        except ClusterError as error:
            log.debug("%s", error.message)  # tried again with the next tending

    def _may_follow(self, own: Connection, peer: Connection) -> bool:
        """Look whether each gateway's data has gone on from what the other one has of it; if not, a rejoin compares."""
        timelines.begin(own)
        streams, begun = subscriptions.streams(own), timelines.numbered(peer)
        reasons = [timelines.went_back(peer, self._peer_id(), stream.origin_lsn, own, stream.name == SUBSCRIPTION)
                   for stream in streams]
        there, here = next(filter(None, reasons), ""), timelines.followed_older(own, peer)
        if there:
            self._parted.failed(f"The active gateway went back in time: {there}")
        if here:
            self._parted.failed(f"This gateway went back in time: {here}")
        if there or here:
            subscriptions.disable(own)
            return False
        if not begun:  # its server has just started: what it has in its log may not tell yet
            return False
        peer.execute(sql.SQL("SET application_name = {}").format(sql.Literal(FOLLOWS)))
        return bool(streams)

    def _keep(self, own: Connection, peer: Connection) -> None:
        before, told_at = False, -LOOK_SELDOM_S

        def told(_: object) -> None:
            nonlocal told_at
            told_at = time.monotonic()

        peer.add_notify_handler(told)
        peer.execute(sql.SQL("LISTEN {}").format(sql.Identifier(WAITS)))
        while self._thread is threading.current_thread():
            flushes = fetch_one(own, _FLUSHES.decode(), SUBSCRIPTION)
            if flushes is None:
                return
            timelines.note(own, peer)
            slots = self._slots()
            waits, kept = peer.execute(_PACE_QUERY, (SUBSCRIPTION, slots), prepare=True).fetchone() or (
                False,
                len(slots),
            )
            if kept < len(slots):
                self._parted.failed("The other gateway has not kept what this one has still to get")
                subscriptions.disable(own)
                return
            self._parted.over()
            # A gateway that hands over clears the name, and this one is being promoted: it is not to be held up.
            if waits != flushes and (waits or not before):
                flush_each_commit(own, waits)
            before = waits
            if not waits and time.monotonic() - told_at < LOOK_SELDOM_S:
                time.sleep(LOOK_EVERY_S)  # it is in force in a moment
            else:
                select.select([peer], [], [], LOOK_SELDOM_S)


def flush_each_commit(own: Connection, on: bool) -> None:
    """Let the apply worker flush each commit from its next transaction on, or none; flush what it has applied."""
    with own.transaction():
        own.execute(f"SET LOCAL synchronous_commit = {'local' if on else 'off'}".encode())
        own.execute(sql.SQL("ALTER SUBSCRIPTION {} SET (synchronous_commit = {})").format(
            sql.Identifier(SUBSCRIPTION), sql.Literal("on" if on else "off")))


# By how much writers are slowed while the other gateway does not catch up with them.
# While commits wait for the other gateway, that holds writers to its pace. While they do not, nothing does: clients
# that never pause may write more than it applies, and it would be behind for ever. Then each transaction that writes
# shared data is slowed a little (:func:`.write_fence.brake`), by as much as is needed and no more.
# Pure: :mod:`.commit_mode` looks, and carries it out.


class WriteThrottle:
    """Finds the brake, look by look.

    It doubles with each look that finds more left than the line allows, and halves with each other one. What the other
    gateway has applied is told late while it is busy, by up to half of ``wal_sender_timeout``: it is then a little
    higher than need be.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._written: int | None = None
        self._first = self._low = 0
        self._began: float | None = None
        self._low_at = 0.0

    def look(self, at: float, written: int, applied: int | None) -> int:
        """Return by how much each transaction is to be slowed until the next look, ms.

        :param at: monotonic time, s.
        :param written: position of this gateway's log, bytes.
        :param applied: up to where the other one has applied it; None: it is not to be waited for.
        """
        before, self._written = self._written, written
        if applied is None or before is None or applied >= before:  # it has what was written at the last look
            self._began, self.ms = None, 0
            return 0
        left = written - applied
        if self._began is None:
            self._began, self._first, self._low, self._low_at = at, left, left, at
            return 0
        if left < self._low:
            self._low, self._low_at = left, at
        if at - self._low_at > GIVE_UP_S:
            self.ms = 0
        elif left > self._first * (1 - (at - self._began) / CATCH_UP_S):
            self.ms = min(max(1, self.ms * 2), MOST_MS)
        else:
            self.ms //= 2
        return self.ms


# How the other gateway's database follows, as the active one sees it, several times a second.


class FollowerMonitor:
    """Looks how the other gateway follows, and slows writers while it does not catch up.

    :param connection: returns the present thread's connection to this gateway's database.
    :param setup: returns the set-up.
    """

    def __init__(self, connection: Callable[[], Connection], setup: Callable[[], ReplicatorConfig]) -> None:
        self._connection, self._setup = connection, setup
        self._seen_lsn = "0/0"
        self._brake = WriteThrottle()
        self._braked_ms: int | None = None  #: what the database was told last

    def look(self) -> dict[str, Any]:
        """Return how the other gateway follows; *caught up*: it has what was written at the last look; *filled*: it
        is not being filled for the first time; *brake_ms*: by how much each write is slowed until it has caught up.

        That is: confirmed, while commits wait for it. While they do not, it does not flush every commit
        (:mod:`.commit_mode`): it is enough that it has applied it, and confirms as soon as they wait. Before they begin
        to, it must have seen that this database goes on from what it has; a position ahead of our log tells that it
        does not.
        """
        connection, setup = self._connection(), self._setup()
        slot = subscriptions.slot_of(SUBSCRIPTION, setup.peer_id)
        found = follower(connection, slot)
        row = connection.execute(
            _FOLLOWER_QUERY, (self._seen_lsn, FOLLOWS, self._seen_lsn, slot), prepare=True
        ).fetchone()
        seen_lsn, follows, joined, written, applied = row or ("0/0", False, None, 0, None)
        # Only once it is on disk here that the other one has been filled may commits wait for it: else this gateway,
        # lost and back, would be filled anew, and what it alone has would not go to quarantine.
        caught_up = bool(found.streaming and follows and joined)
        system = setup.peer.system if setup.peer is not None else ""
        if found.streaming and row and system and joined != system:
            # Positions of another database's log mean nothing in this one's.
            connection.execute(_JOINED, (system,), prepare=True)
        self._seen_lsn = seen_lsn
        brake_ms = self._slow(connection, written, applied if setup.synchronous else None)
        return {**found.__dict__, "caught_up": caught_up, "filled": bool(row is None or joined), "brake_ms": brake_ms}

    def _slow(self, connection: Connection, written: int, applied: int | None) -> int:
        ms = self._brake.look(time.monotonic(), written, applied)
        if ms or ms != self._braked_ms:
            write_fence.brake(connection, ms, time.clock_gettime(time.CLOCK_BOOTTIME) + BRAKE_HOLDS_S)
        if bool(ms) != bool(self._braked_ms):
            log.info("Writes are slowed until the other gateway has caught up" if ms else "Writes are not slowed")
        self._braked_ms = ms
        return ms
