"""This gateway's role for the host's pages and jobs, which ask often and must not fail with the agent."""

import logging
import time
from pathlib import Path
from typing import Literal

from ..core.health.status import Status
from ..core.linux.clock import boot_time_s
from ..core.node.api import GetStatus
from ..core.rpc.client import ControlClient
from ..core.web.expiring import Expiring
from ..errors import ClusterError, RequestRefused
from ..replication.api import STATUS

Role = Literal["active", "passive", "standalone", "unknown"]

log = logging.getLogger(__name__)

MAX_AGE_S = 1.0
TIMEOUT_S = 2.0
#: Seconds to wait before asking the agent again after a timeout, so that a hanging agent does not slow every page.
HUNG_RETRY_INTERVAL_S = 10.0
#: A refused request is retried, because other processes of this user may have used up the agent's rate limit.
BUSY_RETRY_INTERVAL_S = 0.03
BUSY_RETRIES = 10


class RoleCache:
    """Asks the agent for the role at most once in :data:`MAX_AGE_S`. Thread-safe.

    :param path: the path of the agent's control socket.
    """

    def __init__(self, path: Path) -> None:
        self._client = ControlClient(path, max_timeout_s=TIMEOUT_S)
        self._answer = Expiring[tuple[Role, int | None]]()

    def get(self) -> Role:
        """Return the role; ``unknown`` if the agent does not answer."""
        return self._answer.get(self._fetch)[0]

    def get_active_term(self) -> int | None:
        """Return the term in which this gateway alone changes the shared data; None if it does not."""
        return self._answer.get(self._fetch)[1]

    def _fetch(self) -> tuple[tuple[Role, int | None], float]:
        requested_at = boot_time_s()
        status = _fetch_status(self._client)
        role = _read_role(status)
        timed_out = role == "unknown" and boot_time_s() - requested_at >= TIMEOUT_S
        return (role, _read_active_term(status)), HUNG_RETRY_INTERVAL_S if timed_out else MAX_AGE_S


def fetch_role(client: ControlClient) -> Role:
    """Ask the agent for the role; ``unknown`` if it does not answer."""
    return _read_role(_fetch_status(client))


def fetch_active_term(client: ControlClient) -> int | None:
    """Ask the agent for what :meth:`RoleCache.get_active_term` returns."""
    return _read_active_term(_fetch_status(client))


def _fetch_status(client: ControlClient) -> Status | None:
    for _ in range(BUSY_RETRIES):
        try:
            return client.send(GetStatus())
        except RequestRefused:  # The agent refuses a status request only when it is busy, so wait and retry.
            time.sleep(BUSY_RETRY_INTERVAL_S)
        except ClusterError as error:
            log.debug("The role is unknown: %s", error.message)
            break
    return None


def _read_role(status: Status | None) -> Role:
    # A member whose settings are not applied is not standalone: the peer may be active.
    if status is None or (status["node"]["role"] == "standalone" and status["cluster"] is not None):
        return "unknown"
    return status["node"]["role"]


def _read_active_term(status: Status | None) -> int | None:
    role = _read_role(status)
    if status is None or role not in ("active", "standalone"):
        return None
    data = STATUS.of(status)
    if role == "active" and data is not None:
        stale = data.get("stale")  # up to date, whereas ``writable`` keeps its last value while the database is down
        if not data.get("writable", False) or (stale and stale["waits"]):
            return None
    return status["node"]["term"]
