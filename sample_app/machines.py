"""The sample firmware on the lab's gateways: its environment, and its network daemon beside the lab's processes."""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

from .lab import Gateway, Lab, wait_for_roles
from .lab.forming import connect_uplink
from .lab.guest import Guest, sell_voucher
from .lab.internet import SITE, Internet
from .lab.privileges import GROUP, REPOSITORY, command
from .lab.sshd import PROGRAM as SSHD
from .portal.site import Site

APP = "sample_app.firmware:create_app"

#: The network daemon's user id. Like those of the agent and the web app, it is unused on Debian.
NETWORK_UID = 61003
#: The seconds between two accounting reports. A hotel has minutes.
INTERIM_S = 1
#: The network of the gateways' own WAN addresses. With one of its own, NAT goes on using the shared address.
OWN_UPLINKS = "192.0.2"

_FIRST_REQUEST = "import urllib.request; urllib.request.urlopen('http://127.0.0.1/login').read()"


def _list_link_addresses(gateway: Gateway) -> str:
    """Return a gateway's addresses on the links, for the other one's firewall."""
    kinds = {"sync0": "sync", "backup0": "backup", "lan0": "service"}
    return ",".join(
        f"{kinds[port]}={address.partition('/')[0]}"
        for port, addresses in gateway.addresses.items()
        if port in kinds
        for address in addresses
    )


class Machines:
    """Starts the lab's gateways with the whole firmware on them.

    :param lab: an entered lab that was made with ``app=APP``, with or without PostgreSQL.
    :param portal: with the captive portal, and an internet behind it. The lab needs PostgreSQL and a WAN for it.
    """

    def __init__(self, lab: Lab, portal: bool = False) -> None:
        self.lab = lab
        self.internet = Internet(lab) if portal else None
        #: The simulated hotel guest, after :meth:`check_in`.
        self.guest: Guest | None = None
        self._is_connected = False
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        for gateway in lab.gateways:
            gateway.environment |= {
                "HSMX_CLUSTER_NODE_NAME": f"Gateway {gateway.name.upper()}",
                "FIRMWARE_SERVICES": "yes",
                "FIRMWARE_OTHER_GATEWAY": _list_link_addresses(lab.other(gateway)),
                "FIRMWARE_STATE_DIR": str(gateway.directory / "home" / "firmware"),
                "FIRMWARE_NETWORK_RESULT": str(self._report(gateway)),
                "HSMX_CLUSTER_STATE_DIR": str(gateway.state),
            }
            gateway.serve_https()
            if SSHD.exists():  # files are pulled over ssh
                gateway.declare_files(portal=[], **({"leases": []} if portal else {}))
                gateway.environment["FIRMWARE_PORTAL_DIR"] = str(gateway.files / "portal")
            if self.internet:
                gateway.environment["FIRMWARE_PORTAL"] = json.dumps(asdict(self._site(gateway, self.internet)))
            folder = self._report(gateway).parent
            folder.mkdir(mode=0o750)
            os.chown(folder, NETWORK_UID, GROUP)

    def start(self) -> None:
        """Start everything on both gateways, and wait until they answer."""
        for gateway in self.lab.gateways:
            self.start_daemon(gateway)
        self.lab.start()
        for gateway in self.lab.gateways:  # The firmware makes its tables when it is first asked for a page.
            gateway.namespace.run(sys.executable, "-c", _FIRST_REQUEST)

    def connect_each_gateway(self) -> None:
        """Give each gateway an uplink of its own, as standalone gateways have. A cluster then needs no shared one."""
        self.lab.router.ip(f"addr add {OWN_UPLINKS}.1/24 dev wan0")
        for number, gateway in enumerate(self.lab.gateways, 11):
            gateway.add_fallback_uplink(f"{OWN_UPLINKS}.{number}/24", f"{OWN_UPLINKS}.1")
        self._is_connected = True

    def check_in(self) -> Guest:
        """Connect the formed pair to the internet if it has no way there, and let a guest log in and surf."""
        assert self.internet is not None, "there is no portal"
        if not self._is_connected:
            connect_uplink(self.lab)
        guest = Guest(self.lab, self.internet)
        guest.log_in(sell_voucher(wait_for_roles(self.lab), "The lab's guest"))
        guest.surf()
        self.guest = guest
        return guest

    def power_on(self, gateway: Gateway) -> float:
        """Boot a gateway that was off, and return the monotonic time at which its links came up."""
        at = self.lab.faults.power_on(gateway)
        self.start_daemon(gateway)
        return at

    def reboot(self, gateway: Gateway) -> None:
        """Restart a gateway's machine: all its processes end and start again."""
        self.lab.faults.reboot(gateway)
        self.start_daemon(gateway)

    def close(self) -> None:
        """End the guest, the internet and the network daemons."""
        for namespace in (self.guest, self.internet):
            if namespace is not None:
                namespace.close()
        for daemon in self._daemons.values():
            daemon.kill()
            daemon.wait()
        self._daemons.clear()

    def _site(self, gateway: Gateway, internet: Internet) -> Site:
        outside = self.lab.outside
        leases = gateway.files / "leases" if gateway.sshd else gateway.state
        return Site(
            port="lan0",
            address=self.lab.virtual_ip,
            pool="10.0.0.200,10.0.0.250",
            leases=str(leases / "dhcp.leases"),
            resolver=outside,
            probe_name=SITE,
            probe_host=f"{outside}:80",
            radius=outside,
            secret=internet.secret,
            interim_s=INTERIM_S,
            socket=str(gateway.state / "gate.sock"),
        )

    def start_daemon(self, gateway: Gateway) -> None:
        """Start a gateway's network daemon, in place of its former one."""
        if before := self._daemons.pop(gateway.name, None):
            before.kill()
            before.wait()
        environment = [f"{key}={value}" for key, value in gateway.environment.items()]
        program = [
            "env",
            f"PYTHONPATH={REPOSITORY}",
            *environment,
            sys.executable,
            "-m",
            "sample_app.firmware.network_daemon",
        ]
        with (gateway.directory / "network.log").open("ab") as log:
            self._daemons[gateway.name] = gateway.namespace.popen(
                *command(NETWORK_UID, "-all,+net_admin", gateway.directory, program), output=log
            )

    @staticmethod
    def _report(gateway: Gateway) -> Path:
        return gateway.directory / "network" / "result.json"
