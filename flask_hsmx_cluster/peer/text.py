"""What joining does to this gateway's data, in words for the page and the command line."""

from __future__ import annotations

from typing import NamedTuple

from ..text.status import size
from ..translate import gettext as _
from ..translate import number
from ..values import Json


class Amount(NamedTuple):
    """One line of the comparison of both gateways' data."""

    label: str
    own: str
    peer: str


def amounts(preview: Json) -> list[Amount]:
    """Return the comparison in an answer to ``join_preview``, without what neither gateway reports."""
    labels = {
        "rows": _("Rows in shared tables"),
        "database_bytes": _("Size of the shared tables"),
        "files": _("Shared files"),
    }
    own = preview["own"]
    peer = preview["peer"]
    return [
        Amount(label, _amount(own, key), _amount(peer, key))
        for key, label in labels.items()
        if own[key] is not None or peer[key] is not None
    ]


def consequence(preview: Json) -> str:
    return _(
        "Joining replaces this gateway's shared data with that of %(peer)s. The present data is archived, not merged.",
        peer=preview["peer"]["name"],
    )


def _amount(inventory: Json, key: str) -> str:
    count = inventory[key]
    if count is None:
        return _("unknown")
    if key == "database_bytes":
        return size(count)
    return f"≥ {number(count)}" if key == "files" and inventory["more_files"] else number(count)
