"""Builds and forms a pair after a layout, and switches its gateways off and on."""

import contextlib
import json
import os
import shutil
import signal
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg

from flask_hsmx_cluster.core.settings.notify import Target
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.concentrator import Concentrator, pppd_on_this_kernel
from sample_app.lab.internet import Internet
from sample_app.lab.privileges import AGENT_UID, GROUP, POSTGRES_UID, WEB_UID
from sample_app.machines import Machines
from tests.bench import former
from tests.etcd import LabArbiter
from tests.lab.provider import Provider

from . import clocks, firmware, servers
from .disks import Disk
from .layouts import GUESTS, ROOMS, SECOND_PROVIDER, Layout

#: Who is told of alarms and failovers: the client, which does not listen.
MONITOR = Target("noc", "syslog", "udp://10.0.0.50:514")
#: An address outside at which nobody answers.
DEAD_HOST = "198.51.100.99"
_SERVICES = [{"name": "DHCP", "run": ["/bin/sleep", "infinity"]}]
_PORTAL_CHECK = {"kind": "portal", "port": "lan0", "ask": "/welcome", "runs_on": "both"}
_PPPOE = {"name": "fibre", "port": "wan0", "user": "hotel", "password": "secret", "default_route": True}
_UPLOAD_LIMIT = """ip link add ifb0 up type ifb; tc qdisc add dev ifb0 root tbf rate 100mbit burst 64k latency 50ms
for port in lan0 lan1; do
    tc qdisc add dev $port ingress
    tc filter add dev $port parent ffff: protocol ip u32 match u32 0 0 action mirred egress redirect dev ifb0
done"""


