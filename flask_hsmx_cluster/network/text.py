"""Router advertisements in words, for the page and the command line."""

from ..core.health.status import AdvertisementStatus
from ..core.i18n.formats import format_duration
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _

#: Description of each router advertisement mode.
_ADVERTISEMENT_MODES = {
    "": Sentence("none are sent"),
    "slaac": Sentence("guests make their own addresses"),
    "stateless-dhcp": Sentence("guests make their own addresses, and ask DHCPv6 for the rest"),
    "dhcp": Sentence("guests ask DHCPv6 for their addresses"),
}


def describe_advertisement_mode(word: str) -> str:
    """Return the description of a router advertisement mode."""
    return _(_ADVERTISEMENT_MODES[word]) if word in _ADVERTISEMENT_MODES else word


def describe_advertisement_state(port: AdvertisementStatus | None) -> str:
    """Return the state of a port's router advertisements.

    :param port: an entry of the status's ``router_advertisements``; None if this gateway lacks the port.
    """
    if port is None:
        return _("this gateway does not have the interface")
    if port["problem"]:
        return _("not sent: %(why)s", why=_(port["problem"]))
    if port["last_s"] is None:
        return _("sent by the active gateway")
    return _(
        "sent for %(since)s, the last one %(last)s ago",
        since=format_duration(port["since_s"] or 0),
        last=format_duration(port["last_s"]),
    )
