"""The DHCP uplink's line of the status, for the page and the command line."""

from ..core.health.status import Status
from ..core.health.text import Row
from ..core.i18n.translate import gettext as _
from .api import STATUS


def describe(status: Status) -> Row | None:
    """Return the state of the lease on this gateway; None if the firmware has no DHCP uplink."""
    lease = STATUS.of(status)
    if lease is None:
        return None
    name = _("DHCP uplink")
    if lease["state"] == "missing":
        return Row("bad", name, _("%(port)s has no lease. The provider sees the MAC %(mac)s.", **lease))
    if lease["state"] == "held":
        return Row("ok", name, _("%(address)s is on %(port)s, with the MAC %(mac)s.", **lease))
    return Row("plain", name, _("This gateway has a copy of the DHCP lease %(address)s.", **lease))
