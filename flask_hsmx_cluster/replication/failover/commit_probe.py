"""A test commit that shows whether commits wait for the peer.

The setting ``synchronous_standby_names`` does not show that. Sessions obey a flag that only the checkpointer updates,
and it ignores the configuration while it flushes.
"""

import select
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.pq import ExecStatus

from ...core.i18n.sentence import Sentence
from ..postgres.connections import Connection
from ..postgres.failures import DatabaseFailure
from ..postgres.names import SUBSCRIPTION

#: The application name of the session that makes test commits.
COMMIT_PROBE: Final = "hsmx_cluster commit probe"
# The test commit writes a WAL message that changes no table. The peer only confirms the message's position.
_COMMIT: Final = f"""BEGIN;
SET LOCAL synchronous_commit = on;
SELECT set_config('hsmx_cluster.probe', pg_logical_emit_message(true, 'hsmx_cluster', 'probe')::text, false);
COMMIT;
SELECT EXISTS (SELECT FROM pg_stat_replication
    WHERE application_name = '{SUBSCRIPTION}' AND flush_lsn > current_setting('hsmx_cluster.probe')::pg_lsn)""".encode()
# A commit may wait for only 0.2 ms, so this query polls for the wait inside the server.
# The unused column n makes PostgreSQL call the function again for each row.
_SEEN_WAITING: Final = b"""SELECT EXISTS (
    SELECT FROM generate_series(1, %s::int) AS n, pg_stat_get_activity(%s + 0 * n) WHERE wait_event = 'SyncRep')"""
_SAMPLES: Final = 300
_TERMINATE: Final = b"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = %s"


class CommitProbe:
    """Makes one test commit at a time without blocking, and watches it from a second session.

    :param open_connection: opens a session with the given name.
    """

    def __init__(self, open_connection: Callable[[str], Connection], observer: Connection) -> None:
        self._open = open_connection
        self._observer = observer
        self._committer: Connection | None = None
        self._running = False
        self._confirmed = False
        self.seen_waiting = False

    def start(self) -> None:
        """Start a test commit. An earlier one that still waits is terminated."""
        if self._running:
            self.close()
        if self._committer is None:
            self._committer = self._open(COMMIT_PROBE)
        self._running = True
        self.seen_waiting = False
        self._committer.pgconn.send_query(_COMMIT)

    def poll(self, timeout_s: float, closely: bool = True) -> bool:
        """Return whether the test commit has ended.

        :param closely: also notice a short wait. That costs processor time.
        :raises DatabaseFailure: the commit has failed.
        """
        assert self._committer is not None
        session = self._committer.pgconn
        if not self.seen_waiting:
            rows = self._observer.execute(
                _SEEN_WAITING, (_SAMPLES if closely else 1, session.backend_pid), prepare=True
            )
            [(self.seen_waiting,)] = rows.fetchall()
        select.select([session.socket], [], [], timeout_s)
        session.consume_input()
        while not session.is_busy():
            result = session.get_result()
            if result is None:
                self._running = False
                return True
            if result.status == ExecStatus.FATAL_ERROR:
                raise DatabaseFailure(Sentence("A test commit has failed."), Sentence("Check the PostgreSQL log."))
            self._confirmed = result.ntuples == 1 and result.get_value(0, 0) == b"t"
        return False

    def waited(self) -> bool | None:
        """Return whether the finished test commit waited for the peer, or None if the peer was too fast to tell."""
        if not self._confirmed:
            return False
        return True if self.seen_waiting else None

    def close(self) -> None:
        """Terminate the committing session. A waiting session would not notice that its client has gone."""
        if self._committer is not None:
            self._committer.close()
            self._committer = None
        if self._running:
            self._running = False
            with suppress(psycopg.Error):
                self._observer.execute(_TERMINATE, (COMMIT_PROBE,))
