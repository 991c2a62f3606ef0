"""The ordinary events of a healthy hotel. Some guests get nothing, and no failover would help them."""

import itertools
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from sample_app.lab import Lab

from ...harms import HARMLESS
from ..devices import Device, exchange, request, resolve
from ..machine import Machine, fault
from ..servers import BIG_SITE, ECHO_PORT, GONE, LOGIN_PAGE, SITES, TV_SERVICE
from .cables import pull_last_guest_port
from .states import empty_night, slow_portal

#: A group has enough guests for any rule that counts them. One of them tries each second.
_GROUP = 4
#: They are served this long before their luck turns.
_SERVED_S = 8.0
#: At night, one phone wakes this often.
_WAKING_S = 20.0
_PUSH_PORT = 5223
_TORRENT_PORT = 6881

_event = fault(HARMLESS, needs="season", whole=True, alone=True)
_names = itertools.count(1)


@_event
def night(machine: Machine) -> None:
    empty_night(machine)
    _take_turns(machine, _check_in(machine), _browse, _WAKING_S)


@_event
def not_logged_in(machine: Machine) -> None:
    _take_turns(machine, _arrive(machine), _browse_or_seek_portal)


@_event
def outside_login_page(machine: Machine) -> None:
    """A cloud service hosts it. The guests load it once, and their apps keep trying."""
    for gateway in machine.lab.gateways:
        gateway.namespace.run("nft", f"add rule ip firmware through ip daddr {LOGIN_PAGE} accept")
    group = _arrive(machine)
    end_loading = _take_turns(machine, group, partial(_browse, hosts=[LOGIN_PAGE]))
    time.sleep(_SERVED_S)
    end_loading()
    _take_turns(machine, group, _browse_or_seek_portal)


@_event
def checkout(machine: Machine) -> None:
    """The vouchers end at the same hour. The phones stay in the lobby."""
    group = _check_in(machine)
    _take_turns(machine, group, _browse_or_seek_portal)
    time.sleep(_SERVED_S)
    _change_logins(machine, "delete", group)


@_event
def blocked_port(machine: Machine) -> None:
    """The firewall has never let the push service's port pass."""
    _block(machine, f"tcp dport {_PUSH_PORT}")
    group = _check_in(machine)
    end_browsing = _take_turns(machine, group, _browse)
    _take_turns(machine, group, partial(_browse, port=_PUSH_PORT))
    time.sleep(_SERVED_S)
    end_browsing()


@_event
def dns_filter(machine: Machine) -> None:
    """From now on, only the gateway may resolve names. Some devices ask a public resolver first."""

    async def look_up(device: Device) -> bool:
        return await resolve(device, Lab.outside, next(_names)) or await resolve(device, device.router, next(_names))

    _take_turns(machine, _check_in(machine), look_up)
    time.sleep(_SERVED_S)
    _block(machine, "udp dport 53")


@_event
def quic_falls_back(machine: Machine) -> None:
    async def load(device: Device) -> bool:
        return bool(await exchange(device, random.choice(SITES), ECHO_PORT, b"hello")) or await _browse(device)

    _take_turns(machine, _check_in(machine), load)
    time.sleep(_SERVED_S)
    _block(machine, f"udp dport {ECHO_PORT}")


@_event
def torrent(machine: Machine) -> None:
    """One laptop calls peers, and hardly any answers."""
    peers = itertools.cycle([SITES[0], *GONE])
    _take_turns(
        machine, _check_in(machine)[:1], lambda device: request(device, next(peers), "/", port=_TORRENT_PORT), 0.5
    )


@_event
def ipv6_first(machine: Machine) -> None:
    """The provider has no IPv6. Browsers try it, and IPv4 a moment later."""

    async def load(device: Device) -> None:
        await request(twins[device], f"2001:db8::{random.randrange(1, 99)}", "/", port=443, patience_s=0.3)
        await _browse(device)

    twins = {device: _add_ipv6(machine, device) for device in _check_in(machine)}
    _take_turns(machine, list(twins), load, 4.0)


@_event
def big_site_down(machine: Machine) -> None:
    _lose_servers(machine, _check_in(machine), BIG_SITE)


@_event
def tv_service_down(machine: Machine) -> None:
    """The televisions have a network of their own."""
    _lose_servers(machine, _check_in(machine, "lan2"), TV_SERVICE)


@_event
def unused_switch_off(machine: Machine) -> None:
    """The conference room's switch takes the two carriers a moment apart."""
    pull_last_guest_port(machine)
    time.sleep(1.0)
    pull_last_guest_port(machine.peer())


@_event
def rush_at_portal(machine: Machine) -> None:
    slow_portal(machine)


def _arrive(machine: Machine, port: str = "lan0") -> list[Device]:
    return [machine.guests.add_visitor(port) for _ in range(_GROUP)]


def _check_in(machine: Machine, port: str = "lan0") -> list[Device]:
    group = _arrive(machine, port)
    _change_logins(machine, "add", group)
    return group


def _change_logins(machine: Machine, verb: str, group: list[Device]) -> None:
    addresses = ", ".join(device.address for device in group)
    for gateway in machine.lab.gateways:
        gateway.namespace.run("nft", f"{verb} element ip firmware paid {{ {addresses} }}")


def _add_ipv6(machine: Machine, device: Device) -> Device:
    host = device.address.rpartition(".")[2]
    twin = replace(device, address=f"fd00:0:0:1::1:{host}", router=Lab.virtual_ip6)
    machine.lab.client.ip(
        f"address add {twin.address}/64 dev {twin.name} nodad",
        f"route add 2001:db8::/32 via {twin.router} dev {twin.name} table {host}",
    )
    machine.lab.client.run("ip", "-6", "rule", "add", "from", twin.address, "lookup", host)
    return twin


def _take_turns(
    machine: Machine, group: list[Device], attempt: Callable[[Device], Awaitable[object]], interval_s: float = 1.0
) -> Callable[[], object]:
    """Let one device after the other try, until the undo. Return what ends it earlier."""
    devices = itertools.cycle(group)
    end = machine.guests.repeat(lambda: attempt(next(devices)), interval_s)
    machine.on_undo(end)
    return end


def _block(machine: Machine, match: str) -> None:
    for each in (machine, machine.peer()):
        each.add_chain("forward", f"{match} drop")


def _lose_servers(machine: Machine, group: list[Device], hosts: list[str]) -> None:
    _take_turns(machine, group, partial(_browse, hosts=hosts), 0.5)
    time.sleep(_SERVED_S)
    elements = f"element ip world down {{ {', '.join(hosts)} }}"
    machine.lab.router.run("nft", f"add {elements}")
    machine.on_undo(machine.lab.router.run, "nft", f"delete {elements}")


async def _browse(device: Device, hosts: list[str] = SITES, port: int = 443) -> bool:
    if not await resolve(device, device.router, next(_names)):
        return False
    status, _ = await request(device, random.choice(hosts), "/", port=port)
    return status == 200


async def _browse_or_seek_portal(device: Device) -> None:
    if not await _browse(device):
        await _browse(device, port=80)
