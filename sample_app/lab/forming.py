"""Forms the lab's cluster through the agents' control sockets. A command would load the app first, for a second."""

import time
from typing import Any

from flask_hsmx_cluster.errors import AgentUnavailable, ClusterError
from flask_hsmx_cluster.membership import cli

from .gateway import Gateway
from .namespace import TIMEOUT_S, LabError
from .topology import Lab


def form(
    lab: Lab,
    *options: str,
    heartbeat_ms: int = 100,
    ipv6: bool = True,
    timeout_s: float = TIMEOUT_S,
    uplink: bool = False,
) -> None:
    """Create a cluster on gateway a, join it from b, and wait until a is active and b passive.

    :param options: more options for ``flask cluster create``.
    :param timeout_s: for the first copy of the data, too.
    :param uplink: connect the uplink at once, before a guest check reports that it is missing.
    """
    addresses = [f"{lab.virtual_ip}/24"] + ([f"{lab.virtual_ip6}/64"] if ipv6 else [])
    wan = [f"{lab.wan_ip}/24@wan0,off-subnet"] if lab.wan and not lab.own_wan else []
    wanted = wan + [f"{address}@lan0{lab.virtual_ip_options}" for address in addresses]
    virtual_ips = [part for address in wanted for part in ("--virtual-ip", address)]
    created = create(lab.a, *virtual_ips, *ends(lab, lab.a), "--heartbeat-ms", str(heartbeat_ms), *options)
    if uplink:
        connect_uplink(lab, lab.a)
    join(lab, lab.b, created["code"])
    wait_for_roles(lab, active=lab.a, timeout_s=timeout_s)


def create(gateway: Gateway, *options: str) -> dict[str, Any]:
    """Do what ``flask cluster create`` does with these options."""
    given = cli.create.make_context("create", list(options)).params
    node = gateway.call("status")["node"]
    numbers = ("heartbeat_ms", "ping_pongs", "lease_s", "boot_hold_s", "announce_refresh_s")
    advanced: Any = {key: given[key] for key in numbers}
    settings = cli.build_first_settings(
        {"node_id": node["id"], "name": node["name"]},
        given["virtual_ips"],
        cli.group_addresses_by_kind(given["sync"], given["backup"], given["service"]),
        advanced | {"stale_wait_s": given["stale_wait"], "references": list(given["references"])},
    )
    return _call(gateway, "create", settings=settings)


def _call(gateway: Gateway, verb: str, **arguments: Any) -> dict[str, Any]:
    try:
        return gateway.call(verb, **arguments)
    except ClusterError as error:
        raise LabError(f"{gateway.node_name}: {verb}: {error.as_dict()}") from None


def connect_uplink(lab: Lab, active: Gateway | None = None) -> None:
    """Give a cluster the WAN's address and the default route, unless it has them."""
    active = active or wait_for_roles(lab)
    current = active.call("settings")
    settings = current["settings"]
    if not any(virtual_ip["port"] == "wan0" for virtual_ip in settings["virtual_ips"]):
        settings["virtual_ips"].append({"address": f"{lab.wan_ip}/24", "port": "wan0", "off_subnet": True})
    if not any(route["destination"] == "0.0.0.0/0" for route in settings.get("routes", ())):
        settings["routes"] = [*settings.get("routes", ()), {"destination": "0.0.0.0/0", "via": lab.wan_router}]
        active.call("propose", settings=settings, base_revision=current["revision"])


def join(lab: Lab, newcomer: Gateway, code: str) -> None:
    """Join a gateway to the other gateway's cluster, using a pairing code."""
    address = lab.other(newcomer).address("sync0").partition("/")[0]
    _call(newcomer, "join", address=address, code=code, ends=_list_ends(newcomer))


def roles(lab: Lab) -> dict[str, str]:
    """Return each gateway's role by its name; ``unreachable`` where no agent answers."""
    return {gateway.name: gateway.role() for gateway in lab.gateways}


def wait_for_roles(lab: Lab, active: Gateway | None = None, timeout_s: float = TIMEOUT_S) -> Gateway:
    """Wait until exactly one gateway is active, its peer passive and ready to take over; return the active.

    :param active: which one it has to be; None if either will do.
    :raises LabError: not in time.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        for gateway in (active,) if active else lab.gateways:
            if gateway.role() == "active" and _ready(lab.other(gateway)):
                return gateway
        if time.monotonic() > deadline:
            logs = "\n".join(f"{each!r}:\n{each.log('agent')[-2000:]}" for each in lab.gateways)
            raise LabError(f"roles are {roles(lab)} after {timeout_s:.0f} s, wanted active: {active}\n{logs}")
        time.sleep(0.1)


def _ready(gateway: Gateway) -> bool:
    try:
        status = gateway.call("status")
    except AgentUnavailable:
        return False
    return status["node"]["role"] == "passive" and bool(status["readiness"]["ready"])


def ends(lab: Lab, gateway: Gateway) -> list[str]:
    """Return the options of ``flask cluster create`` and ``join`` that name the gateway's ports and addresses."""
    return [
        part for kind, end in _list_ends(gateway).items() for part in (f"--{kind}", "{address}@{port}".format(**end))
    ]


def _list_ends(gateway: Gateway) -> dict[str, dict[str, str]]:
    ports = {"sync": "sync0", "backup": "backup0", "service": "lan0"}
    return {
        kind: {"port": port, "address": gateway.address(port)}
        for kind, port in ports.items()
        if port in gateway.addresses
    }
