"""Reads the notification targets of a REST request as people type them."""

from ..core.settings.notify import MAX_TARGETS
from ..core.web import rest
from .parsing import normalise_target


@rest.register_normaliser("settings")
def normalise_targets(settings: object) -> object:
    if isinstance(settings, dict) and isinstance(targets := settings.get("notify"), list):
        targets[:MAX_TARGETS] = [
            normalise_target(row) if isinstance(row, dict) else row for row in targets[:MAX_TARGETS]
        ]
    return settings
