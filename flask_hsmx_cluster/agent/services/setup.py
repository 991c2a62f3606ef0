"""What the participants of :mod:`...services` are told: the one place where their set-ups are plugged in."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from ...files.declare import STEPS_SOCKET
from ...network.virtual_mac import device_name
from ...services.declare import GuestCheck, Statement
from ...settings import pppoe
from ...settings.model import Settings
from ..cluster import Cluster
from .guest_traffic import conntrack_setup, passive_internet_setup

#: The agent may be silent for this part of a lease before what runs on one gateway only ends by itself.
BOUND_LEASES = 0.75


@dataclass(frozen=True)
class Part:
    """A participant's part of the set-up.

    :param setup: goes to its ``configure``; must be JSON.
    :param before_active: it has something to do before the addresses come, and these are to wait for it.
    :param before_passive: it has something to do before the addresses go in a hand-over, which is to wait for it.
    """

    setup: Mapping[str, Any]
    before_active: bool = False
    before_passive: bool = False


def _files(cluster: Cluster) -> Part | None:
    config = cluster.config
    if not (config.files and config.services):
        return None
    return Part({"socket": str(Path(config.state_dir, STEPS_SOCKET))}, before_passive=True)


def _pppoe(cluster: Cluster) -> Part | None:
    settings = cluster.require_heads().applied.settings
    if not settings.pppoe:
        return None
    setup = {
        "connections": pppoe.to_dict(settings.pppoe)[pppoe.KEY],
        "program": cluster.config.pppd,
        "directory": str(Path(cluster.config.state_dir) / "pppoe"),
        "bound_s": BOUND_LEASES * settings.advanced.lease_s,
        "others": cluster.peer_sessions,
    }
    return Part(setup, before_passive=True)


def stated_by(cluster: Cluster) -> Statement:
    """Return what the firmware states."""
    return _read(cluster.config.services)


@lru_cache(maxsize=1)
def _read(text: str) -> Statement:
    return Statement.from_json(text) if text else Statement()


def _services(cluster: Cluster) -> Part | None:
    services = stated_by(cluster).services
    setup = {"owner": cluster.config.state_dir, "services": [asdict(one) for one in services]}
    active = [one for one in services if one.runs_on == "active"]
    awaited = any(one.when == "before" for one in active) or any(one.refresh for one in services)
    return Part(setup, awaited, bool(active)) if services else None


def _hooks(cluster: Cluster) -> Part | None:
    stated = stated_by(cluster)
    hooks = [asdict(one) for one in stated.hooks]
    setup = {"owner": cluster.config.state_dir, "hooks": hooks, "runner": list(stated.runner)}
    steps = {one.step for one in stated.hooks}
    return Part(setup, "before_active" in steps, "before_passive" in steps) if hooks else None


def _checks(cluster: Cluster) -> Part | None:
    stated = stated_by(cluster)
    checks = [asdict(one) for one in stated.checks]
    setup = {"owner": cluster.config.state_dir, "checks": checks, "runner": list(stated.runner)}
    return Part(setup) if checks else None


def _guest_checks(cluster: Cluster) -> Part | None:
    if not (checks := stated_by(cluster).guest_checks):
        return None
    settings = cluster.require_heads().applied.settings
    return Part({"checks": [_placed(one, settings) for one in checks]})


def _placed(check: GuestCheck, settings: Settings) -> dict[str, Any]:
    """Return a check with the address that guests use on its port, and the device that has it."""
    virtual = [one for one in settings.virtual_ips if one.port == check.port]
    shared = [one.address for one in settings.networks if one.port == check.port] + [one.address for one in virtual]
    fitting = (str(one.ip) for one in shared if (one.version == 6) is check.ipv6 and not one.is_link_local)
    device = device_name(check.port) if any(one.virtual_mac for one in virtual) else check.port
    return {"check": asdict(check), "address": next(fitting, ""), "device": device}


def checks_that_move(cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the checks that may move the role, in an order that is the same on both gateways."""
    stated = stated_by(cluster)
    return (*(one.name for one in stated.checks if one.moves_role), *(one.name for one in stated.guest_checks))


#: By the participant's name: what it is told while this gateway is in a cluster; None: there is nothing for it to do.
#: Called every two seconds; ``cluster.require_heads().applied.settings`` are the settings in force.
PARTS: Mapping[str, Callable[[Cluster], Part | None]] = {
    # Addresses do not wait for a commit; a hand-over waits until the other gateway is told of no more ends.
    "conntrack": lambda cluster: Part(setup, before_passive=True) if (setup := conntrack_setup(cluster)) else None,
    "passive_internet": lambda cluster: Part(setup) if (setup := passive_internet_setup(cluster)) else None,
    "files": _files,
    "pppoe": _pppoe,
    "services": _services,
    "hooks": _hooks,
    "checks": _checks,
    "guest_checks": _guest_checks,
}
