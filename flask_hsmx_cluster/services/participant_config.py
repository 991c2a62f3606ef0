"""Builds each participant's configuration from the settings, in the agent."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from ipaddress import IPv4Interface, IPv6Interface
from pathlib import Path
from typing import Any

from ..agent.cluster import Cluster
from ..files.config import STEPS_SOCKET
from ..linux.virtual_mac import device_name
from ..settings.model import Settings
from ..values import write
from .config import GuestCheck, ServicesConfig

#: Where Debian has its daemons, which are not in everybody's path.
_PATH = "/usr/sbin:/sbin:/usr/local/sbin:/usr/bin"
#: The links between the gateways, in the order in which they are used.
CABLES = ("sync", "backup")
#: The fraction of a lease for which the agent may be silent before the worker stops active-only services.
BOUND_LEASES = 0.75


def links(cluster: Cluster) -> list[dict[str, str]]:
    """Return both ends of each link between the gateways; empty while there is no other gateway."""
    settings = cluster.require_revision_state().applied.settings
    peer = settings.peer_of(cluster.node_id)
    found = []
    for kind in CABLES:
        link = settings.link(kind)  # type: ignore[arg-type]
        if link is not None and peer is not None and {cluster.node_id, peer.node_id} <= link.ends.keys():
            own = link.ends[cluster.node_id]
            far = link.ends[peer.node_id]
            found.append({"port": own.port, "own": str(own.address.ip), "peer": str(far.address.ip)})
    return found


def conntrack_is_absent(cluster: Cluster) -> bool:
    """Return whether connections should move along, and conntrackd is not installed."""
    return bool(cluster.config.conntrack) and not _conntrackd(cluster) and bool(links(cluster))


def conntrack_has_gone(cluster: Cluster) -> bool:
    """Return whether conntrackd has run here before and is no longer installed."""
    return conntrack_is_absent(cluster) and _directory(cluster).exists()


def tracks_connections(cluster: Cluster) -> bool:
    """Return whether guests' connections move along where there are two gateways."""
    return bool(_conntrackd(cluster))


def _conntrackd(cluster: Cluster) -> str:
    wanted = cluster.config.conntrack
    return (shutil.which(wanted, path=_PATH) or "") if wanted else ""


def _directory(cluster: Cluster) -> Path:
    return Path(cluster.config.state_dir, "conntrackd")


def conntrack_setup(cluster: Cluster) -> dict[str, Any] | None:
    """Return the set-up of *conntrack*; None: it is switched off or not installed, or there is no other gateway."""
    program = _conntrackd(cluster)
    cables = links(cluster)
    if not program or not cables:
        return None
    settings = cluster.require_revision_state().applied.settings
    # An MTU black hole is left out: were it only last, conntrackd would follow the other gateway back to it.
    avoided = {link.ends[cluster.node_id].port for link in settings.links if link.kind in cluster.avoided}
    return {
        "program": program,
        "directory": str(_directory(cluster)),
        "links": [cable for cable in cables if cable["port"] not in avoided] or cables,
        "lease_s": settings.advanced.lease_s,
        "shared": sorted(
            {str(vip.address.ip) for vip in settings.virtual_ips}
            | {str(network.address.ip) for network in settings.networks}
        ),
    }


def passive_internet_setup(cluster: Cluster) -> dict[str, Any] | None:
    """Return the set-up of *passive_internet*; None: it is switched off, and nothing of it is left."""
    marker = Path(cluster.config.state_dir, "passive-internet")
    cables = links(cluster)
    if cluster.config.passive_internet and cables:
        return {"marker": str(marker), "target": cluster.config.passive_internet, "link": cables[0]}
    return {"marker": str(marker)} if marker.exists() else None


