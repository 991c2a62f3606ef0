"""Which guest ports of a gateway lack a carrier."""

from collections.abc import Iterable

from .alarm_kinds import identify
from .status import AlarmStatus, GuestPathStatus, HealthStatus
from .verdict import list_unplugged


def list_unplugged_guest_ports(
    path: GuestPathStatus | None, health: Iterable[HealthStatus], alarms: Iterable[AlarmStatus] = ()
) -> set[str]:
    """Read one gateway's faults, which name only a limited number of ports, and its alarms, which come later."""
    faulty = {fault.get("port", "") for fault in health if fault["key"].startswith("no_carrier_")}
    alarmed = list_unplugged([alarm["key"] for alarm in alarms if not identify(alarm["key"]).of_peer])
    return (faulty | alarmed).intersection(path["ports"] if path else ())
