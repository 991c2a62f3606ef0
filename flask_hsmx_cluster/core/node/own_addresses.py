"""Sets this gateway's own addresses, which never move to the peer, from the settings section *Network interface*.

By default the agent sets them, and sets them again after a boot. A firmware that manages addresses itself reads them
from ``own-addresses.json`` in the state directory, which the agent writes in either case:

    {"in_cluster": true, "ports": {"wan0": ["203.0.113.3/29"]}, "replaced": {"wan0": ["203.0.113.9/29"]}}

Only the ports in that file are touched. An address is removed only if it is listed under ``replaced``: earlier settings
have set it, or the port had it when the settings first named the port. Addresses with a lifetime stay, and so do those
that the settings would refuse as input. A new address is added before an old one is removed.
"""

import json
import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_NEWADDR

from ...errors import ClusterError, ConfigError, NetworkError, cause_of
from ..heartbeat.devices import ports_now
from ..i18n.sentence import Sentence
from ..linux import file_io
from ..linux.address_lease import ABSENT, build_address_message
from ..linux.clock import wait_until
from ..linux.netlink import RequestSocket
from ..linux.ports import Port, write_sysctl
from ..linux.virtual_mac import is_virtual_mac_device
from ..settings.addressing import find_address_fault
from ..values import REQUIRED, Interface, read, write

log = logging.getLogger(__name__)
FILE = "own-addresses.json"
MAX_FILE = 256 * 1024
#: Maximum number of former addresses that are remembered per port.
MAX_REPLACED = 64
#: How many seconds to wait for the firmware to set the addresses, before sockets bind to them.
HOST_TIMEOUT_S = 2.0
#: Polling period while waiting for the firmware, in seconds.
POLL_INTERVAL_S = 0.05
Addresses = Mapping[str, tuple[Interface, ...]]
#: A function that records an event from its kind, severity, text and evidence.
Record = Callable[[str, str, str, Sequence[str]], None]


class AddressSetter:
    """Reads, sets and removes permanent addresses. Shared and DHCP addresses have a lifetime and are left alone.

    Not thread-safe.
    """

    def present(self) -> Mapping[str, tuple[Interface, ...]]:
        """Return the permanent addresses of each port.

        :raises NetworkError: the kernel did not answer.
        """
        return {name: _list_permanent_addresses(port) for name, port in self._read_ports().items()}

    def add(self, port: str, address: Interface) -> None:
        """Add an address so that the kernel keeps it when other addresses of its subnet are removed.

        :raises NetworkError: the port is not there, or the kernel refused.
        """
        kernel_port = self._read_ports().get(port)
        if kernel_port is None:
            raise NetworkError(
                Sentence("This gateway has no interface %(name)s.", name=port),
                Sentence("Connect or create the interface."),
            )
        write_sysctl(Path("ipv4/conf") / port / "promote_secondaries", "1")
        # The kernel cannot hold one IPv6 address with two prefix lengths.
        duplicates = [
            other
            for other in _list_permanent_addresses(kernel_port)
            if other.version == 6 and other.ip == address.ip and other != address
        ]
        self._send([_build_message(kernel_port, duplicate, RTM_DELADDR) for duplicate in duplicates], ABSENT)
        self._send([_build_message(kernel_port, address, RTM_NEWADDR)])

    def remove(self, port: str, address: Interface) -> None:
        """Remove an address. A missing address is no error.

        :raises NetworkError: the kernel refused.
        """
        kernel_port = self._read_ports().get(port)
        if kernel_port is not None:
            write_sysctl(Path("ipv4/conf") / port / "promote_secondaries", "1")
            self._send([_build_message(kernel_port, address, RTM_DELADDR)], ABSENT)

    @staticmethod
    def _read_ports() -> dict[str, Port]:
        return {port.name: port for port in ports_now() if not is_virtual_mac_device(port)}

    @staticmethod
    def _send(batch: list[bytearray], tolerate: frozenset[int] = frozenset()) -> None:
        with closing(RequestSocket()) as requests:
            requests.transact(batch, tolerate)


def _list_permanent_addresses(port: Port) -> tuple[Interface, ...]:
    return tuple(
        entry.interface for entry in port.addresses if entry.valid_s is None and not entry.interface.is_link_local
    )


def _build_message(port: Port, address: Interface, kind: int) -> bytearray:
    has_broadcast = address.version == 4 and address.network.prefixlen < 31
    attributes = {"IFA_BROADCAST": str(address.network.broadcast_address)} if has_broadcast else {}
    return build_address_message(kind, port.index, address, attributes)


