"""The sample firmware and Patroni, each on the two gateways of a lab."""

import contextlib
import http.client
import json
import os
import sys
import time
from collections.abc import Iterator
from typing import Protocol

import psycopg
from psycopg.conninfo import make_conninfo

from sample_app.lab import Gateway, Lab, LabError, privileges
from sample_app.lab.postgres import binaries
from sample_app.lab.privileges import GROUP, NO_CAPABILITIES, POSTGRES_UID

from .. import data_lab, former
from ..phases import Phases

#: The least values that Patroni accepts, in seconds.
_SHORTEST_TIMERS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
_ETCD = f"http://{Lab.router_address}:2379"
_API_PORT = 8008
_TIMEOUT_S = 180
_CREATE_TABLE = """CREATE TABLE voucher (
    id serial PRIMARY KEY, code text UNIQUE, hours int, devices int, note text, state text, created_at timestamptz
)"""


class Contender(Protocol):
    lab: Lab

    def get_dsn(self, gateway: Gateway) -> str:
        """Return how the client reaches a gateway's database."""

    def wait_until_in_sync(self) -> Gateway:
        """Wait until commits are synchronous, and return the active gateway."""

    def request(self, active: Gateway) -> None:
        """Hand over, as an operator asks for it."""

    def cut_power(self, active: Gateway) -> None:
        """Cut a gateway off, and freeze it."""

    def power_on(self, gateway: Gateway) -> None:
        """Boot a gateway that was without power."""


class ThisTree:
    """The sample firmware with the default settings, without guests."""

    def __init__(self, hotel: data_lab.Hotel) -> None:
        self.lab = hotel.lab
        self._hotel = hotel
        self._phases = Phases()

    def get_dsn(self, gateway: Gateway) -> str:
        return make_conninfo(gateway.postgres_in_place().dsn, user="hsmx")

    def wait_until_in_sync(self) -> Gateway:
        return self._hotel.ready(_TIMEOUT_S)

    def request(self, active: Gateway) -> None:
        active.call("failover")

    def cut_power(self, active: Gateway) -> None:
        self.lab.faults.cut_power(active, lambda: self._phases.wait(self.lab.other(active)))

    def power_on(self, gateway: Gateway) -> None:
        self.lab.faults.power_on(gateway)
        gateway.wait_until_ready(_TIMEOUT_S)


class Patroni:
    """Two members in synchronous mode that replicate over the sync cable. The lab's router runs their etcd."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        urls = (f"--listen-client-urls={_ETCD}", f"--advertise-client-urls={_ETCD}")
        lab.router.popen("env", "-i", "etcd", f"--data-dir={lab.directory / 'etcd'}", *urls)
        for gateway in lab.gateways:
            _configure(gateway)
            _start(gateway)
        with psycopg.connect(self.get_dsn(self.wait_until_in_sync())) as connection:
            connection.execute(_CREATE_TABLE)

    def get_dsn(self, gateway: Gateway) -> str:
        return make_conninfo(host=str(gateway.directory / "patroni"), port=5432, user="postgres")

    def wait_until_in_sync(self) -> Gateway:
        deadline = time.monotonic() + _TIMEOUT_S
        while time.monotonic() < deadline:
            for gateway in self.lab.gateways:
                if _ask(gateway, "/primary") and _ask(self.lab.other(gateway), "/synchronous"):
                    return gateway
            time.sleep(0.3)
        logs = (gateway.log("patroni")[-2000:] for gateway in self.lab.gateways)
        raise LabError("\n".join(["Patroni has no synchronous standby:", *logs]))

    def request(self, active: Gateway) -> None:
        # With so short a loop, Patroni may answer that it does not know the result. The client finds out.
        _ask(active, "/switchover", json.dumps({"leader": active.name, "candidate": self.lab.other(active).name}))

    def cut_power(self, active: Gateway) -> None:
        self.lab.faults.cut_power(active)

    def power_on(self, gateway: Gateway) -> None:
        self.lab.faults.power_on(gateway, start=False)
        _start(gateway)


def _get_sync_address(gateway: Gateway) -> str:
    return gateway.address("sync0").partition("/")[0]


def _configure(gateway: Gateway) -> None:
    home = gateway.directory / "patroni"
    home.mkdir()
    os.chown(home, POSTGRES_UID, GROUP)
    (gateway.directory / "passwd").write_text(f"postgres:x:{POSTGRES_UID}:{GROUP}::{home}:/bin/sh\n")  # for initdb
    api, server = (f"{_get_sync_address(gateway)}:{port}" for port in (_API_PORT, 5432))
    config = {
        "scope": "hotel",
        "name": gateway.name,
        "restapi": {"listen": api, "connect_address": api},
        "etcd3": {"url": _ETCD},
        "watchdog": {"mode": "off"},
        "bootstrap": {"dcs": {**_SHORTEST_TIMERS, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}},
        "postgresql": {
            "listen": server,
            "connect_address": server,
            "data_dir": str(home / "data"),
            "bin_dir": str(binaries()),
            "basebackup": {"checkpoint": "fast"},
            # System V memory ends with the IPC namespace, so a killed server leaves none behind.
            "parameters": {"unix_socket_directories": str(home), "dynamic_shared_memory_type": "sysv"},
            "pg_hba": ["local all all trust", "host all,replication all samenet trust"],
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
        },
    }
    (gateway.directory / "patroni.yml").write_text(json.dumps(config))


def _start(gateway: Gateway) -> None:
    home = gateway.directory
    argv = ("env", "-i", f"--chdir={home}", "LANG=C.UTF-8", sys.executable, "-m", "patroni", "patroni.yml")
    command = privileges.command(POSTGRES_UID, NO_CAPABILITIES, home, argv)
    with (home / "patroni.log").open("ab") as log:
        gateway.agent = gateway.namespace.popen("unshare", "--ipc", *command, output=log)
    privileges.raise_priority(gateway.agent.pid)


def _ask(gateway: Gateway, path: str, body: str | None = None) -> bool:
    """Return whether a member's REST API answers with success."""
    connection = http.client.HTTPConnection(_get_sync_address(gateway), _API_PORT, timeout=30)
    with contextlib.suppress(OSError), gateway.namespace.entered(), contextlib.closing(connection):
        connection.request("POST" if body else "GET", path, body)
        response = connection.getresponse()
        response.read()
        return response.status == http.client.OK
    return False


@contextlib.contextmanager
def open_this_tree() -> Iterator[Contender]:
    with data_lab.hotel() as hotel:
        yield ThisTree(hotel)


@contextlib.contextmanager
def open_former_commit() -> Iterator[Contender]:
    with data_lab.hotel(install=former.install) as hotel:
        yield ThisTree(hotel)


@contextlib.contextmanager
def open_patroni() -> Iterator[Contender]:
    with Lab(sync="switch", backup="switch") as lab:
        yield Patroni(lab)