class Hotel:
    """A formed pair; made by :func:`open_hotel`."""

    def __init__(self, layout: Layout, lab: Lab, stack: contextlib.ExitStack) -> None:
        self.layout = layout
        self.lab = lab
        #: The gateways that have no power or stand still. Nobody sees what their kernels hold.
        self.dark: set[Gateway] = set()
        self.arbiter: LabArbiter | None = None
        self._stack = stack
        self._machines: Machines | None = None
        self._disks: dict[Gateway, list[Disk]] = {}

    def build(self, monitor: Target = MONITOR) -> None:
        self.install()
        lab = self.lab
        form(lab, ipv6=self.layout.has("ipv6"), uplink=self.layout.has("shared"))
        rooms = [{"address": f"{router}/16", "port": port} for port, router in self.layout.routers.items()][1:]
        dialled = [_PPPOE] if self.layout.has("pppoe") else []
        change_settings(lab.a, networks=rooms, notify=[monitor.as_dict()], pppoe=dialled)
        wait_for_roles(lab)

    def install(self) -> None:
        """Set up and start both gateways, in no cluster."""
        lab = self.lab
        if former.COMMIT:
            former.install(lab)
        self._connect_outside()
        with ThreadPoolExecutor() as both:
            list(both.map(self._equip, lab.gateways))
        if self.layout.has("sample"):
            self._machines = self._stack.enter_context(contextlib.closing(Machines(lab, portal=True)))
        else:
            self._stack.enter_context(contextlib.closing(Internet(lab)))
        if self.layout.has("arbiter"):
            self._start_arbiter()
        for gateway in lab.gateways:
            self._share_files(gateway)
            self._configure_network(gateway)
        self.flush_disks()  # the lab itself does not flush
        (self._machines or lab).start()

    def flush_disks(self) -> None:
        for disks in self._disks.values():
            for disk in disks:
                disk.flush()

    def power_off(self, gateway: Gateway) -> None:
        """End a gateway at once. What it has written reaches its disks."""
        self.dark.add(gateway)
        self.lab.faults.power_off(gateway)

    def cut_power(self, *gateways: Gateway) -> None:
        """End gateways at the same moment. Only what they have flushed reaches their disks."""
        self.dark.update(gateways)
        send_signal([pid for gateway in gateways for pid in gateway.namespace.pids()], signal.SIGSTOP)
        disks = [disk for gateway in gateways for disk in self._disks[gateway]]
        for disk in disks:
            disk.cut()
        for gateway in gateways:
            self.lab.faults.cut_power(gateway)
        for gateway in gateways:
            gateway.namespace.kill_all()
        for disk in reversed(disks):
            disk.unmount()
        for disk in disks:
            disk.recover()
        for gateway in gateways:
            self.power_off(gateway)

    def power_on(self, gateway: Gateway) -> None:
        """Boot a gateway. As under systemd, the agent does not wait for PostgreSQL."""
        self.lab.faults.power_on(gateway, start=False)
        self.dark.discard(gateway)
        self._configure_network(gateway)
        self.start_programs(gateway)
        if self._machines:
            self._machines.start_daemon(gateway)
        gateway.wait_until_ready()

    def start_programs(self, gateway: Gateway) -> None:
        """Start those that have ended, as a service manager does."""
        assert gateway.sshd is not None
        programs = [(gateway.agent, gateway.start_agent), (gateway.web, gateway.start_web)]
        programs.append((gateway.sshd.process, gateway.sshd.start))
        if self._machines:
            programs.append((gateway.https, gateway.start_https))
        for process, start in programs:
            if process is None or process.poll() is not None:
                start()
        server = gateway.postgres_in_place()
        if not server.running():
            server.reap()
            server.start()

    def _connect_outside(self) -> None:
        lab = self.lab
        # The outside answers only what a gateway has translated.
        lab.router.ip(f"rule add from {lab.outside} to {GUESTS} blackhole", f"route add blackhole {DEAD_HOST}")
        lab.wan = self.layout.has("static")  # else the settings get no WAN address
        if self.layout.has("crowd"):
            self._stack.enter_context(servers.run_echo(lab))
        if self.layout.has("season"):
            servers.add_addresses(lab)
        if self.layout.has("dhcp"):
            self._stack.enter_context(contextlib.closing(Provider(lab))).start()
        if self.layout.has("pppoe"):
            concentrator = Concentrator(lab, {"hotel": "secret"}, "wan")
            provider = self._stack.enter_context(concentrator.running()).namespace
            provider.ip("addr add 203.0.113.3/24 dev wan0", f"route add default via {lab.wan_router}")
            lab.router.ip("route add 10.60.0.0/24 via 203.0.113.3")
        if self.layout.has("two_providers"):
            cable = self.layout.second_uplink
            lab.switch.ip(f"link add second up master br-{cable} type veth peer name wan1 netns {lab.router.name}")
            lab.router.ip("link set wan1 up", f"addr add {SECOND_PROVIDER}/24 dev wan1")

    def _equip(self, gateway: Gateway) -> None:
        images = self.lab.directory
        self._disks[gateway] = [
            Disk(gateway.directory, images / f"{gateway.name}.disk", "1G"),
            Disk(gateway.state, images / f"{gateway.name}-state.disk", "128M"),
        ]
        shutil.copy(firmware.__file__, gateway.directory)
        environment = gateway.environment
        environment["FIRMWARE_SECRET_KEY"] = "the same on both gateways"
        if self.layout.has("dhcp"):
            environment["HSMX_CLUSTER_DHCP_UPLINK"] = "wan0"
        if self.layout.has("pppoe"):
            environment["HSMX_CLUSTER_PPPD"] = pppd_on_this_kernel()
        if self.layout.has("table"):
            environment["HSMX_CLUSTER_GUEST_CHECKS"] = json.dumps([_PORTAL_CHECK])
        if self.layout.has("shaping"):
            gateway.namespace.run("sh", "-ec", _UPLOAD_LIMIT)
        if self.layout.has("two_providers"):
            gateway.namespace.ip(f"rule add from {ROOMS} to {self.lab.outside}/24 lookup 200")
        gateway.install_postgres()
        if not self.layout.has("sample"):
            gateway.declare_files(portal=["*.bak"])
            environment["HSMX_CLUSTER_SERVICES"] = json.dumps(_SERVICES)
            environment["HSMX_CLUSTER_DATABASE_URL"] = environment["SQLALCHEMY_DATABASE_URI"]
        if self.layout.has("clocks"):
            self._stack.callback(clocks.forget)
            for uid in (AGENT_UID, POSTGRES_UID):
                clocks.start_with_a_clock_of_its_own(gateway, uid)
        gateway.postgres_in_place().start()
        with connect(gateway, "hsmx") as connection:
            connection.execute(firmware.TABLES)
            if self.layout.has("table"):
                connection.execute(firmware.FIRST_REVISION)

    def _share_files(self, gateway: Gateway) -> None:
        for folder in ("uploads", "pages"):
            path = portal_of(gateway) / folder
            path.mkdir()
            os.chown(path, WEB_UID, GROUP)
            path.chmod(0o2775)

    def _configure_network(self, gateway: Gateway) -> None:
        """Do what the firmware does at each boot."""
        gateway.namespace.run("nft", "-f", "-", stdin=self.layout.firewall)
        if self.layout.has("crowd"):
            self._stack.enter_context(servers.run_resolver(gateway))
        if self.layout.has("two_providers"):
            gateway.namespace.ip(f"route replace default via {SECOND_PROVIDER} table 200")

    def _start_arbiter(self) -> None:
        directory = self.lab.directory / "arbiter"
        directory.mkdir(mode=0o755)
        self.arbiter = LabArbiter(self.lab, directory)
        self.arbiter.start()
        self._stack.callback(self.arbiter.kill)
        for gateway in self.lab.gateways:
            self.arbiter.state_at(gateway, required=True)


