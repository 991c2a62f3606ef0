"""One place with its machines: who stands there, which cables join them, and the way to the package registries.

Everything is in network namespaces of the site's own. The bridge `lan` has an address: whoever speaks from there is a
guest, whose router is the virtual IP. The provider's router on the bridge `wan` knows no way to the guests, so only NAT
gets them an answer.
"""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from pyroute2 import IPRoute

from sample_app.lab.namespace import Namespace

CACHE = Path(os.environ.get("HSMX_MACHINES_CACHE", "/var/cache/hsmx-cluster-machines"))
REPOSITORY = Path(__file__).resolve().parents[2]
PORTS = {"eth0": "lan", "eth1": "sync", "eth2": "backup", "eth3": "wan"}
#: Where a site has two machines, these cables are direct: one end loses its carrier when the other has no power.
DIRECT = ("sync", "backup")
LAN = "10.0.0."
GUEST = LAN + "254"
VIRTUAL_IP = LAN + "100"
PROVIDER = "203.0.113.1"
PROXY = f"http://{GUEST}:3128"


class Site:
    def __init__(self, name: str) -> None:
        if not re.fullmatch("[a-z0-9]{1,20}", name):
            raise ValueError(f"A site is named by small letters and digits, not {name!r}.")
        self.name = name
        self.namespace = f"machines-{name}"
        self._provider = f"{self.namespace}-provider"
        self.directory = CACHE / "sites" / name
        self.proxy_pid = self.directory / "proxy.pid"
        self._proxy: subprocess.Popen[bytes] | None = None

    def open(self) -> None:
        """The bridges, and the way to the registries. Does nothing where they are."""
        self.directory.mkdir(parents=True, exist_ok=True)
        if not Path("/run/netns", self.namespace).exists():
            ip("netns", "add", self.namespace)
            ip("-n", self.namespace, "link", "set", "lo", "up")
            for bridge in PORTS.values():
                kind = ["type", "bridge", "forward_delay", "0", "mcast_snooping", "0"]
                ip("-n", self.namespace, "link", "add", bridge, *kind)
                ip("-n", self.namespace, "link", "set", bridge, "up")
            ip("-n", self.namespace, "address", "add", GUEST + "/24", "dev", "lan")
            ip("-n", self.namespace, "route", "add", PROVIDER, "via", VIRTUAL_IP)
            self._connect_provider()
        if not self._proxy_runs():
            with open(self.directory / "proxy.log", "ab") as log:
                program = [sys.executable, "-m", "tests.machines.proxy"]
                command = [*program, self.namespace, GUEST, "3128", str(CACHE / "deb")]
                self._proxy = subprocess.Popen(command, cwd=REPOSITORY, stdout=log, stderr=log, start_new_session=True)
            self.proxy_pid.write_text(str(self._proxy.pid))

    def _connect_provider(self) -> None:
        ip("netns", "add", self._provider)
        ip(
            "-n",
            self.namespace,
            "link",
            "add",
            "provider",
            "type",
            "veth",
            "peer",
            "name",
            "wan",
            "netns",
            self._provider,
        )
        ip("-n", self.namespace, "link", "set", "provider", "master", "wan", "up")
        ip("-n", self._provider, "address", "add", PROVIDER + "/29", "dev", "wan")
        ip("-n", self._provider, "link", "set", "wan", "up")

    def _proxy_runs(self) -> bool:
        try:
            return b"tests.machines.proxy" in Path("/proc", self.proxy_pid.read_text(), "cmdline").read_bytes()
        except OSError:
            return False

    def close(self) -> None:
        if self._proxy_runs():
            os.kill(int(self.proxy_pid.read_text()), 15)
        if self._proxy is not None:
            self._proxy.wait()
        for namespace in (self.namespace, self._provider):
            subprocess.run(["ip", "netns", "delete", namespace], capture_output=True)

    def plug(self, machine: str) -> None:
        """Give a machine that boots its ports: new ones, as after any power-on."""
        namespace = f"{self.namespace}-{machine}"
        subprocess.run(["ip", "netns", "delete", namespace], capture_output=True)
        for bridge in PORTS.values():  # the other ends go with the namespace, but not at once
            subprocess.run(["ip", "-n", self.namespace, "link", "delete", f"{bridge}-{machine}"], capture_output=True)
        ip("netns", "add", namespace)
        for number, (port, bridge) in enumerate(PORTS.items()):
            socket = f"{bridge}-{machine}"
            mac = f"02:48:53:4d:{ord(machine):02x}:{number:02x}"
            peer = ["type", "veth", "peer", "name", port, "address", mac, "netns", namespace]
            ip("-n", self.namespace, "link", "add", socket, *peer)
            state = "down" if self._unplugged(machine, bridge).exists() else "up"
            ip("-n", self.namespace, "link", "set", socket, "master", bridge, state)
        for bridge, other in self._far_ends(machine):
            if not self._unplugged(other, bridge).exists():  # the port is missing while that machine boots too
                up = ["ip", "-n", self.namespace, "link", "set", f"{bridge}-{other}", "up"]
                subprocess.run(up, capture_output=True)

    def cut_off(self, machine: str, halt: Callable[[], object], *, switched: bool = False) -> None:
        """Halt a machine and take its ports down right after that. Its kernel is this one, and would go on answering.

        :param switched: all cables lead to switches, so that the other machine keeps its carriers.
        """
        ends = [(bridge, machine) for bridge in PORTS.values() if bridge not in DIRECT]
        ends += [] if switched else self._far_ends(machine)
        ends += [(bridge, machine) for bridge in DIRECT]
        with Namespace(self.namespace).entered(), IPRoute() as netlink:
            ports = [index for bridge, owner in ends for index in netlink.link_lookup(ifname=f"{bridge}-{owner}")]
            halt()
            for index in ports:
                netlink.link("set", index=index, state="down")

    def _far_ends(self, machine: str) -> list[tuple[str, str]]:
        """The bridge and the other machine of each direct cable."""
        others = [directory.name for directory in self.directory.glob("?") if directory.name != machine]
        return [(bridge, others[0]) for bridge in DIRECT] if len(others) == 1 else []

    def cable(self, machine: str, bridge: str, *, plugged: bool) -> None:
        """Pull or plug a cable: the machine's port loses its carrier or has it again. A boot changes nothing of it."""
        unplugged = self._unplugged(machine, bridge)
        if plugged:
            unplugged.unlink(missing_ok=True)
        else:
            unplugged.touch()
        ip("-n", self.namespace, "link", "set", f"{bridge}-{machine}", "up" if plugged else "down")

    def _unplugged(self, machine: str, bridge: str) -> Path:
        return self.directory / machine / f"unplugged-{bridge}"


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)
