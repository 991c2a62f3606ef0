"""A pair with a WAN, a database and shared files, with guests and writers. Only ``read_status`` believes the agents."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, Lab, form
from sample_app.lab.namespace import run
from sample_app.lab.privileges import AGENT_UID, GROUP, WEB_UID

from ..site import change_settings
from . import firmware
from .guests import ROOM, Guests
from .verdict import NO_ANSWER, NOT_READY, Wan
from .writers import TABLES, Writers, connect, portal_of

#: Slow enough for several pairs on two processors.
HEARTBEAT_MS = 500
LEASE_S = 6
_STATE_DISK = "128M"
#: In an almost empty directory, the few files lost at a power-off would count as a mass deletion.
_FIRST_PAGES = 50

#: Gives a lab's gateways another version, before they start.
Install = Callable[[Lab], None]


class Hotel:
    """A formed pair at work; made by :func:`open_hotel`."""

    def __init__(self, lab: Lab, stack: contextlib.ExitStack) -> None:
        self.lab = lab
        self.off: set[Gateway] = set()
        #: When the virtual IP was first seen on another gateway, or its holder lost power.
        self.moves: list[float] = []
        self._holder = lab.a
        self._lock = threading.Lock()
        self.guests = stack.enter_context(contextlib.closing(Guests(lab)))
        self.writers = stack.enter_context(contextlib.closing(Writers(self.find_holder)))

    def find_holder(self) -> Gateway | None:
        """Return the gateway whose kernel has the virtual IP; None unless there is exactly one."""
        with self._lock:
            holders = [each for each in self.lab.gateways if each not in self.off and _has_virtual_ip(each)]
            if len(holders) != 1:
                return None
            if holders[0] is not self._holder:
                self._holder = holders[0]
                self.moves.append(time.monotonic())
            return self._holder

    @property
    def active(self) -> Gateway:
        """The gateway that has the virtual IP, or had it last."""
        return self.find_holder() or self._holder

    def read_status(self) -> set[str]:
        """Return the keys of both gateways' alarms, and whether one is not ready. Empty means green."""
        warnings = set()
        for gateway in self.lab.gateways:
            try:
                status = gateway.call("status")
            except ClusterError:
                warnings.add(NO_ANSWER)
                continue
            warnings |= {alarm["key"] for alarm in status["alarms"]}
            if not status["readiness"]["ready"]:
                warnings.add(NOT_READY)
        return warnings

    def power_off(self, gateway: Gateway) -> float:
        """Cut a gateway's power, and return the time after which its acknowledgements reached nobody."""
        if gateway is self.active:
            died_at = self.writers.sell_in_the_last_moment(gateway)
            self.moves.append(died_at)
        else:
            died_at = time.monotonic()
        self.off.add(gateway)
        self.lab.faults.power_off(gateway)
        return died_at

    def shut_down(self, gateway: Gateway) -> None:
        """Switch a gateway off as an operator does."""
        gateway.signal_agent(signal.SIGTERM)
        gateway.postgres_in_place().stop()
        self.off.add(gateway)
        self.lab.faults.power_off(gateway)

    def boot(self, gateway: Gateway) -> None:
        """Give a gateway its power back, without starting a program."""
        self.lab.faults.power_on(gateway, start=False)

    def start_programs(self) -> None:
        """Start the programs of the gateways that have booted."""
        for gateway in list(self.off):
            gateway.start()
            self.off.discard(gateway)

    def discard_quarantine(self) -> None:
        """Do what an operator does with the writes that a failover interrupted."""
        for gateway in self.lab.gateways:
            with contextlib.suppress(ClusterError):
                if ids := [row["id"] for row in gateway.call("quarantine")["rows"]]:
                    gateway.call("discard", ids=ids)


@contextlib.contextmanager
def open_hotel(wan: Wan, install: Install | None = None) -> Iterator[Hotel]:
    """Give a formed pair, which may not be green yet.

    :raises LabError: it cannot be made.
    """
    with contextlib.ExitStack() as stack:
        lab = Lab(sync="switch", backup="switch", app="firmware:create_app", lans=2, wan=True, own_wan=wan == "own")
        stack.enter_context(lab)
        if install:
            install(lab)
        for gateway in lab.gateways:
            _equip(gateway)
        lab.start()
        form(lab, "--lease-s", str(LEASE_S), heartbeat_ms=HEARTBEAT_MS, ipv6=False)
        routes = [] if lab.own_wan else [{"destination": "0.0.0.0/0", "via": lab.wan_router}]
        change_settings(lab.a, networks=[{"address": f"{ROOM.router}/16", "port": ROOM.port}], routes=routes)
        hotel = Hotel(lab, stack)
        for _ in range(_FIRST_PAGES):
            hotel.writers.upload(lab.a, "pages")
        yield hotel


def mount_state_disk(gateway: Gateway) -> None:
    """Mount the disk of a gateway's state directory, as Debian mounts its root."""
    run(["mount", "-o", "loop,errors=remount-ro", str(gateway.directory / "disk"), str(gateway.state)])


def _equip(gateway: Gateway) -> None:
    # Each program has its own mount namespace. It sees later mounts only below a shared mount.
    run(["mount", "--bind", "--make-shared", str(gateway.directory), str(gateway.directory)])
    _make_state_disk(gateway)
    shutil.copy(firmware.__file__, gateway.directory)
    gateway.declare_files(portal=["*.tmp"])
    for folder in ("uploads", "pages"):
        path = portal_of(gateway) / folder
        path.mkdir()
        os.chown(path, WEB_UID, GROUP)
        path.chmod(0o2775)
    gateway.install_postgres()
    gateway.environment["HSMX_CLUSTER_DATABASE_URL"] = gateway.environment["SQLALCHEMY_DATABASE_URI"]
    gateway.postgres_in_place().start()
    with connect(gateway, "hsmx") as connection:
        connection.execute(TABLES)


def _make_state_disk(gateway: Gateway) -> None:
    run(["mkfs.ext4", "-q", "-m", "0", "-d", str(gateway.state), str(gateway.directory / "disk"), _STATE_DISK])
    mount_state_disk(gateway)
    os.chown(gateway.state, AGENT_UID, GROUP)
    gateway.state.chmod(0o750)


def _has_virtual_ip(gateway: Gateway) -> bool:
    with gateway.namespace.entered():
        routes = Path("/proc/thread-self/net/fib_trie").read_text()
    return re.search(rf"-- {re.escape(Lab.virtual_ip)}\n\s+/32 host LOCAL", routes) is not None
