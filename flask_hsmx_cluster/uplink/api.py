"""The guests' traffic in the status."""

from typing import Literal, TypedDict

from ..core.health.alarm_kinds import (
    DEAD_PORT,
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.i18n.sentence import Sentence

TrafficState = Literal["served", "not_served", "unknown"]


class GuestTrafficStatus(TypedDict):
    """What the guests of one network get. Only the active gateway sees that."""

    port: str
    network: str
    state: TrafficState
    served_s: float | None  #: the time since a guest's new flow was last answered
    unanswered: int  #: the guests who should get an answer, and get none


STATUS = Section[list[GuestTrafficStatus]]("guest_traffic", [])
declare_alarms(
    "networks",
    #: The kernel can't run the uplink test. Fix: Load the named kernel modules.
    AlarmKind("uplink", Sentence("uplink test"), risk=None),
    #: Critical: no guest gets through to the internet, or the uplink test fails and a guest who was online before gets
    #: no answer. Warning: guests have stopped trying since then, so nobody knows whether the outage is over. It is also
    #: a warning if the test fails while no guest is served. Fix: Check what the alarm names.
    AlarmKind(
        "uplink_*",
        Sentence("way to the internet from %(name)s", name=""),
        risk=None,
        caused_by=(*DEAD_PORT, "sysctl_*", "routing_*", "unreachable_*"),
        stops="port",
        is_doubt=True,
    ),
)
