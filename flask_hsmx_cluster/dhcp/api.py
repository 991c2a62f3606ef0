"""The DHCP uplink's section of the status."""

from __future__ import annotations

from typing import Literal, TypedDict

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.i18n.sentence import Sentence


class LeaseStatus(TypedDict):
    """The uplink's lease on this gateway. ``address``, ``router`` and ``dns`` are empty while it is missing."""

    port: str
    #: ``held``: the kernel has the address. ``known``: this gateway has only a copy of the lease.
    state: Literal["held", "known", "missing"]
    mac: str
    address: str
    router: str
    dns: list[str]
    left_s: int


STATUS = Section[LeaseStatus | None]("dhcp_uplink")
declare_alarms(
    "events",
    AlarmKind("dhcp_lease", Sentence("DHCP uplink"), delay_s=15, stops="internet"),
    AlarmKind("dhcp_renewal", Sentence("DHCP uplink")),
    AlarmKind("dhcp_client", Sentence("DHCP uplink")),
)
