"""Texts about the arbiter, for the pages and the command line."""

from __future__ import annotations

from typing import Any

from ..services.text import Row
from ..text import status as words
from ..translate import gettext as _


def describe(status: dict[str, Any]) -> Row | None:
    """Return the arbiter's status row; None without an arbiter or a cluster."""
    arbiter = status.get("arbiter")
    if arbiter is None or status["cluster"] is None:
        return None
    name, since, peer = _("Arbiter"), words.duration(arbiter["since_s"]), (status["peer"] or {}).get("name", "")
    if arbiter["word"] == "granted":
        return Row("warn", name, _("%(peer)s is not heard. The arbiter lets this gateway serve.", peer=peer))
    if arbiter["word"] == "denied":
        text = _("%(peer)s is not heard. The arbiter lets it serve, and not this gateway.", peer=peer)
        return Row("warn", name, text)
    if arbiter["answers"]:
        use = _("it is asked only if the two gateways do not hear each other.")
        return Row("ok", name, _("answers, for %(since)s now; %(use)s", since=since, use=use))
    if arbiter["required"]:
        harm = _("A gateway that loses the other one now stops serving.")
    else:
        harm = _("Nothing depends on it as long as the two gateways hear each other.")
    text = _("has not answered for %(since)s (%(why)s). %(harm)s", since=since, why=arbiter["text"], harm=harm)
    return Row("bad" if arbiter["required"] else "warn", name, text)
