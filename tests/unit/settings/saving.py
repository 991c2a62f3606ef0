"""Saves settings on trial."""

from typing import Any

from flask_hsmx_cluster.core.rpc import user
from tests.unit.gateways import Gateway

NEW = 9


def save(gateway: Gateway, boot_hold_s: int = NEW, **options: Any) -> dict[str, Any]:
    current = gateway.service.settings()
    current["settings"]["advanced"]["boot_hold_s"] = boot_hold_s
    with user.act_as("anna"):
        return gateway.service.propose(current["settings"], current["revision"], **options)
