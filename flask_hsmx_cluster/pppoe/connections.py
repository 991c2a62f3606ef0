"""What the page and the commands share: the list of connections in the settings."""

from ..core.i18n.translate import gettext as _
from ..core.settings import pppoe as config
from ..core.settings.json_form import (
    PppoeConnectionJson,
)
from ..settings.fields import NamedEntryListEditor

CONNECTIONS = NamedEntryListEditor[PppoeConnectionJson](
    config.KEY,
    config.MAX_CONNECTIONS,
    rows=lambda settings: settings.get("pppoe", []),
    with_rows=lambda settings, rows: {**settings, "pppoe": rows},
    missing=lambda name: _("There is no PPPoE connection %(name)s.", name=name),
    taken=lambda name: _("A connection named %(name)s already exists.", name=name),
)


def describe_unknown_state() -> str:
    return _("Status not known yet")
