"""This gateway's role for the host's pages and jobs, which ask often and must not fail with the agent."""

from __future__ import annotations

import logging
import time
from pathlib import Path
from typing import Literal

from ..core.linux.clock import boot_time_s
from ..core.node.api import GetStatus
from ..core.rpc.client import ControlClient
from ..core.web.expiring import Expiring
from ..errors import ClusterError, RequestRefused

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
        self._role = Expiring[Role]()

    def get(self) -> Role:
        """Return the role; ``unknown`` if the agent does not answer."""
        return self._role.get(self._fetch)

    def _fetch(self) -> tuple[Role, float]:
        requested_at = boot_time_s()
        role = fetch_role(self._client)
        timed_out = role == "unknown" and boot_time_s() - requested_at >= TIMEOUT_S
        return role, HUNG_RETRY_INTERVAL_S if timed_out else MAX_AGE_S


def fetch_role(client: ControlClient) -> Role:
    """Ask the agent for the role; ``unknown`` if it does not answer."""
    for _ in range(BUSY_RETRIES):
        try:
            status = client.send(GetStatus())
        except RequestRefused:  # The agent refuses a status request only when it is busy, so wait and retry.
            time.sleep(BUSY_RETRY_INTERVAL_S)
            continue
        except ClusterError as error:
            log.debug("The role is unknown: %s", error.message)
            break
        role: Role = status["node"]["role"]
        # A member whose settings are not applied is not standalone: the peer may be active.
        return "unknown" if role == "standalone" and status["cluster"] is not None else role
    return "unknown"
