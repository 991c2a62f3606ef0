"""The sample firmware on a simulated pair."""

import atexit
import shutil
import sqlite3
import tempfile
from collections.abc import Mapping
from datetime import datetime
from ipaddress import ip_interface
from pathlib import Path

from flask import Flask, has_request_context, request
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.orm import Session
from sqlalchemy.pool import ConnectionPoolEntry

from flask_hsmx_cluster.testing import GATEWAY_KEY, Gateway
from flask_hsmx_cluster.testing.development import serve_pair
from flask_hsmx_cluster.testing.machine.network import MTU
from flask_hsmx_cluster.testing.site import NAMES

from .. import firmware
from ..firmware.app import prepare
from ..firmware.demo_data import make_local_rows
from ..firmware.firewall import make_default_rules
from ..firmware.models import (
    Backup,
    BackupSettings,
    Base,
    Certificate,
    FirewallRule,
    Language,
    Licence,
    Performance,
    db,
)
from ..firmware.network import Port

_LOCAL_MODELS = (Language, Licence, Performance, Certificate, FirewallRule, BackupSettings, Backup)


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
            "FIRMWARE_READ_LANGUAGE": lambda: db.session.get_one(Language, 1).interface,
            "FIRMWARE_READ_PORTS": _read_ports,
            "FIRMWARE_SET_ADDRESSES": _set_addresses,
            "SQLALCHEMY_DATABASE_URI": f"sqlite:///{state / 'firmware.sqlite'}",
            "HSMX_CLUSTER_STATE_DIR": str(state),
        }
    )
    app.context_processor(_name_gateway)
    prepare(app)
    with app.app_context():
        _separate_local_tables(app, state)
    serve_pair(app)
    return app


def _separate_local_tables(app: Flask, state: Path) -> None:
    """Give each gateway its own licence, language and so on, although a simulated pair has one database.

    These tables move to a file for each gateway. A connection attaches the file of the gateway that answers, and SQLite
    looks there for the tables that the main file lacks.
    """
    tables = [Base.metadata.tables[model.__tablename__] for model in _LOCAL_MODELS]
    Base.metadata.drop_all(db.engine, tables)
    for name in NAMES:
        engine = create_engine(f"sqlite:///{state / name}.sqlite", poolclass=NullPool)
        Base.metadata.create_all(engine, tables)
        with Session(engine) as session, session.begin():
            session.add_all([*make_local_rows(name, datetime.now()), *make_default_rules(app.config)])
            session.get_one(Language, 1).interface = app.config.get("HSMX_CLUSTER_LANGUAGE", "en")

    @event.listens_for(db.engine, "checkout")
    def attach(connection: sqlite3.Connection, record: ConnectionPoolEntry, _proxy: object) -> None:
        if "attached" in record.info:
            connection.execute("DETACH own")
        name = _get_gateway().name if has_request_context() and GATEWAY_KEY in request.environ else NAMES[0]
        connection.execute("ATTACH ? AS own", [f"{state / name}.sqlite"])
        record.info["attached"] = True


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
