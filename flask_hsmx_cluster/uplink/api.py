"""The guests' traffic in the status."""

from __future__ import annotations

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
    AlarmKind("uplink", Sentence("uplink test")),
    #: Critical: the site is dark, or a formerly served guest gets no answer while the uplink test fails. Warning: no
    #: guest was answered since then, or the test fails and no served guest refutes it. Fix: Check what the alarm names.
    AlarmKind(
        "uplink_*",
        Sentence("way to the internet from %(name)s", name=""),
        caused_by=(*DEAD_PORT, "sysctl_*", "routing_*", "unreachable_*"),
        stops="port",
        is_doubt=True,
    ),
)
