"""The part of the firmware that may touch the network: ``python -m sample_app.firmware.network_daemon``.

Needs CAP_NET_ADMIN and nothing else. It follows the network settings file, sets this gateway's *own* addresses,
and removes only addresses that it set before. What the cluster settings state of a port comes first. An address with
a lifetime is somebody's lease, the cluster agent's, and is never touched. It also loads the rules of :mod:`.firewall`.
"""

import argparse
import contextlib
import logging
import os
import signal
import time
from ipaddress import ip_interface
from pathlib import Path
from types import FrameType

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from . import network
from .config import from_environment
from .firewall import RuleLoader, result_file

#: Polling interval of the settings file, s.
POLL_INTERVAL_S = 0.2
#: How many (port, address) pairs are remembered as ours.
MAX_MANAGED = 256

log = logging.getLogger("firmware.network")

Address = tuple[str, str]


def plan_address_changes(
    wanted: list[Address], present: list[network.Port], managed: list[Address]
) -> tuple[list[Address], list[Address]]:
    """Return which addresses to add and which to remove.

    :param managed: what was set before; nothing else is removed.
    """
    own = [(port.name, address) for port in present for address in port.own]
    return [item for item in wanted if item not in own], [
        item for item in own if item in managed and item not in wanted
    ]


def _get_file_version(path: Path) -> tuple[int, int, int] | None:
    """Return a value that identifies the version of a file, with the modification time first."""
    try:
        stat = os.stat(path, follow_symlinks=False)
    except OSError:
        return None
    return stat.st_mtime_ns, stat.st_ino, stat.st_size


def _enable_promote_secondaries(port: str) -> None:
    """Let a new address outlive the removal of an older one of its subnet: by default the kernel removes both."""
    with contextlib.suppress(OSError):
        Path("/proc/sys/net/ipv4/conf", port, "promote_secondaries").write_text("1")


class Daemon:
    """Applies every new revision of the settings once, and again at start.

    :param state: the directory with the settings file.
    :param result: the file to report in.
    :param stated: the file in which the cluster's agent states own addresses.
    """

    def __init__(self, state: Path, result: Path, stated: Path | None = None) -> None:
        self.state = state
        self.result = result
        self.stated = stated or state / network.REQUESTED_FILE
        self._seen: list[tuple[int, int, int] | None] = [None, None]
        known = network.load_result(result)
        self.revision = known.revision if known else 0
        # At the first start, the existing permanent addresses count as the factory settings.
        factory = [] if known else [(port.name, item) for port in network.read_ports() for item in port.own]
        self.managed: list[Address] = list(known.managed) if known else factory

    def apply_if_changed(self) -> bool:
        """Apply the settings if one of the two files has changed since the last call; return whether it has."""
        stamps = [_get_file_version(path) for path in (self.state / network.SETTINGS_FILE, self.stated)]
        if stamps == self._seen:
            return False
        self._seen = stamps
        try:
            settings = network.load_settings(self.state)
        except network.NetworkSettingsError as error:
            self._report([str(error)])
            return True
        if settings is not None:
            self.revision = settings.revision
        ports = self._merge_port_addresses(settings)
        if ports is not None:
            self._report(self.apply(network.Settings(self.revision, ports)))
        return True

    def _merge_port_addresses(self, settings: network.Settings | None) -> dict[str, tuple[str, ...]] | None:
        """Merge the port addresses of the firmware's and the cluster's settings; None without either."""
        saved, written = self._seen
        requested = network.load_requested(self.stated)
        counts = written is not None and (requested.in_cluster or saved is None or written[0] > saved[0])
        first = requested.ports if counts else {}
        if settings is None and not first:
            return None
        # Without saved network settings, the other ports keep their addresses.
        others = settings.ports if settings else {port.name: port.own for port in network.read_ports()}
        return {**others, **first}

    def apply(self, settings: network.Settings) -> list[str]:
        """Bring the kernel's own addresses in line with the settings; return what could not be done."""
        wanted = [(port, address) for port, addresses in settings.ports.items() for address in addresses]
        present = network.read_ports()
        known = {port.name for port in present}
        errors = [f"{port}: there is no such port." for port in settings.ports if port not in known]
        wanted = [item for item in wanted if item[0] in known]
        add, remove = plan_address_changes(wanted, present, self.managed)
        self.managed = [*dict.fromkeys([*self.managed, *wanted])][-MAX_MANAGED:]
        with IPRoute() as kernel:
            # Add before removing, so that a port always has an address and keeps its routes.
            for port, address in add:
                errors += self._change(kernel, "add", port, address)
            for port, address in remove:
                _enable_promote_secondaries(port)
                errors += self._change(kernel, "del", port, address)
            lost, _ = plan_address_changes(add, network.read_ports(), [])
            if not errors:
                for port, address in lost:
                    errors += self._change(kernel, "add", port, address)
        return errors

    @staticmethod
    def _change(kernel: IPRoute, verb: str, port: str, address: str) -> list[str]:
        interface = ip_interface(address)
        index = kernel.link_lookup(ifname=port)
        if not index:
            return [f"{port}: there is no such port."]
        extra = {}
        if verb == "add" and interface.version == 4 and interface.network.prefixlen < 31:
            extra["broadcast"] = str(interface.network.broadcast_address)
        try:
            kernel.addr(verb, index=index[0], address=str(interface.ip), prefixlen=interface.network.prefixlen, **extra)
        except NetlinkError as error:
            return [f"{port}: {address} could not be {'set' if verb == 'add' else 'removed'}: {error.args[-1]}."]
        log.info("%s %s on %s", "set" if verb == "add" else "removed", address, port)
        return []

    def _report(self, errors: list[str]) -> None:
        for error in errors:
            log.warning("%s", error)
        network.write_atomically(
            self.result,
            {"revision": self.revision, "errors": errors, "managed": [list(item) for item in self.managed]},
        )


def main() -> None:
    """Run until SIGTERM or SIGINT."""
    logging.basicConfig(level=logging.INFO, format="%(name)s: %(message)s")
    config = from_environment()
    state: Path = config["FIRMWARE_STATE_DIR"]
    parser = argparse.ArgumentParser(prog="network_daemon", description="Apply the firmware's network settings.")
    parser.add_argument("--once", action="store_true", help="apply what is saved and end")
    once: bool = parser.parse_args().once
    daemon = Daemon(
        state,
        Path(config["FIRMWARE_NETWORK_RESULT"] or state / network.RESULT_FILE),
        Path(config["HSMX_CLUSTER_STATE_DIR"]) / network.REQUESTED_FILE,
    )
    firewall = RuleLoader(state, result_file(config))
    stopping: list[int] = []

    def stop(number: int, _frame: FrameType | None) -> None:
        stopping.append(number)

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    while not stopping:
        try:
            daemon.apply_if_changed()
            firewall.load_if_changed()
        except OSError as error:
            log.error("%s", error)
        if once:
            break
        time.sleep(POLL_INTERVAL_S)


if __name__ == "__main__":
    main()
