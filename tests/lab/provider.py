"""A pair behind a provider that grants one DHCP lease, for the lab test and the benchmark."""

import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple

from sample_app.lab import Gateway, Lab, form, wait_for_roles
from tests.support.waiting import wait_until

#: With a virtual MAC, guests' packets leave through its device.
_TRANSLATION = 'add rule ip firmware postrouting oifname "vm-wan0" masquerade'


class Client(NamedTuple):
    """A row of the provider's lease file."""

    mac: str
    address: str
    client_id: str


class Provider:
    """dnsmasq on the lab's router. It has many addresses, but grants only one lease."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._leases = lab.directory / "provider.leases"
        self._log = lab.directory / "provider.log"
        self._server: subprocess.Popen[bytes] | None = None
        #: The source of each frame that has reached the router's WAN port.
        self.macs: set[str] = set()
        self._wire = lab.router.socket(socket.AF_PACKET, socket.SOCK_RAW)
        self._wire.bind(("wan0", socket.ETH_P_ALL))
        self._wire.settimeout(0.2)
        self._closing = threading.Event()
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()

    def start(self, first: str = "203.0.113.20", last: str = "203.0.113.99", duration: str = "2m") -> None:
        """Start without leases, and offer this range."""
        self._leases.unlink(missing_ok=True)
        with self._log.open("ab") as log:
            self._server = self._lab.router.popen(
                *("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--interface=wan0", "--no-ping"),
                *("--dhcp-authoritative", "--dhcp-lease-max=1", f"--dhcp-range={first},{last},{duration}"),
                *(f"--dhcp-leasefile={self._leases}", f"--dhcp-option=option:dns-server,{self._lab.outside}"),
                output=log,
            )
        wait_until(lambda: bool(self._lab.router.run("ss", "-Hlun", "sport = :67")), self._log.read_text)

    def stop(self) -> None:
        if self._server is not None:
            self._server.kill()
            self._server.wait()
            self._server = None

    def close(self) -> None:
        self.stop()
        self._closing.set()
        self._listener.join()
        self._wire.close()

    def count(self, message: str) -> int:
        """Return how many messages of a kind, such as ``DHCPACK``, the server has logged."""
        return self._log.read_text().count(f"{message}(")

    def get_client(self) -> Client:
        """Return who has the lease."""
        rows: list[str] = []

        def read() -> bool:  # dnsmasq empties the file before it writes it
            rows[:] = self._leases.read_text().splitlines()
            return bool(rows)

        wait_until(read, self._log.read_text)
        ((_expiry, mac, address, _name, client_id),) = map(str.split, rows)
        return Client(mac, address, client_id)

    def _listen(self) -> None:
        while not self._closing.is_set():
            with suppress(TimeoutError):
                frame, (_port, _protocol, direction, *_) = self._wire.recvfrom(14)
                if direction != socket.PACKET_OUTGOING:
                    self.macs.add(frame[6:12].hex(":"))


@contextmanager
def pair_with_provider(heartbeat_ms: int, **environment: str) -> Iterator[tuple[Lab, Provider]]:
    """Form a pair with a DHCP uplink, and wait until both gateways know the lease."""
    with Lab(sync="switch", backup="switch", wan=True) as lab:
        lab.router.ip(f"rule add from {lab.outside} to 10.0.0.0/8 blackhole")
        lab.wan = False  # the settings get no WAN address
        for gateway in lab.gateways:
            gateway.environment |= {"HSMX_CLUSTER_DHCP_UPLINK": "wan0", **environment}
            gateway.namespace.sysctl({"net/ipv6/conf/wan0/disable_ipv6": 1})
            gateway.namespace.run("nft", _TRANSLATION)
        lab.start()
        with closing(Provider(lab)) as provider:
            provider.start()
            form(lab, ipv6=False, heartbeat_ms=heartbeat_ms)
            wait_for_lease(lab, provider.get_client().address)
            yield lab, provider


def power_on(lab: Lab, gateway: Gateway) -> None:
    lab.faults.power_on(gateway, start=False)
    gateway.namespace.run("nft", _TRANSLATION)
    gateway.start()


def get_lease(gateway: Gateway) -> dict[str, Any]:
    return dict(gateway.call("status")["dhcp_uplink"])


def wait_for_lease(lab: Lab, address: str) -> Gateway:
    """Wait until the active gateway holds an address and the passive gateway is ready with it. Return the active."""

    def list_states() -> list[tuple[str, str]]:
        return sorted((lease["state"], lease["address"]) for lease in map(get_lease, lab.gateways))

    wait_for_roles(lab)
    wanted = [("held", f"{address}/24"), ("known", f"{address}/24")]
    wait_until(lambda: list_states() == wanted, lambda: f"{list_states()}")
    return wait_for_roles(lab)
