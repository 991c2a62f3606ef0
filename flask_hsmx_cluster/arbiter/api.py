"""The arbiter's section of the status, and the request that configures its worker."""

from typing import TypedDict

from ..core.health.alarm_kinds import DEAD_PORT, AlarmKind, declare_alarms
from ..core.health.status import Section
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import WorkerRequest


class ArbiterStatus(TypedDict):
    required: bool
    answers: bool
    since_s: float  #: the time since the arbiter became reachable or unreachable
    text: str  #: why the arbiter does not answer
    port: str  #: the interface through which it last answered; empty if its members are behind different ones
    #: The arbiter's last answer on whether this gateway may become active; None if there is no answer.
    word: str | None


#: The status section about the arbiter. Its value is None if no arbiter is configured.
STATUS = Section[ArbiterStatus | None]("arbiter")


class Configure(WorkerRequest[None], name="configure", timeout_s=5.0):
    """Give the worker the arbiter's endpoints and certificates."""

    stated: str  #: The arbiter's configuration (an :class:`.ArbiterConfig`), encoded as JSON.


declare_alarms(
    "links",
    # An etcd member restarts in less time than the delay.
    #: The arbiter hasn't answered for 15 s. Fix: Check etcd, the route to it, and the certificates.
    AlarmKind("arbiter", Sentence("arbiter unreachable"), risk=None, delay_s=15, caused_by=DEAD_PORT[:3]),
)
