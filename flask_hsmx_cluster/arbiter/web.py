"""Shows the arbiter on the status page."""

from flask import Blueprint

from ..core.health.status import Status
from ..core.web.status_parts import add_status_context
from . import text


def register(_blueprint: Blueprint) -> None:
    add_status_context(_build_status_context)


def _build_status_context(status: Status) -> dict[str, object]:
    return {"arbiter": text.describe(status)}
