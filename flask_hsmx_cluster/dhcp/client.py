"""The DHCP client. It only talks to the provider: its script sets no address, and passes each answer on.

ISC's dhclient is preferred, because it can begin with a known lease (INIT-REBOOT in RFC 2131). BusyBox's udhcpc always
begins with a DISCOVER, which the provider may answer with another address.
"""

import logging
import os
import shlex
import shutil
import signal
import socket
import subprocess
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
#: dhclient asks for its known address for this many seconds before it accepts any. The short time is for a lease that
#: is of no use. The long one lets the DHCP server of a restarted modem come up.
SHORT_REBOOT_S = 3
LONG_REBOOT_S = 30
_TEST_TIMEOUT_S = 5.0
# The client identifier is the one that udhcpc sends, so the provider sees one client whichever of them runs.
_DHCLIENT_CONF = """\
send dhcp-client-identifier = hardware;
request subnet-mask, routers, domain-name-servers, dhcp-lease-time;
initial-interval 1;
backoff-cutoff 6;
retry 2;
reboot {reboot_s};
"""
# Neither client releases the lease when it stops. SIGUSR1 makes either of them ask again.
_SCRIPT = """\
#!/bin/sh
# Written by the cluster's agent.
cd {directory} || exit
PATH=$PATH:/usr/sbin:/sbin
device={device}

# An answer carries the machine's uptime, because it may wait for a reloading agent.
answer() {{
    read -r uptime _ </proc/uptime
    printf '%s\\n' "$uptime" "$1" "$2/${{3:-32}}" "$4" "$5" "${{6:-3600}}" >dhcp-answer.new &&
        mv dhcp-answer.new dhcp-answer
}}

# AppArmor may keep an installed dhclient from this script. It calls the script before it misses the device.
can_use_dhclient() {{
    dhclient -d -q --no-pid -cf /dev/null -lf /dev/null -sf "$0" -e mark=dhcp-test.$$ hsmx-self-test 2>/dev/null
    rm dhcp-test.$$ 2>/dev/null
}}

run_dhclient() {{
    asked= wanted=$(cat dhcp-wanted 2>/dev/null)
    if [ -n "$wanted" ]; then
        echo "lease {{ interface \\"$device\\"; fixed-address $wanted; expire never; }}"
    fi >dhclient.leases
    setpriv --pdeathsig KILL dhclient -4 -d -q --no-pid -cf dhclient.conf -lf dhclient.leases -sf "$0" "$device" &
    wait $!
}}

case ${{1:-$reason}} in
test)
    can_use_dhclient
    exit
    ;;
run)
    trap asked=yes USR1
    echo $$ >dhcp-pid
    if can_use_dhclient; then
        until run_dhclient; status=$?; [ -z "$asked" ]; do kill $!; wait; done
        [ $status = 1 ] || exit $status # With 1, dhclient could not start.
    fi
    trap '' USR1
    wanted=$(cat dhcp-wanted 2>/dev/null)
    exec busybox udhcpc -f -A 10 -i "$device" -s "$0" ${{wanted:+-r "$wanted"}}
    ;;
bound | renew | nak)
    answer "$1" "$ip" "$mask" "$router" "$dns" "$lease"
    ;;
PREINIT)
    [ -z "$mark" ] || : >"$mark"
    ;;
BOUND | RENEW | REBIND | REBOOT)
    answer bound "$new_ip_address" "$new_subnet_mask" "$new_routers" "$new_domain_name_servers" "$new_dhcp_lease_time"
    ;;
EXPIRE)
    # Only an early end is a refusal. dhclient counts by the wall clock, so the agent decides when a lease expires.
    [ "$old_expiry" -le "$(date +%s)" ] || answer nak
    ;;
TIMEOUT)
    exit 1 # dhclient would stop asking, and rely on the known lease.
    ;;
esac
exit 0 # After a failure, dhclient would decline the address.
"""


class Client:
    """The files through which the agent and the client talk. They are in memory, so a full disk stops no renewal."""

    def __init__(self, state_dir: Path, port: str) -> None:
        self._script = get_script_path(state_dir)
        self._directory = state_dir / file_io.MEMORY_LINK
        self._answer = self._directory / "dhcp-answer"
        self._port = port
        self._prepared: tuple[str, int] | None = None
        self._has_dhclient = False

    def install(self) -> None:
        """Write the script.

        :raises OSError: the script cannot be written.
        """
        script = _SCRIPT.format(
            directory=shlex.quote(str(self._directory)), device=shlex.quote(device_name(self._port))
        )
        file_io.write(self._script, script, mode=0o700)

    def prepare(self, lease: Lease | None, reboot_s: int) -> None:
        """Set the address that the client asks for when it starts. After an error, the next call tries again."""
        wanted = str(lease.address.ip) if lease else ""
        if (wanted, reboot_s) != self._prepared:
            with suppress(OSError):
                file_io.write(self._directory / "dhcp-wanted", wanted)
                file_io.write(self._directory / "dhclient.conf", _DHCLIENT_CONF.format(reboot_s=reboot_s))
                self._prepared = wanted, reboot_s

    def ask_again(self) -> None:
        """Make the client ask the provider now, if it runs."""
        with suppress(OSError, ValueError):
            pid = int((self._directory / "dhcp-pid").read_bytes())
            if bytes(self._script) in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"):
                os.kill(pid, signal.SIGUSR1)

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

    def find_problem(self) -> Alarm | None:
        """Return why the client could not get or renew a lease on this gateway."""
        if shutil.which("busybox") is None and not self._can_use_dhclient():
            text = Sentence("This gateway has no DHCP client that the agent can run.")
            remedy = Sentence("Run `apt-get install isc-dhcp-client`, and then `flask cluster agent install`.")
            return Alarm("dhcp_client", "warning", text, remedy)
        if not _may_bind_client_port():
            text = Sentence("This gateway cannot renew the DHCP lease, because the agent may not use UDP port 68.")
            return Alarm("dhcp_client", "warning", text, Sentence("Add CAP_NET_BIND_SERVICE to the agent's unit."))
        return None

    def _can_use_dhclient(self) -> bool:
        # Each test leaves lines in the journal, so a passed test holds while the program is there.
        if shutil.which("dhclient", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin") is None:
            return False
        with suppress(OSError, subprocess.SubprocessError):
            self._has_dhclient = (
                self._has_dhclient or subprocess.run([self._script, "test"], timeout=_TEST_TIMEOUT_S).returncode == 0
            )
        return self._has_dhclient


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


def _may_bind_client_port() -> bool:
    # Another error, such as a port that is in use, says nothing about the agent's rights.
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", _CLIENT_PORT))
        except PermissionError:
            return False
    return True
