"""What can go wrong in the lab, as methods. Each returns its time on the monotonic clock, in seconds.

All faults of cables are one state (what is pulled, cut, lossy, without power), which is brought to the switch's
kernel as a whole: its packet rules in one atomic transaction, its ports' carriers right after it.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from itertools import batched
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from .namespace import TIMEOUT_S, LabError, run
from .netlink import PortSwitch

if TYPE_CHECKING:
    from .gateway import Gateway
    from .topology import Lab

#: Seen from the gateway: what it sends, or what it would receive.
Direction = Literal["out", "in"]

#: States of a bridge's port, by their numbers in the kernel (which undoes "blocking" where it runs no spanning tree).
_DISABLED = "0"
_FORWARDING = "3"
#: The kernel hooks one chain to at most so many ports.
_MAX_HOOKED = 255


class Faults:
    """Injects faults into one lab, and is closed together with the lab."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._ports = PortSwitch(lab.switch)
        with lab.switch.entered():
            self._index = {name: index for index, name in socket.if_nameindex()}
        self._up = {port: True for port in self._cable_ports()}
        self._off: set[Gateway] = set()
        self._pulled: set[tuple[Gateway, str]] = set()
        self._cut: set[tuple[Gateway, str, Direction]] = set()
        self._lost: dict[str, set[str]] = {"lost_from": set(), "lost_to": set()}
        self._loss_percent = self._loss_now = 0.0
        others = [*(f"{cable}-client" for cable in lab.lans), "lan-router", *(["wan-router"] if lab.wan else [])]
        lab.switch.run("nft", "-f", "-", stdin=_rules([*self._up, *others]))
        self._busy: list[subprocess.Popen[bytes]] = []

    def close(self) -> None:
        """Stop the processes that the faults have started."""
        self.end_busy()
        self._ports.close()

    # Power faults

    def power_off(self, gateway: Gateway, tidy_after_s: float = 0.0) -> float:
        """Cut all of a gateway's ports in one step, then kill its processes.

        Through a switch the peer keeps its carrier. On a direct cable it loses the carrier.

        :param tidy_after_s: see :meth:`Gateway.die`.
        """
        self._off.add(gateway)
        at = self._apply()
        gateway.die(tidy_after_s)
        return at

    def cut_power(self, gateway: Gateway, wait: Callable[[], None] = lambda: None) -> float:
        """Cut all of a gateway's ports in one step, and freeze its processes. :meth:`power_off` must follow.

        The peer sees a power-off. Clearing the dead gateway away takes processors and kernel locks that the peer shares
        here, so a measurement does that after its end.

        :param wait: returns at the moment for the cut. Listing the processes takes too long to follow it.
        """
        pids = gateway.namespace.pids()
        wait()
        self._off.add(gateway)
        at = self._apply()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
        return at

    def power_on(self, gateway: Gateway, start: bool = True) -> float:
        """Boot a gateway that was off, and start its processes unless told otherwise."""
        gateway.boot()
        self._off.discard(gateway)
        at = self._apply()
        if start:
            gateway.start()
        return at

    def reboot(self, gateway: Gateway) -> float:
        """Reboot a gateway cleanly: stop its agent and database, kill the rest, and start everything again."""
        if gateway.agent is not None:
            gateway.signal_agent(signal.SIGTERM)
        if gateway.postgres is not None and gateway.postgres.running():
            gateway.postgres.stop()
        self.power_off(gateway)
        return self.power_on(gateway)

    # Database faults

    def kill_postmaster(self, gateway: Gateway) -> float:
        """SIGKILL the gateway's postmaster. Nothing restarts it."""
        at = time.monotonic()
        gateway.postgres_in_place().kill_postmaster()
        return at

    def fill_disk(self, gateway: Gateway) -> float:
        """Fill the disk of the gateway's database to the last byte; the lab must have given it one of its own."""
        data = gateway.postgres_in_place().data
        if not os.path.ismount(data):
            raise LabError(f"the database of {gateway.node_name} has no disk of its own")
        at = time.monotonic()
        with self._filler(gateway).open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 20))
        return at

    def empty_disk(self, gateway: Gateway) -> float:
        """Undo :meth:`fill_disk`."""
        self._filler(gateway).unlink()
        return time.monotonic()

    # Agent faults

    def kill_agent(self, gateway: Gateway) -> float:
        """SIGKILL the agent. The machine keeps running."""
        return self._signal(gateway, signal.SIGKILL)

    def stop_agent(self, gateway: Gateway) -> float:
        """SIGTERM the agent, and wait for its end."""
        return self._signal(gateway, signal.SIGTERM)

    def freeze_agent(self, gateway: Gateway) -> float:
        """SIGSTOP the agent."""
        return self._signal(gateway, signal.SIGSTOP)

    def thaw_agent(self, gateway: Gateway) -> float:
        """SIGCONT the agent."""
        return self._signal(gateway, signal.SIGCONT)

    # Cable faults

    def pull(self, gateway: Gateway, cable: str) -> float:
        """Pull a cable (``lan``, ``sync``, ``backup``) out of the gateway: its carrier goes."""
        self._check(cable)
        self._pulled.add((gateway, cable))
        return self._apply()

    def plug(self, gateway: Gateway, cable: str) -> float:
        """Plug the cable in again."""
        self._pulled.discard((gateway, cable))
        return self._apply()

    def cut(self, gateway: Gateway, cable: str, direction: Direction) -> float:
        """Drop every frame that the gateway sends (``out``) or would receive (``in``). Carriers stay up."""
        self._check(cable)
        self._cut.add((gateway, cable, direction))
        return self._apply()

    def silence(self, gateway: Gateway, cable: str) -> float:
        """Cut both directions in one step, as when a switch port fails and keeps its carrier."""
        self._check(cable)
        self._cut |= {(gateway, cable, "out"), (gateway, cable, "in")}
        return self._apply()

    def mend(self, gateway: Gateway, cable: str) -> float:
        """Undo :meth:`cut` in both directions, or :meth:`silence`."""
        self._cut -= {(gateway, cable, "out"), (gateway, cable, "in")}
        return self._apply()

    def loss(self, percent: float) -> float:
        """Drop this share of the frames on every cable at random. 0 ends the loss."""
        self._loss_percent = percent
        return self._apply()

    # Switch faults

    def isolate(self, on: bool = True) -> float:
        """Port isolation on the LAN: the gateways reach everybody but each other."""
        for gateway in self._lab.gateways:
            at = time.monotonic()
            self._bridge_port(gateway, "isolated", "on" if on else "off")
        return at  # The fault begins with the second port: only frames between two isolated ports are dropped.

    def wrong_vlan(self, gateway: Gateway, on: bool = True) -> float:
        """Move the gateway's LAN port to another network, or back; its carrier stays."""
        at = time.monotonic()
        self._lab.switch.ip(f"link set lan-{gateway.name} master {'br-wrong' if on else 'br-lan'}")
        return at

    def spanning_tree(self, gateway: Gateway, blocked: bool = True) -> float:
        """Let the gateway's LAN port have carrier but pass nothing, as spanning tree does after a plug."""
        at = time.monotonic()
        self._bridge_port(gateway, "state", _DISABLED if blocked else _FORWARDING)
        return at

    def ipv6(self, gateway: Gateway, on: bool) -> float:
        """Turn IPv6 off or on again on the gateway's LAN port. While it is off, the kernel refuses IPv6 addresses."""
        at = time.monotonic()
        gateway.namespace.sysctl({"net/ipv6/conf/lan0/disable_ipv6": int(not on)})
        if on:
            own = [address for address in gateway.addresses["lan0"] if ":" in address]
            gateway.namespace.ip(*(f"addr replace {address} dev lan0 nodad" for address in own))
        return at

    # CPU load

    def busy(self, loops: int) -> float:
        """Start busy loops that compete with both gateways; they last until :meth:`end_busy`."""
        at = time.monotonic()
        self._busy += [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(loops)]
        return at

    def end_busy(self) -> float:
        """End the busy loops."""
        at = time.monotonic()
        for process in self._busy:
            process.kill()
            process.wait()
        self._busy.clear()
        return at

    @contextlib.contextmanager
    def busy_for(self, loops: int) -> Iterator[float]:
        """Run CPU-bound loops for the length of a ``with`` block."""
        try:
            yield self.busy(loops)
        finally:
            self.end_busy()

    # Internals

    def _filler(self, gateway: Gateway) -> Path:
        return gateway.postgres_in_place().data / "filler"

    def _signal(self, gateway: Gateway, number: signal.Signals) -> float:
        at = time.monotonic()
        gateway.signal_agent(number)
        return at

    def _check(self, cable: str) -> None:
        if cable not in self._lab.cables:
            raise LabError(f"this lab has no {cable} cable, only {', '.join(self._lab.cables)}")

    def _cable_ports(self) -> dict[str, tuple[Gateway, str]]:
        return {
            f"{cable}-{gateway.name}": (gateway, cable) for cable in self._lab.cables for gateway in self._lab.gateways
        }

    def _apply(self) -> float:
        changes = "\n".join(self._changes())
        at = time.monotonic()
        if changes:
            self._lab.switch.run("nft", "-f", "-", stdin=changes)
        for port, (gateway, cable) in self._cable_ports().items():
            if (up := self._has_carrier(gateway, cable)) != self._up[port]:
                self._ports.set(self._index[port], up)
                self._up[port] = up
        return at

    def _has_carrier(self, gateway: Gateway, cable: str) -> bool:
        if (gateway, cable) in self._pulled:
            return False
        other = self._lab.other(gateway)
        far_end_gone = (other, cable) in self._pulled or other in self._off
        return not (far_end_gone and self._lab.cables[cable] == "direct")

    def _changes(self) -> Iterator[str]:
        """Yield the changes of packet rules that are due, all for one transaction."""
        directions: dict[str, Direction] = {"lost_from": "out", "lost_to": "in"}
        for name, direction in directions.items():
            wanted = {
                port
                for port, (gateway, cable) in self._cable_ports().items()
                if gateway in self._off or (gateway, cable, direction) in self._cut
            }
            for verb, ports in (("delete", self._lost[name] - wanted), ("add", wanted - self._lost[name])):
                if ports:
                    yield f"{verb} element netdev faults {name} {{ {', '.join(sorted(ports))} }}"
            self._lost[name] = wanted
        if self._loss_percent != self._loss_now:
            yield "flush chain netdev faults loss"
            yield f"add rule netdev faults loss numgen random mod 10000 < {round(self._loss_percent * 100)} drop"
            self._loss_now = self._loss_percent

    def _bridge_port(self, gateway: Gateway, *setting: str) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                run(["bridge", "-n", self._lab.switch.name, "link", "set", "dev", f"lan-{gateway.name}", *setting])
                return
            except LabError as error:  # the bridge learns of a port that has just come up a little later
                if "Network is down" not in str(error) or time.monotonic() > deadline:
                    raise
            time.sleep(0.05)


def _rules(ports: list[str]) -> str:
    """Return the switch's nftables rules.

    Ingress at a port is what the machine sends, egress what it receives. The chains are hooked once, because each hook
    takes milliseconds. A fault only changes the sets, which the kernel updates atomically.
    """
    batches = map(", ".join, batched(ports, _MAX_HOOKED, strict=False))
    chains = "".join(
        f"""
            chain from{number} {{
                type filter hook ingress devices = {{ {devices} }} priority 0; policy accept;
                iifname @lost_from drop
                jump loss
            }}
            chain to{number} {{
                type filter hook egress devices = {{ {devices} }} priority 0; policy accept;
                oifname @lost_to drop
            }}"""
        for number, devices in enumerate(batches)
    )
    return f"""
        table netdev faults {{
            set lost_from {{ type ifname; }}
            set lost_to {{ type ifname; }}
            chain loss {{ }}{chains}
        }}
    """
