"""The requests about notifications, and their section of the status."""

from typing import Annotated, NotRequired, TypedDict

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest
from ..core.values import max_length


class TargetStatus(TypedDict):
    """The delivery status of one enabled notification target.

    ``waiting`` is the number of queued notices. ``delivered_s`` is the seconds since the last delivery. ``next_s`` is
    the seconds until the next retry. ``speaks`` is true if this gateway, rather than its peer, sends the messages.
    """

    name: str
    waiting: int
    failures: int
    error: str
    delivered_s: float | None
    next_s: float | None
    speaks: bool


STATUS = Section[list[TargetStatus]]("notify", default=[])


class DeliveryReport(TypedDict):
    """The result of a test message. ``answer`` is the server's reply, or why the message did not arrive.

    ``partly`` says that it was not ``delivered`` to all, but that some recipients have it or may have it.
    """

    delivered: bool
    partly: NotRequired[bool]
    answer: str
    took_ms: float
    gateway: str


class SendTestMessage(
    ControlRequest[DeliveryReport], name="notify_test", changes=True, timeout_s=40, rest="POST notify/test", slow=True
):
    """Send a test message."""

    name: Annotated[str, max_length(32)]


NOTIFICATIONS_TOPIC = Topic("notifications", Sentence("Check the notifications"), view="notifications")
declare_alarms(
    NOTIFICATIONS_TOPIC.name,
    #: Notifications aren't delivered. Fix: Test the target and read the server's answer.
    AlarmKind("notify_*", Sentence("notifications to %(name)s", name=""), risk=None),
)
#: A failover has been impossible for a minute. Only notifications have this alarm. Fix: The status says why.
declare_alarms("data", AlarmKind("not_ready", Sentence("a failover would not work"), risk=None, delay_s=60))