@dataclass(frozen=True)
class Part:
    """A participant's part of the set-up.

    :param setup: goes to its ``configure``; must be JSON.
    :param before_active: it has something to do before the addresses come, and these are to wait for it.
    :param before_passive: it has something to do before the addresses go in a handover, which is to wait for it.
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
    settings = cluster.require_revision_state().applied.settings
    if not settings.pppoe:
        return None
    setup = {
        "connections": write(settings.pppoe),
        "program": cluster.config.pppd,
        "directory": str(Path(cluster.config.state_dir) / "pppoe"),
        "bound_s": BOUND_LEASES * settings.advanced.lease_s,
        "others": cluster.peer_sessions,
    }
    return Part(setup, before_passive=True)


def stated_by(cluster: Cluster) -> ServicesConfig:
    """Return the firmware's declarations."""
    return _read(cluster.config.services)


@lru_cache(maxsize=1)
def _read(text: str) -> ServicesConfig:
    return ServicesConfig.from_json(text) if text else ServicesConfig()


def _services(cluster: Cluster) -> Part | None:
    services = stated_by(cluster).services
    setup = {"owner": cluster.config.state_dir, "services": [asdict(service) for service in services]}
    active = [service for service in services if service.runs_on == "active"]
    awaited = any(service.when == "before" for service in active) or any(service.refresh for service in services)
    return Part(setup, awaited, bool(active)) if services else None


def _hooks(cluster: Cluster) -> Part | None:
    stated = stated_by(cluster)
    hooks = [asdict(hook) for hook in stated.hooks]
    setup = {"owner": cluster.config.state_dir, "hooks": hooks, "runner": list(stated.runner)}
    steps = {hook.step for hook in stated.hooks}
    return Part(setup, "before_active" in steps, "before_passive" in steps) if hooks else None


def _checks(cluster: Cluster) -> Part | None:
    stated = stated_by(cluster)
    checks = [asdict(check) for check in stated.checks]
    setup = {"owner": cluster.config.state_dir, "checks": checks, "runner": list(stated.runner)}
    return Part(setup) if checks else None


def _guest_checks(cluster: Cluster) -> Part | None:
    if not (checks := stated_by(cluster).guest_checks):
        return None
    settings = cluster.require_revision_state().applied.settings
    return Part({"checks": [_placed(check, settings) for check in checks]})


def _placed(check: GuestCheck, settings: Settings) -> dict[str, Any]:
    """Return a check with the address that guests use on its port, and the device that has it."""
    virtual = [vip for vip in settings.virtual_ips if vip.port == check.port]
    of_network = _first_address(check, (network.address for network in settings.networks if network.port == check.port))
    virtual_ip = _first_address(check, (vip.address for vip in virtual))
    device = device_name(check.port) if any(vip.virtual_mac for vip in virtual) else check.port
    placed = {"check": asdict(check), "address": of_network or virtual_ip, "device": device}
    return placed | {"fallback": virtual_ip} if of_network and virtual_ip else placed


def _first_address(check: GuestCheck, shared: Iterable[IPv4Interface | IPv6Interface]) -> str:
    fitting = (address for address in shared if (address.version == 6) is check.ipv6 and not address.is_link_local)
    return next((str(address.ip) for address in fitting), "")


def checks_that_move(cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the checks that may move the role, in an order that is the same on both gateways."""
    stated = stated_by(cluster)
    return (
        *(check.name for check in stated.checks if check.moves_role),
        *(check.name for check in stated.guest_checks),
    )


#: Builds each participant's configuration, by name; None: it has nothing to do. Called every two seconds while this
#: gateway is in a cluster.
PARTS: Mapping[str, Callable[[Cluster], Part | None]] = {
    # Addresses do not wait for a commit. A handover waits until connection ends are no longer replicated.
    "conntrack": lambda cluster: Part(setup, before_passive=True) if (setup := conntrack_setup(cluster)) else None,
    "passive_internet": lambda cluster: Part(setup) if (setup := passive_internet_setup(cluster)) else None,
    "files": _files,
    "pppoe": _pppoe,
    "services": _services,
    "hooks": _hooks,
    "checks": _checks,
    "guest_checks": _guest_checks,
}
