"""BusyBox's DHCP client. It only talks to the provider: its script sets no address, and passes each answer on."""

from __future__ import annotations

import logging
import shlex
import shutil
import socket
from contextlib import suppress
from ipaddress import ip_address, ip_interface
from pathlib import Path

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.linux.virtual_mac import device_name
from ..core.values import read
from .config import get_script_path
from .lease import MAX_DNS_SERVERS, Answer, Lease

log = logging.getLogger(__name__)
_CLIENT_PORT = 68
# Without -R, udhcpc never releases the lease. Its event "deconfig" is ignored, because each start causes one.
# An answer carries the machine's uptime, because it may wait for a reloading agent.
_SCRIPT = """\
#!/bin/sh
# Written by the cluster's agent.
cd {directory} || exit
case $1 in
run)
    wanted=$(cat dhcp-wanted 2>/dev/null)
    exec busybox udhcpc -f -A 10 -i {device} -s "$0" ${{wanted:+-r "$wanted"}}
    ;;
bound | renew | nak)
    read -r uptime _ </proc/uptime
    printf '%s\\n' "$uptime" "$1" "$ip/${{mask:-32}}" "$router" "$dns" "${{lease:-3600}}" >dhcp-answer.new &&
        mv dhcp-answer.new dhcp-answer
    ;;
esac
"""


class Udhcpc:
    """The files through which the agent and the client talk. They are in memory, so a full disk stops no renewal."""

    def __init__(self, state_dir: Path, port: str) -> None:
        self._script = get_script_path(state_dir)
        self._directory = state_dir / file_io.MEMORY_LINK
        self._answer = self._directory / "dhcp-answer"
        self._port = port

    def install(self) -> None:
        """Write the script.

        :raises OSError: the script cannot be written.
        """
        script = _SCRIPT.format(
            directory=shlex.quote(str(self._directory)), device=shlex.quote(device_name(self._port))
        )
        file_io.write(self._script, script, mode=0o700)

    def ask_for(self, lease: Lease | None) -> None:
        """Make the client ask for a lease's address when it starts.

        :raises OSError: the file cannot be written.
        """
        file_io.write(self._directory / "dhcp-wanted", str(lease.address.ip) if lease else "")

    def take_answer(self) -> Answer | None:
        """Return the answer that the provider has given since the last call, if any."""
        try:
            taken = self._answer.replace(self._answer.with_suffix(".taken"))
            uptime, _, event = taken.read_text().partition("\n")
            age_s = max(0.0, _read_uptime_s() - float(uptime))
            return Answer(_parse_event(event), boot_time_s() - age_s)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            log.warning("The DHCP provider's answer cannot be read: %s", error)
            return None


def _read_uptime_s() -> float:
    """Read the script's clock. In a container, it may begin later than the boot clock."""
    return float(Path("/proc/uptime").read_text().partition(" ")[0])


def _parse_event(text: str) -> Lease | None:
    event, address, routers, servers, seconds = text.splitlines()
    if event == "nak":
        return None
    lease = {
        "address": str(ip_interface(address)),
        "router": next((router for router in routers.split() if not ip_address(router).is_unspecified), None),
        "dns": servers.split()[:MAX_DNS_SERVERS],
        "seconds": int(seconds),
    }
    return read(Lease, lease)


def find_client_problem() -> Alarm | None:
    """Return why the client could not get or renew a lease on this gateway."""
    if shutil.which("busybox") is None:
        text = Sentence("This gateway cannot run the DHCP client, because busybox is not installed.")
        return Alarm("dhcp_client", "warning", text, Sentence("Run `apt-get install busybox`."))
    if not _may_bind_client_port():
        text = Sentence("This gateway cannot renew the DHCP lease, because the agent may not use UDP port 68.")
        return Alarm("dhcp_client", "warning", text, Sentence("Add CAP_NET_BIND_SERVICE to the agent's unit."))
    return None


def _may_bind_client_port() -> bool:
    # Another error, such as a port that is in use, says nothing about the agent's rights.
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", _CLIENT_PORT))
        except PermissionError:
            return False
    return True
