"""The DHCP uplink's section of the status."""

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
    #: The uplink has no DHCP lease, or the lease is invalid or overlaps one of the cluster's networks. Fix: Check modem
    #: and provider, or change one of the two networks. The client keeps asking.
    AlarmKind("dhcp_lease", Sentence("DHCP uplink"), risk=None, delay_s=15, stops="internet"),
    #: The provider hasn't renewed the DHCP lease. Guests are served until it expires. Fix: Check modem and provider.
    AlarmKind("dhcp_renewal", Sentence("DHCP uplink"), risk=None),
    #: The agent can run no DHCP client, or may not use UDP port 68. Fix: Install ``isc-dhcp-client``, and run ``flask
    #: cluster agent install``.
    AlarmKind("dhcp_client", Sentence("DHCP uplink"), risk=None),
)
