"""The contenders, each as a pair of gateways with a crowd behind it."""

import contextlib
import dataclasses
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from sample_app.lab import Gateway, Lab, LabError, form, wait_for_roles
from sample_app.lab.guest import until
from sample_app.lab.internet import Internet
from sample_app.machines import APP, Machines
from sample_app.portal.site import Site

from .. import former
from ..pairs import Keepalived
from ..phases import Phases
from . import logins
from .cases import GUEST_NETWORK_CASES
from .commits import record_commit_times
from .crowd import Crowd
from .steps import record_steps

THIS_TREE = "this"
KEEPALIVED = "keepalived"
DEFAULT_HEARTBEAT_MS = 100
#: A former release needs minutes for its first boot with 20,000 guests.
_LOADING_TIMEOUT_S = 600
#: Several hotels may recover at once.
_READY_TIMEOUT_S = 120


def split_contender(contender: str) -> tuple[str, int]:
    """Return the software and the heartbeat interval, ms, of a contender such as ``this`` or ``keepalived@10``.

    :raises ValueError: the interval is no number.
    """
    software, at, heartbeat_ms = contender.partition("@")
    return software, int(heartbeat_ms) if at else DEFAULT_HEARTBEAT_MS


class Hotel(Protocol):
    """What differs between the contenders."""

    lab: Lab
    crowd: Crowd

    def wait_until_ready(self) -> Gateway:
        """Wait until one gateway is active and the other would take over; return the active one."""

    def request(self, active: Gateway) -> None:
        """Hand over, as an operator asks for it."""

    def cut_power(self, active: Gateway) -> float:
        """Cut the power, and return when."""

    def power_on(self, gateway: Gateway) -> None:
        """Boot a gateway that was without power."""


class _Lab(Lab):
    translation = f"snat to {Lab.wan_ip}"  # as the manuals of both contenders have it


class _Machines(Machines):
    def _site(self, gateway: Gateway, internet: Internet) -> Site:
        return dataclasses.replace(super()._site(gateway, internet), interim_s=300)  # as usual for RADIUS


