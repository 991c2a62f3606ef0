"""One machine: its power, its disk, its network stack and its processes."""

import errno
import os
import shutil
import uuid
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from pathlib import Path

from .network import NetworkStack
from .process import Process
from .scheduler import Scheduler
from .sockets import Stream, UdpSocket, build_error, pack_address

#: The sysctls of a new interface.
_SYSCTLS = {
    "ipv4": {"forwarding": 1, "arp_ignore": 0, "arp_announce": 0, "arp_filter": 0, "promote_secondaries": 0},
    "ipv6": {"forwarding": 1, "accept_ra": 0, "disable_ipv6": 0},
}
_PACKAGE = str(Path(__file__).parents[2])


class Machine:
    """A gateway's hardware and kernel.

    :param root: the real directory that holds all of its files.
    :ivar programs: the main functions of the modules that ``python -m`` can start. They get the inherited sockets.
    :ivar listener: the agent's control socket.
    """

    def __init__(self, name: str, root: Path, scheduler: Scheduler, neighbours: Sequence[Machine]) -> None:
        self.name = name
        self.root = root
        self.scheduler = scheduler
        self.stack = NetworkStack(scheduler)
        self.processes: list[Process] = []
        self.programs: dict[str, Callable[..., object]] = {}
        self.udp_sockets: list[UdpSocket] = []
        self.listener: Stream | None = None
        self._neighbours = neighbours

    @property
    def is_listening(self) -> bool:
        return self.listener is not None and not self.listener.is_closed

    @property
    def is_agent_frozen(self) -> bool:
        return self.listener is not None and any(map(self.scheduler.is_frozen, self.listener.owners))

    def resolve(self, path: str) -> Path:
        return Path(self.resolve_name(path))

    def resolve_name(self, path: str) -> str:
        """Return where a file of this machine really is."""
        root = str(self.root)
        return path if path.startswith((root, _PACKAGE)) else root + os.path.normpath(f"/{path.lstrip('/')}")

    def write(self, path: str, text: str) -> None:
        file = self.resolve(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def create_sysctls(self, interface: str) -> None:
        for family, sysctls in _SYSCTLS.items():
            for name, value in sysctls.items():
                self.write(f"/proc/sys/net/{family}/conf/{interface}/{name}", str(value))

    def power_on(self) -> None:
        self.write("/proc/sys/kernel/random/boot_id", str(uuid.uuid4()))
        self.resolve("/dev/shm").mkdir(parents=True)
        self.stack.is_on = True
        self.report_carriers()

    def power_off(self) -> None:
        for process in list(self.processes):
            process.kill()
        stack = self.stack
        stack.is_on = False
        stack.routes = [route for route in stack.routes if not route.metric]
        for interface in list(stack.interfaces.values()):
            interface.addresses = {own: lease for own, lease in interface.addresses.items() if lease.is_permanent}
            if interface.parent:
                stack.remove_interface(interface)
        self.scheduler.sleep(0.001)  # the threads unwind
        shutil.rmtree(self.resolve("/dev/shm"))
        self.report_carriers()

    def report_carriers(self) -> None:
        """Tell both kernels that a cable or the power has changed."""
        for machine in self._neighbours:
            for interface in machine.stack.interfaces.values():
                machine.stack.report(interface)

    def find_host(self, address: str) -> Machine | None:
        """Return the gateway that a packet to an address reaches."""
        stack = self.stack.find_host(pack_address(address))
        return next((machine for machine in self._neighbours if machine.stack is stack), None)

    def find_source(self, address: str) -> str:
        """Return the own address from which a packet to an address leaves."""
        return str(ip_address(self.stack.find_source(pack_address(address))))

    def ask_agent(self, request: bytes, timeout_s: float) -> bytes:
        """Send a line to the control socket, and return the answer.

        :raises OSError: no agent listens, or it does not answer in time.
        """
        if self.listener is None or not self.is_listening:
            raise build_error(errno.ECONNREFUSED)
        near, far = Stream.create_pair(self)
        self.listener.backlog.append(far)
        with near:
            near.settimeout(timeout_s)
            near.sendall(request)
            return near.readline()