@contextlib.contextmanager
def open_hotel(layout: Layout) -> Iterator[Hotel]:
    """Give a hotel that is still to be built, and remove it afterwards."""
    two = layout.has("two_providers")
    lab = Lab(
        sync="direct" if layout.has("direct") else "switch",
        backup=None if layout.has("table") else "switch",
        app="firmware:create_sample_app" if layout.has("sample") else "firmware:create_app",
        lans=layout.ports + two,
        wan=True,
        own_wan=layout.has("own"),
        more={layout.second_uplink: ["192.0.2.1{}/24"]} if two else None,
    )
    with lab, contextlib.ExitStack() as stack:
        yield Hotel(layout, lab, stack)


def change_settings(gateway: Gateway, **fields: Any) -> None:
    """Save other settings on a gateway, as an operator does."""
    current = gateway.call("settings")
    gateway.call("propose", settings={**current["settings"], **fields}, base_revision=current["revision"])


def connect(gateway: Gateway, user: str = "postgres") -> psycopg.Connection[Any]:
    """Open a session. The superuser's overrides changed defaults, and never waits for long or for the other gateway."""
    options = "-c default_transaction_read_only=off -c synchronous_commit=local -c statement_timeout=30s"
    return gateway.postgres_in_place().connect(user=user, options=options if user == "postgres" else "")


def portal_of(gateway: Gateway) -> Path:
    """Return a gateway's shared directory."""
    return gateway.files / "portal"


def save_file(path: Path, content: bytes, renamed: bool = False) -> None:
    """Save a file as most apps do, without a flush: in place, or under a name that is never copied and then renamed."""
    draft = path.with_name(f"{path.name}.bak") if renamed else path
    with draft.open("wb") as file:
        os.fchown(file.fileno(), WEB_UID, GROUP)
        os.fchmod(file.fileno(), 0o664)
        file.write(content)
    if renamed:
        draft.replace(path)


def is_synchronised(gateway: Gateway) -> bool:
    """Return whether a gateway's page shows the shared directory as synchronised."""
    return bool(gateway.call("status")["files"]["trees"][0]["state"] == "synchronised")


def send_signal(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
