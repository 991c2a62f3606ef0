"""The sample firmware on a simulated pair."""

from __future__ import annotations

import atexit
import shutil
import tempfile
from collections.abc import Mapping
from ipaddress import ip_interface
from pathlib import Path

from flask import Flask, request

from flask_hsmx_cluster.testing import GATEWAY_KEY, Gateway, simulate
from flask_hsmx_cluster.testing.machine.network import MTU

from .. import firmware
from ..firmware.app import prepare
from ..firmware.network import Port


def create_temporary_app() -> Flask:
    """Return the firmware on a simulated pair, with a state directory that is deleted when the process ends."""
    state = Path(tempfile.mkdtemp(prefix="hsmx-demo-"))
    atexit.register(shutil.rmtree, state)
    return create_app(state)


def create_app(state: Path) -> Flask:
    """Return the firmware on a simulated pair. It uses no file or database outside ``state``."""
    app = firmware.create_app(
        {
            "FIRMWARE_STATE_DIR": state,
            "FIRMWARE_NAME": "simulated",
            "FIRMWARE_PORTAL": "",
            "FIRMWARE_PORTAL_DIR": "",
            "FIRMWARE_SERVICES": True,
            "FIRMWARE_READ_PORTS": _read_ports,
            "FIRMWARE_SET_ADDRESSES": _set_addresses,
            "SQLALCHEMY_DATABASE_URI": f"sqlite:///{state / 'firmware.sqlite'}",
            "HSMX_CLUSTER_STATE_DIR": str(state),
        }
    )
    app.context_processor(_name_gateway)
    prepare(app)
    simulate(app)
    return app


def _get_gateway() -> Gateway:
    gateway: Gateway = request.environ[GATEWAY_KEY]
    return gateway


def _name_gateway() -> dict[str, str]:
    return {"gateway_name": _get_gateway().name}


def _read_ports() -> list[Port]:
    machine = _get_gateway().machine
    with machine.scheduler.enter():
        held = list(machine.stack.list_addresses())
        ports = []
        for card in (each for each in machine.stack.interfaces.values() if each.parent is None):
            addresses = {
                str(ip_interface((address, lease.prefixlen))): lease.is_permanent
                for interface, address, lease in held
                if card in (interface, interface.parent)
            }
            own = tuple(address for address, is_permanent in addresses.items() if is_permanent)
            leased = tuple(address for address in addresses if address not in own)
            ports.append(Port(card.name, card.mac.hex(":"), card.has_carrier, MTU, own, leased))
    return sorted(ports, key=lambda port: port.name)


def _set_addresses(ports: Mapping[str, tuple[str, ...]]) -> None:
    """Replace the own addresses of the simulated machine, as the network daemon does on a real one."""
    machine = _get_gateway().machine
    stack = machine.stack
    with machine.scheduler.enter():
        for card, address, lease in list(stack.list_addresses()):
            own = str(ip_interface((address, lease.prefixlen)))
            if lease.is_permanent and card.name in ports and own not in ports[card.name]:
                stack.remove_address(card, address)
        for card in stack.interfaces.values():
            for own in ports.get(card.name, ()):
                stack.configure(card, own)