class Firmware:
    """The whole sample firmware. The lab's client and the crowd are logged in."""

    def __init__(self, machines: Machines, guests: int, heartbeat_ms: int, is_this_tree: bool = True) -> None:
        self.is_this_tree = is_this_tree
        self.machines = machines
        self.lab = machines.lab
        self.crowd = Crowd(self.lab, guests)
        #: All devices that are logged in.
        self.devices = [logins.identify(self.lab.client, logins.CLIENT), *self.crowd.list_devices()]
        self._phases = Phases(heartbeat_ms)
        for gateway in self.lab.gateways:
            record_steps(gateway)
            gateway.keeps_queues = True
            record_commit_times(gateway)
        machines.start()
        for gateway in self.lab.gateways:
            with gateway.postgres_in_place().connect(user="hsmx") as connection:
                connection.execute("CREATE INDEX ON voucher (note)")  # the desk looks each sale up
        form(self.lab, heartbeat_ms=heartbeat_ms, ipv6=False, timeout_s=_READY_TIMEOUT_S, uplink=True)
        logins.insert_logins(wait_for_roles(self.lab), self.devices)
        self._booted = set(self.lab.gateways)

    def wait_until_ready(self) -> Gateway:
        while self._booted:
            self._wait_for_logins(self._booted.pop())
        active = self._wait_for_roles(_READY_TIMEOUT_S)
        until(lambda: active.call("status")["data"]["synchronous"], "commits do not wait for the other gateway")
        return active

    def request(self, active: Gateway) -> None:
        active.call("failover")

    def cut_power(self, active: Gateway) -> float:
        return self.lab.faults.cut_power(active, lambda: self._phases.wait(self.lab.other(active)))

    def power_on(self, gateway: Gateway) -> None:
        self.machines.power_on(gateway)
        self._booted.add(gateway)

    def wait_for_rules(self, gateway: Gateway) -> None:
        deadline = time.monotonic() + _LOADING_TIMEOUT_S
        while not logins.has_rules(gateway):
            if time.monotonic() > deadline:
                raise LabError(f"{gateway.node_name} lacks the portal's rules")
            time.sleep(0.25)

    def _wait_for_roles(self, timeout_s: float) -> Gateway:
        """Ask seldom. A status is built at the agent's priority, and slows the recovery down."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            with contextlib.suppress(LabError):
                return wait_for_roles(self.lab, timeout_s=0)
            time.sleep(0.3)
        return wait_for_roles(self.lab, timeout_s=0)

    def _wait_for_logins(self, gateway: Gateway) -> None:
        """Wait until a kernel has all logins. Counting them slows the loading down, so it happens seldom."""
        deadline = time.monotonic() + _LOADING_TIMEOUT_S
        self._wait_for_roles(_LOADING_TIMEOUT_S)
        while any(logins.count_missing(gateway, self.devices)):
            if time.monotonic() > deadline:
                raise LabError(f"{gateway.node_name} lacks logins")
            time.sleep(1 + len(self.devices) / 5000)


#: conntrack-tools' manual demands a stateful rule set.
_STATEFUL_RULES = """
flush ruleset
table ip firewall {{
    chain postrouting {{ type nat hook postrouting priority srcnat; oifname "wan0" {translation}; }}
    chain input {{ type filter hook input priority filter; iifname "wan0" ct state new,invalid drop; }}
    chain forward {{
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        iifname "lan0" tcp flags & (syn | ack) == syn accept
        iifname "lan0" meta l4proto udp accept
        iifname "lan0" icmp type echo-request accept
    }}
}}
"""
_EXAMPLES = Path("/usr/share/doc/conntrackd/examples/sync")


class KeepalivedWithConntrackd(Keepalived):
    """keepalived and conntrackd, with conntrack-tools' own script and FTFW example; no portal, no database."""

    def __init__(self, lab: Lab, guests: int, heartbeat_ms: int) -> None:
        if not (_EXAMPLES / "primary-backup.sh").exists():
            raise LabError(f"{_EXAMPLES} is missing. Install Debian's conntrackd with its documentation.")
        self.crowd = Crowd(lab, guests)
        self._stopped: Gateway | None = None
        self._phases = Phases(heartbeat_ms)
        super().__init__(lab, heartbeat_ms)

    def wait_until_ready(self) -> Gateway:
        if self._stopped:
            self.restart(self._stopped)
            self._stopped = None
        return self.ready()

    def request(self, active: Gateway) -> None:
        assert active.agent is not None
        active.agent.terminate()
        self._stopped = active

    def cut_power(self, active: Gateway) -> float:
        return self.lab.faults.cut_power(active, lambda: self._phases.wait(self.lab.other(active)))

    def _start_companions(self, gateway: Gateway) -> None:
        gateway.namespace.run("nft", "-f", "-", stdin=_STATEFUL_RULES.format(translation=_Lab.translation))
        gateway.namespace.sysctl({"net/netfilter/nf_conntrack_tcp_loose": 0})
        config, lock, control, script = (
            gateway.directory / name for name in ("conntrackd.conf", "lock", "control", "primary-backup.sh")
        )
        own, peer = (each.address("sync0").partition("/")[0] for each in (gateway, self.lab.other(gateway)))
        addresses = (self.lab.virtual_ip, self.lab.wan_ip, own, peer, "127.0.0.1")
        settings = {
            "IPv4_interface": own,
            "Interface": "sync0",
            "HashLimit": max(131072, 2 * self.crowd.connections),
            "LogFile": "off\nSystemd off",
            "LockFile": lock,
            "Path": control,
            "Address Ignore": "{" + "".join(f"\nIPv4_address {address}" for address in addresses),
        }
        text = (_EXAMPLES / "ftfw" / "conntrackd.conf").read_text().replace("# UDP\n", "UDP\n")  # copy calls, too
        for key, value in settings.items():
            text = re.sub(rf"^\s*{key} .*", f"{key} {value}", text, flags=re.MULTILINE)
        config.write_text(text)
        text = (_EXAMPLES / "primary-backup.sh").read_text().replace("logger ", "echo ")
        for key, path in (("CONNTRACKD_LOCK", lock), ("CONNTRACKD_CONFIG", config)):
            text = re.sub(f"^{key}=.*", f"{key}={path}", text, flags=re.MULTILINE)
        script.write_text(text)
        script.chmod(0o755)
        for left_behind in (lock, control):
            left_behind.unlink(missing_ok=True)
        gateway.namespace.popen("conntrackd", "-C", str(config))
        until(control.exists, "conntrackd does not start")

    def _more(self, gateway: Gateway) -> str:
        script = gateway.directory / "primary-backup.sh"
        return f"""
            virtual_ipaddress_excluded {{
                {self.lab.wan_ip}/24 dev wan0
            }}
            virtual_routes {{
                0.0.0.0/0 via {self.lab.wan_router} dev wan0
            }}
            notify_master "{script} primary" root
            notify_backup "{script} backup" root
            notify_fault "{script} fault" root
        """


class KeepalivedOnGuestNetwork(KeepalivedWithConntrackd):
    """The same with VRRP's usual multicast on the guest network, where it notices a port that keeps its carrier."""

    def _advertising(self, gateway: Gateway) -> str:
        return "interface lan0"


@contextlib.contextmanager
def open_hotel(contender: str, guests: int, case: str) -> Iterator[Hotel]:
    """Build a hotel in a lab of its own. All cables go through switches.

    :param contender: ``this``, ``keepalived``, or a commit; see :func:`split_contender`.
    :param case: decides where keepalived advertises.
    """
    software, heartbeat_ms = split_contender(contender)
    if software == KEEPALIVED:
        keepalived = KeepalivedOnGuestNetwork if case in GUEST_NETWORK_CASES else KeepalivedWithConntrackd
        with _Lab(sync="switch", backup="switch", wan=True) as lab:
            yield keepalived(lab, guests, heartbeat_ms)
        return
    with _Lab(sync="switch", backup="switch", app=APP, postgres=True, wan=True) as lab:
        if software != THIS_TREE:
            former.COMMIT = software
            former.install(lab)
        with contextlib.closing(_Machines(lab, portal=True)) as machines:
            yield Firmware(machines, guests, heartbeat_ms, software == THIS_TREE)
