"""Works around a stuck logical replication launcher, the PostgreSQL process that starts the apply workers.

:mod:`..in_replicator.follower` polls this on the passive gateway.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final

from ..postgres.connections import Connection
from ..postgres.failures import DatabaseFailure
from .subscriptions import SubscriptionState

log = logging.getLogger(__name__)
#: PostgreSQL's replication launcher counts as stuck if a subscription has no worker for this many seconds.
LAUNCHER_TIMEOUT_S: Final = 5.0
#: PostgreSQL restarts a terminated launcher after this time.
LAUNCHER_RESTART_DELAY_S: Final = 5.0
#: From this PostgreSQL version on, restarting the launcher does not help, because start times are in shared memory.
SHARED_START_TIMES_VERSION: Final = 160000
_TERMINATE_LAUNCHER: Final = b"""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE backend_type = 'logical replication launcher'"""


class ReplicationLauncherWatchdog:
    """Restarts PostgreSQL's logical replication launcher if it is stuck.

    The launcher measures its retry interval by the wall clock. If the clock is set back an hour, the launcher starts no
    worker for an hour. A restarted launcher starts workers immediately.

    :param open_peer: connects to the peer's database. The launcher is not restarted while that connection fails.
    """

    def __init__(self, open_peer: Callable[[], AbstractContextManager[object]]) -> None:
        self._open_peer = open_peer
        self._idle: set[tuple[str, int]] = set()
        self._since = 0.0

    def observe(
        self, connection: Connection, streams: Sequence[SubscriptionState], at: float, delay_s: float = 0.0
    ) -> None:
        """Restart the launcher if needed. Call about once a second; ``at`` is monotonic time.

        :param delay_s: how long the launcher is meant to wait between two starts.
        """
        if connection.info.server_version >= SHARED_START_TIMES_VERSION:
            return
        # A rising error count shows that the launcher is starting workers.
        idle = {(stream.name, stream.error_count) for stream in streams if stream.enabled and stream.worker_pid is None}
        if not idle & self._idle:
            self._since = max(self._since, at)
        self._idle = idle
        if at - self._since < LAUNCHER_TIMEOUT_S + delay_s:
            return
        self._since = at
        try:
            with self._open_peer():
                pass
        except DatabaseFailure:
            return
        connection.execute(_TERMINATE_LAUNCHER)
        self._since = at + LAUNCHER_RESTART_DELAY_S
        log.info("PostgreSQL starts no replication worker: restarting its launcher")
