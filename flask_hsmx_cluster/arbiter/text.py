"""Texts about the arbiter, for the pages and the command line."""

from ..core.health.status import Status
from ..core.health.text import Row, get_peer_name
from ..core.i18n.formats import format_duration
from ..core.i18n.translate import gettext as _
from .api import STATUS


def describe(status: Status) -> Row | None:
    """Return the arbiter's status row; None without an arbiter or a cluster."""
    arbiter = STATUS.of(status)
    if arbiter is None or status["cluster"] is None:
        return None
    name = _("Arbiter")
    since = format_duration(arbiter["since_s"])
    peer = get_peer_name(status)
    if arbiter["word"] == "granted":
        return Row(
            "warn", name, _("No heartbeats arrive from %(peer)s. The arbiter lets this gateway serve.", peer=peer)
        )
    if arbiter["word"] == "denied":
        text = _(
            "No heartbeats arrive from %(peer)s. The arbiter lets %(peer)s serve instead of this gateway.", peer=peer
        )
        return Row("warn", name, text)
    if arbiter["answers"]:
        return Row("ok", name, _("reachable for %(since)s; it is used only if the gateways lose contact.", since=since))
    if arbiter["required"]:
        harm = _("If the gateways lose contact now, neither serves guests.")
    else:
        harm = _("This has no effect while the gateways are in contact.")
    text = _("has not answered for %(since)s (%(why)s). %(harm)s", why=_(arbiter["text"]), since=since, harm=harm)
    return Row("bad" if arbiter["required"] else "warn", name, text)
