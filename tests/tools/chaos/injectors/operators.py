"""What operators do while the pair runs."""

from __future__ import annotations

import itertools

from sample_app.lab import Gateway, join

from ..site import Site, change_settings
from .base import Injectors, do_nothing, require_power

#: IP aliases that are added. What frames were built for once is kept: each time it is another one.
_next_alias = itertools.cycle(f"10.0.0.{number}/24" for number in range(101, 200))


def _fail_over(site: Site, gateway: Gateway, _: float) -> None:
    gateway.call("failover")


def _begin_maintenance(site: Site, gateway: Gateway, _: float) -> None:
    gateway.call("maintenance", on=True, duration_s=60)


def _end_maintenance(site: Site, gateway: Gateway, _: float) -> None:
    if gateway.role() != "unreachable" and gateway.call("status")["node"]["maintenance_left_s"]:
        gateway.call("maintenance", on=False)


def add_alias(gateway: Gateway) -> None:
    """Have another IP alias in place of the one that was there before."""
    change_settings(gateway, aliases=[{"address": next(_next_alias), "port": "lan0", "note": ""}])


def remove_alias(_: Site, gateway: Gateway, _amount: float) -> None:
    """Have none."""
    if gateway.role() == "active" and "aliases" in gateway.call("settings")["settings"]:  # the other one is told
        change_settings(gateway, aliases=[])


def _leave(site: Site, gateway: Gateway, _: float) -> None:
    """Take the passive gateway out of the cluster."""
    leaver = site.lab.other(gateway)
    require_power(site, leaver)
    leaver.call("leave")


def _join(site: Site, gateway: Gateway, _: float) -> None:
    """Take a gateway that has left into the cluster again."""
    newcomer = site.lab.other(gateway)
    if gateway.role() == "active" and newcomer.role() == "standalone":
        join(site.lab, newcomer, gateway.call("pairing_code")["code"])


INJECTORS: Injectors = {
    "failover": (_fail_over, do_nothing),
    "maintenance": (_begin_maintenance, _end_maintenance),
    "settings": (lambda site, gateway, _: add_alias(gateway), remove_alias),
    "leave": (_leave, _join),
}
