"""On the passive gateway: flushes applied changes as often as the active gateway's commit mode needs.

It does so by switching the subscription's ``synchronous_commit``, from a thread of the replicator process.
"""

import logging
import select
import threading
import time
from collections.abc import Callable
from typing import Final

from psycopg import sql

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...errors import ClusterError
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import FOLLOWS, SUBSCRIPTION, WAITS
from ..streams import subscriptions
from . import timelines

log = logging.getLogger(__name__)
#: Seconds between polls of the peer's commit mode: first just after a notification from the peer, then otherwise.
FAST_POLL_INTERVAL_S = 0.05
SLOW_POLL_INTERVAL_S = 1.0
_FLUSHES = b"""SELECT subsynccommit = 'on' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE d.datname = current_database() AND subname = %s AND subenabled"""
_PEER_MODE = b"""SELECT current_setting('synchronous_standby_names') = %s,
    (SELECT count(*) FROM pg_replication_slots WHERE slot_name = ANY(%s) AND wal_status <> 'lost')"""
_FLUSH_APPLIED: Final = b"SELECT pg_replication_origin_progress(roname, true) FROM pg_replication_origin"


class ApplyFlushController:
    """A thread that makes the apply worker flush each commit only while the peer's commits are synchronous.

    A worker that flushes each commit is too slow to catch up with busy clients. Without flushing it is six times as
    fast.

    On each new connection the thread first checks that neither database was reverted to older data. Commits become
    synchronous only after that check.

    The thread also disables the subscriptions when one of their slots is lost, because only a rejoin can repair that.

    :param slots: the names of the slots on the peer from which the subscriptions read.
    :param open_own: opens a connection to this gateway's database.
    :param open_peer: opens a connection to the active gateway's database.
    :param peer_id: returns the active gateway's node id.
    """

    def __init__(
        self,
        open_own: Callable[[], Connection],
        open_peer: Callable[[], Connection],
        slots: Callable[[], list[str]],
        peer_id: Callable[[], str],
    ) -> None:
        self._open_own = open_own
        self._open_peer = open_peer
        self._slots = slots
        self._peer_id = peer_id
        self._thread = threading.Thread()
        self.logins = Backoff(SLOW_POLL_INTERVAL_S)
        self._diverged = FailureLog(log, "This gateway's data continues the active gateway's again")

    def ensure_running(self, restart: bool = False) -> None:
        """Start the thread, unless it is running or the delay after a failed start has not passed.

        :param restart: replace a running thread, which may hang on a connection from before the peer's absence.
        """
        if restart or (not self._thread.is_alive() and self.logins.begin_attempt_if_due(boot_time_s())):
            self._thread = threading.Thread(target=self._run, name="flush control", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        try:
            with (
                translate_errors(Sentence("The other gateway's commit mode cannot be read")),
                self._open_own() as own,
                self._open_peer() as peer,
            ):
                if self._check_no_database_reverted(own, peer):
                    self.logins.reset()
                    self._match_flushing_to_peer_commit_mode(own, peer)
        except ClusterError as error:
            log.debug("%s", error.message)

    def _check_no_database_reverted(self, own: Connection, peer: Connection) -> bool:
        """Check that neither database was reverted to older data.

        Otherwise disable the subscriptions until a rejoin.
        """
        timelines.record_start_lsn(own)
        streams = subscriptions.read_subscription_states(own)
        begun = timelines.has_server_run_number(peer)
        reasons = [
            timelines.detect_reverted_publisher(
                peer, self._peer_id(), stream.origin_lsn, own, stream.name == SUBSCRIPTION
            )
            for stream in streams
        ]
        peer_went_back = next(filter(None, reasons), "")
        own_went_back = timelines.detect_reverted_passive_gateway(own, peer)
        if peer_went_back:
            self._diverged.failed(f"The active gateway went back in time: {peer_went_back}")
            subscriptions.disable(own)
        if own_went_back:
            self._diverged.failed(f"This gateway went back in time: {own_went_back}")
            subscriptions.pause(own)
        if peer_went_back or own_went_back:
            return False
        if not begun:  # the peer's server has just started, and has not recorded its WAL position yet
            return False
        # This name tells the active gateway that the check has passed.
        peer.execute(sql.SQL("SET application_name = {}").format(sql.Literal(FOLLOWS)))
        return bool(streams)

    def _match_flushing_to_peer_commit_mode(self, own: Connection, peer: Connection) -> None:
        before = False
        notified_at = -SLOW_POLL_INTERVAL_S

        def on_peer_notification(_: object) -> None:
            nonlocal notified_at
            notified_at = time.monotonic()

        peer.add_notify_handler(on_peer_notification)
        peer.execute(sql.SQL("LISTEN {}").format(sql.Identifier(WAITS)))
        while self._thread is threading.current_thread():
            flushes = fetch_first_value(own, _FLUSHES.decode(), SUBSCRIPTION)
            if flushes is None:
                return
            timelines.record_wal_position_on_peer(own, peer)
            slots = self._slots()
            [(waits, kept)] = peer.execute(_PEER_MODE, (SUBSCRIPTION, slots), prepare=True).fetchall()
            if kept < len(slots):
                self._diverged.failed("The other gateway no longer has the changes that this gateway needs")
                subscriptions.pause(own)
                return
            self._diverged.over()
            # Flushing is turned off one poll late, so that it does not delay our promotion during a handover.
            if waits != flushes and (waits or not before):
                set_apply_flushing(own, waits)
            before = waits
            if not waits and time.monotonic() - notified_at < SLOW_POLL_INTERVAL_S:
                own.execute(_FLUSH_APPLIED)
                # The notification announces a handover or synchronous commits, so keep flushing at short intervals.
                time.sleep(FAST_POLL_INTERVAL_S)
            else:
                select.select([peer], [], [], SLOW_POLL_INTERVAL_S)


def set_apply_flushing(own: Connection, on: bool) -> None:
    """Turn the apply worker's flush after each commit on or off, and flush what it has already applied."""
    with own.transaction():
        own.execute(f"SET LOCAL synchronous_commit = {'local' if on else 'off'}".encode())
        subscriptions.alter(own, SUBSCRIPTION, "SET (synchronous_commit = {})", "on" if on else "off")
