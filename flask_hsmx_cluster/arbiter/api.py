"""The arbiter's section of the status, and the request that configures its worker."""

from __future__ import annotations

from typing import TypedDict

from ..core.health.status import Section
from ..core.rpc.request import WorkerRequest


class ArbiterStatus(TypedDict):
    required: bool
    answers: bool
    since_s: float  #: the time since the arbiter became reachable or unreachable
    text: str  #: why the arbiter does not answer
    word: str | None  #: the arbiter's last verdict in the pending decision


#: None without an arbiter.
STATUS = Section[ArbiterStatus | None]("arbiter")


class Configure(WorkerRequest[None], name="configure", timeout_s=5.0):
    """Give the worker the arbiter's endpoints and certificates."""

    stated: str  #: an :class:`.ArbiterConfig` as JSON
