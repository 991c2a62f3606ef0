"""Shows the DHCP uplink on the status page."""

from flask import Blueprint

from ..core.health.status import Status
from ..core.web.status_parts import add_status_context, register_polled_status_templates
from . import text


def register(_blueprint: Blueprint) -> None:
    add_status_context(_build_status_context)
    register_polled_status_templates("dhcp_uplink")


def _build_status_context(status: Status) -> dict[str, object]:
    return {"dhcp_uplink": text.describe(status)}