@dataclass(frozen=True)
class WantedAddresses:
    """The content of ``own-addresses.json``.

    :param in_cluster: False once the gateway has left its cluster. The gateway's own network settings then take
        precedence.
    :param replaced: the former addresses of each port, which the wanted addresses replace.
    """

    in_cluster: Annotated[bool, REQUIRED] = False
    ports: Annotated[Addresses, REQUIRED] = field(default_factory=dict)
    replaced: Annotated[Addresses, REQUIRED] = field(default_factory=dict)


class OwnAddresses:
    """Keeps this gateway's own IP addresses as configured in the settings. The caller holds the settings lock.

    :param by_host: True if the firmware sets the addresses. The agent then only writes them to a file.
    """

    def __init__(
        self, state_dir: str, record: Record, by_host: bool = False, setter: AddressSetter | None = None
    ) -> None:
        self._path = Path(state_dir) / FILE
        self.record = record
        self._by_host = by_host
        self._setter = setter or AddressSetter()
        self._wanted_state = _read_wanted_addresses_file(self._path)
        self._last_failure = ""

    @contextmanager
    def change(self, wanted: Addresses) -> Iterator[None]:
        """Add the new addresses, let the caller apply the settings, then remove the replaced addresses.

        If the caller fails, the change is rolled back.

        :raises NetworkError: the kernel refused a new address.
        :raises ConfigError: the file from which the firmware reads the addresses cannot be written.
        """
        if not self._have_wanted_addresses_changed(wanted):
            yield
            return
        former = self._wanted_state
        before = self._setter.present()
        wanted_state = self._build_next_address_state(wanted, before)
        added = self._begin_change(wanted_state, before)
        try:
            yield
        except BaseException:
            self._roll_back(former, added, before)
            raise
        self._finish_change(wanted_state)
        self.record(
            "own_addresses",
            "info",
            Sentence("This gateway's own addresses were changed in the cluster settings."),
            [f"{port}: {', '.join(map(str, addresses))}" for port, addresses in wanted.items()]
            + [
                Sentence("%(port)s: managed by this gateway's Network settings again", port=port)
                for port in former.ports
                if port not in wanted
            ],
        )

    def restore(self, wanted: Addresses | None) -> str:
        """Set the configured addresses again, for example after a boot. Return a description of the result.

        :param wanted: the addresses in the applied settings. Pass None if this gateway takes no part in a cluster, for
            example because its disk was cloned.
        """
        try:
            if wanted is None:
                self.leave()
                return "not in a cluster"
            if self._have_wanted_addresses_changed(wanted):  # a settings change was interrupted
                with self.change(wanted):
                    return "stated again"
            return "nothing to do" if self._by_host or not wanted else self._reconcile_kernel_addresses()
        except ClusterError as error:
            return self._report_failure(error.message)

    def leave(self) -> None:
        """Record that this gateway has left its cluster. Its addresses do not change."""
        if self._wanted_state.in_cluster:
            self._save_state(replace(self._wanted_state, in_cluster=False))

    # -- steps ------------------------------------------------------------------------------------------------

    def _have_wanted_addresses_changed(self, wanted: Addresses) -> bool:
        """Return whether the wanted addresses differ from the saved ones.

        An initial state without ports is no change.
        """
        return wanted != self._wanted_state.ports if self._wanted_state.in_cluster else bool(wanted)

    def _build_next_address_state(self, wanted: Addresses, present: Addresses) -> WantedAddresses:
        """Return the state to save after the change, including each port's former addresses."""
        former = self._wanted_state if self._wanted_state.in_cluster else WantedAddresses()
        replaced = {
            port: tuple(dict.fromkeys((*former.replaced[port], *former.ports.get(port, ()))))[-MAX_REPLACED:]
            if port in former.replaced
            else tuple(address for address in present.get(port, ()) if not find_address_fault(address))
            for port in wanted
        }
        return WantedAddresses(True, wanted, replaced)

    def _begin_change(self, wanted_state: WantedAddresses, before: Addresses) -> list[tuple[str, Interface]]:
        """Add the new addresses, or have the firmware add them.

        Return the addresses that the agent itself has added.
        """
        if self._by_host:
            self._save_state(wanted_state)
            self._wait_for_firmware_to_set_addresses(wanted_state)
            return []
        added: list[tuple[str, Interface]] = []
        try:
            for port, address in _find_addresses_to_add(wanted_state, before):
                added.append((port, address))
                self._setter.add(port, address)
        except BaseException:
            self._roll_back(self._wanted_state, added, before)
            raise
        return added

    def _roll_back(self, former: WantedAddresses, added: list[tuple[str, Interface]], before: Addresses) -> None:
        """Remove the addresses that a failed change has added.

        An added IPv6 address may have displaced the same address with another prefix length.
        """
        if self._by_host:
            self._save_state(former)
        for port, address in added:
            with suppress(NetworkError):
                self._setter.remove(port, address)
            for duplicate in before.get(port, ()):
                if duplicate.version == 6 and duplicate.ip == address.ip:
                    with suppress(NetworkError):
                        self._setter.add(port, duplicate)

    def _finish_change(self, wanted_state: WantedAddresses) -> None:
        """Save the new state and remove the replaced addresses. Errors at this point no longer undo the change."""
        if self._by_host:
            return
        self._wanted_state = wanted_state
        try:
            self._save_state(wanted_state)
            for port, address in _find_addresses_to_remove(self._wanted_state, self._setter.present()):
                self._setter.remove(port, address)
        except ClusterError as error:  # If the state was not saved, the next start rebuilds it from the settings.
            self._report_failure(error.message)

    def _reconcile_kernel_addresses(self) -> str:
        wanted_state = self._wanted_state
        present = self._setter.present()
        missing = _find_addresses_to_add(wanted_state, present)
        replaced = _find_addresses_to_remove(wanted_state, present)
        for port, address in missing:
            self._setter.add(port, address)
        for port, address in replaced:
            self._setter.remove(port, address)
        if missing or replaced:
            self.record(
                "own_addresses_restored",
                "info",
                Sentence("This gateway's own addresses were set again."),
                [
                    Sentence("%(address)s on %(port)s was missing", address=address, port=port)
                    for port, address in missing
                ]
                + [
                    Sentence("%(address)s on %(port)s had come back", address=address, port=port)
                    for port, address in replaced
                ],
            )
        if absent := sorted(wanted_state.ports.keys() - present.keys()):
            return self._report_failure(Sentence("This gateway has no interface %(name)s.", name=", ".join(absent)))
        self._last_failure = ""
        return "set again" if missing or replaced else "in place"

    def _report_failure(self, text: str) -> str:
        if text != self._last_failure:
            self.record(
                "own_addresses_failed",
                "warning",
                Sentence("Not all of this gateway's own addresses could be set."),
                [text],
            )
        self._last_failure = text
        return f"waits: {text}"

    def _wait_for_firmware_to_set_addresses(self, wanted_state: WantedAddresses) -> None:
        wait_until(
            lambda: not _find_addresses_to_add(wanted_state, self._setter.present()), HOST_TIMEOUT_S, POLL_INTERVAL_S
        )

    def _save_state(self, wanted_state: WantedAddresses) -> None:
        _write_file(self._path, wanted_state)
        self._wanted_state = wanted_state


def _find_addresses_to_add(wanted_state: WantedAddresses, present: Addresses) -> list[tuple[str, Interface]]:
    """Return the addresses to add. Missing ports are skipped: they may appear later."""
    return [
        (port, address)
        for port, addresses in wanted_state.ports.items()
        if port in present
        for address in addresses
        if address not in present[port]
    ]


def _find_addresses_to_remove(wanted_state: WantedAddresses, present: Addresses) -> list[tuple[str, Interface]]:
    return [
        (port, address)
        for port, addresses in wanted_state.ports.items()
        for address in present.get(port, ())
        if address in wanted_state.replaced.get(port, ()) and address not in addresses
    ]


def _read_wanted_addresses_file(path: Path) -> WantedAddresses:
    """Read the wanted addresses from their file. A missing or unreadable file counts as no addresses."""
    try:
        with open(path, "rb", opener=_open_nonblocking) as file:
            return read(WantedAddresses, json.loads(file.read(MAX_FILE) or b""))
    except FileNotFoundError:
        return WantedAddresses()
    except (OSError, ValueError, RecursionError) as error:
        log.warning("%s cannot be read, the settings are asked instead: %s", path, error)
        return WantedAddresses()


def _open_nonblocking(path: str, flags: int) -> int:
    """Open a file without blocking, in case it has been replaced by a pipe."""
    return os.open(path, flags | os.O_NONBLOCK)


def _write_file(path: Path, wanted_state: WantedAddresses) -> None:
    """Write the wanted addresses atomically, readable by the group of the control socket."""
    try:
        group = path.parent.stat().st_gid
        if os.geteuid() != 0 and group not in (os.getegid(), *os.getgroups()):
            group = -1
        file_io.write(path, json.dumps(write(wanted_state)), mode=0o640, group=group)
    except OSError as error:
        raise ConfigError(
            Sentence("The own addresses cannot be saved: %(cause)s.", cause=cause_of(error)),
            Sentence("Check whether the disk is full or read-only."),
        ) from None
