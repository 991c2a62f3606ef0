"""Connection tracking follows the role, so that guests' connections survive a failover.

conntrackd runs on both gateways, and the active one replicates every connection. A takeover commits them to the kernel,
which takes 5 ms plus 9 ms per thousand connections. The addresses do not wait for the commit. Until it ends, packets of
unknown connections are held back (see :func:`.conntrackd_config.render_packet_rules`).
"""

from __future__ import annotations

import logging
import os
import re
import socket
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence
from ..core.linux import nftables
from ..core.logs import FailureLog
from ..core.values import Address, read
from ..errors import ClusterError, cause_of
from .api import ConnectionRestoreResult
from .conntrackd_config import (
    HOLD_TIMEOUT_S,
    TABLE,
    UDP_PORT,
    ConntrackConfig,
    ConntrackLink,
    LinkCounters,
    build_packet_hold_commands,
    parse_connection_counts,
    parse_link_counters,
    render_configuration,
)
from .conntrackd_config import render_packet_rules as rules
from .interface import Participant
from .worker_api import CONNTRACK, ConntrackReport, ConntrackSetup

#: A link counts as silent after this many polls without a packet. One poll may miss the test packets.
_MAX_SILENT_POLLS = 2
log = logging.getLogger(__name__)
#: The timeouts of an ordinary conntrackd command and of a commit, in seconds.
_COMMAND_TIMEOUT_S = 5.0
_COMMIT_TIMEOUT_S = 30.0
#: For how many seconds packets may be held back while the peer's connections are written to the kernel.
_MAX_HOLD_S = 2.0
_COMMIT_WAIT_TIMEOUT_S = 0.5
#: The interval at which conntrackd's connection counts and link counters are polled, in seconds.
_POLL_INTERVAL_S = 5.0
#: For this many seconds after conntrackd starts, the worker checks often for the peer's first message.
_FIRST_MESSAGE_TIMEOUT_S = 15.0
#: How long conntrackd may take to start, in seconds.
_START_TIMEOUT_S = 10.0
#: The first and the maximum delay before conntrackd is restarted, and the uptime that resets the delay, in seconds.
_MIN_RESTART_DELAY_S = 1.0
_MAX_RESTART_DELAY_S = 60.0
_STABLE_UPTIME_S = 60.0
#: Failed starts of conntrackd raise an alarm once the restart delay exceeds this many seconds.
_ALARM_AFTER_S = 4.0
_CONNTRACK_MAX = Path("/proc/sys/net/netfilter/nf_conntrack_max")
_EVENTS = Path("/proc/sys/net/netfilter/nf_conntrack_events")
#: Matches the time, process id and level at the start of a line in conntrackd's log.
_LOG_PREFIX = re.compile(r"\[[^]]*\] \(pid=\d+\) \[\w+\] ")


class LinkTrafficTracker:
    """Tracks on which links packets from the peer's conntrackd arrive.

    It counts polls, not seconds, so a stall of this process is not mistaken for a silent link.

    conntrackd sends a message every second, but only on the link in use. The other links get a *probe*: an empty
    datagram, which the peer's conntrackd counts as a packet and otherwise ignores.
    """

    def __init__(self) -> None:
        self._before: Mapping[str, LinkCounters] = {}
        self._without_message = 0
        self._without_packet: Counter[str] = Counter()

    def reset_counters(self) -> None:
        """Reset the packet counters to zero. A silent link stays silent until a packet arrives."""
        self._before = {}

    def record_counters(self, current: Mapping[str, LinkCounters]) -> None:
        """Record the counters of one poll, by port."""
        self._without_message += bool(current)
        for port, counters in current.items():
            before = self._before.get(port, LinkCounters())
            self._without_packet[port] = 0 if counters.packets != before.packets else self._without_packet[port] + 1
            if counters.size != before.size:
                self._without_message = 0
        self._before = current

    @property
    def has_new_messages(self) -> bool:
        """Whether messages have arrived between the last two polls, on any link."""
        return not self._without_message

    def list_silent_ports(self) -> list[str]:
        """Return the ports on which neither messages nor probes arrive."""
        return [port for port, polls in list(self._without_packet.items()) if polls >= _MAX_SILENT_POLLS]

    def find_working_link_port(self) -> str | None:
        """Return another network port for conntrackd to use, if the current one gets no messages.

        The other port qualifies if a test packet from the peer has just arrived on it.
        """
        if self._without_message < _MAX_SILENT_POLLS:
            return None
        return next(
            (port for port, counters in self._before.items() if not (counters.used or self._without_packet[port])), None
        )


def send_probes(links: Sequence[ConntrackLink]) -> None:
    """Send an empty datagram on each link, so that the peer can report the links that are blocked."""
    for link in links:
        family = socket.AF_INET if link.own.version == 4 else socket.AF_INET6
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            sender.bind((str(link.own), 0))
            sender.sendto(b"", (str(link.peer), UDP_PORT))


class ConnectionTracking(Participant):
    """Runs conntrackd, which replicates the kernel's tracked connections. An empty configuration disables conntrackd.

    No packets are held back while conntrackd is down. The kernel then has to guess which connection a packet belongs
    to, which is better than dropping the packet.
    """

    name = CONNTRACK.name
    order = 20

    def __init__(self) -> None:
        self._setup: ConntrackConfig | None = None
        self._own: list[Address] = []
        self._process: subprocess.Popen[bytes] | None = None
        self._ready = self._active = self._silenced = self._resync_due = self._hung = self._no_events = False
        self._reception = LinkTrafficTracker()
        self._first_port = ""
        self._problem: ClusterError | None = None
        # This only writes to the log. A separate alarm informs the operators.
        self._trouble = FailureLog(log, "conntrackd is running again")
        self._holding = FailureLog(log, "Packets are no longer held back", logging.WARNING)
        self._started_s = self._next_start_s = self._next_poll_s = 0.0
        self._restart_delay_s = _MIN_RESTART_DELAY_S
        self._entries: dict[str, int] = {}
        self._committing: threading.Thread | None = None
        self._commit: ConnectionRestoreResult | None = None
        self._heard_at: float | None = None  # when a poll last found a new message from the peer

    def configure(self, data: Mapping[str, object]) -> None:
        wanted = ConntrackConfig.parse(read(ConntrackSetup, data)) if data else None
        if wanted == self._setup:
            return
        self._stop()
        if not (wanted and self._setup and wanted.links == self._setup.links):
            self._reception = LinkTrafficTracker()
            self._first_port = ""
        self._setup = wanted
        self._problem = None
        self._restart_delay_s = _MIN_RESTART_DELAY_S
        self._next_start_s = 0.0

    def before_active(self) -> None:
        """Start writing the peer's tracked connections to the kernel, without delaying the shared addresses."""
        was_active = self._active
        self._active = True
        if was_active:  # A gateway that was just active (its handover failed) still has all connections in its kernel.
            return
        if self._is_running():
            self._committing = threading.Thread(target=self._write_peer_connections_to_kernel, name="commit")
            self._committing.start()
        elif self._process is not None:
            self._stop_holding_packets_back()

    def after_active(self) -> None:
        """Wait briefly until the peer's connections are in the kernel. A long wait would delay the other components."""
        self._resync_due = True
        if self._committing is not None:
            self._committing.join(_COMMIT_WAIT_TIMEOUT_S)
        self._resend_connections_to_peer()

    def before_passive(self) -> None:
        """Stop reporting closed connections to the peer.

        Removing a shared address closes all connections that were masqueraded behind it. The peer must keep them.
        """
        if self._is_running():
            self._run_command("-f internal")

    def after_passive(self) -> None:
        """Return connection tracking to the passive role.

        Packets of unknown connections are held back again. The kernel's connections expire in a minute, and the peer's
        connections are fetched.
        """
        self._active = self._resync_due = False
        if self._is_running():
            self._set_packet_holding(True)
            self._run_command("-t", "-n")

    def stop_now(self) -> None:
        """Stop replicating connections at once, without waiting for conntrackd to execute a command."""
        process = self._process
        if process is not None:
            self._silenced = True
            process.kill()

    def tick(self, now_s: float) -> None:
        """Keep conntrackd running, and poll it."""
        if self._setup is None:
            return
        if self._process is not None and self._process.poll() is not None:
            self._handle_conntrackd_exit(now_s)
        if self._process is None:
            if now_s >= self._next_start_s:
                self._start(now_s)
        elif not self._ready:
            if self._setup.control_socket.exists():
                self._initialize_daemon()
            elif now_s > self._started_s + _START_TIMEOUT_S:
                self._process.kill()
        elif self._resync_due and not self._is_writing_connections_to_kernel():
            self._resend_connections_to_peer()
        elif now_s >= self._next_poll_s:
            self._next_poll_s = now_s + _POLL_INTERVAL_S
            self._poll(now_s)
            if not self._is_writing_connections_to_kernel() and (port := self._reception.find_working_link_port()):
                self._change_link(port, now_s)
        elif self._heard_at is None and not self._active and now_s < self._started_s + _FIRST_MESSAGE_TIMEOUT_S:
            self._check_for_first_peer_message(now_s)

    def status(self) -> ConntrackReport:
        alarms = []
        problem = self._problem or ClusterError("")
        if (state := self._get_daemon_state()) == "down" and self._restart_delay_s > _ALARM_AFTER_S:
            text = Sentence(
                "conntrackd is not running (%(why)s): guests' connections will break at a failover.",
                why=problem.message,
            )
            alarms.append(Alarm("conntrack", "warning", text, problem.remedy))
        elif state == "running" and self._no_events:
            text = Sentence(
                "The kernel reports no connections to conntrackd: guests' connections will break at a failover."
            )
            remedy = Sentence("Set the sysctl net.netfilter.nf_conntrack_events to 1.")
            alarms.append(Alarm("conntrack_events", "warning", text, remedy))
        return {
            "state": state,
            "active": self._active,
            "problem": problem.message,
            "remedy": problem.remedy,
            "entries": dict(self._entries),
            "last_commit": self._commit,
            "alarms": [alarm.as_dict() for alarm in alarms],
            "hears": self._reception.has_new_messages,
            "heard_at": self._heard_at,
            "silent": self._reception.list_silent_ports(),
        }

    def _get_daemon_state(self) -> str:
        if self._setup is None:
            return "off"
        return "running" if self._is_running() else "down"

    # -- the process ----------------------------------------------------------------------------------------------

    def _is_running(self) -> bool:
        return self._ready and self._process is not None and self._process.poll() is None

    def _start(self, now_s: float) -> None:
        assert self._setup is not None
        setup = self._setup
        try:
            self._own = nftables.own_addresses()
            # Load the packet rules first, because they make the kernel load the module nf_conntrack.
            self._load_nftables_rules()
            setup.directory.mkdir(mode=0o700, exist_ok=True)
            setup.config_file.touch(mode=0o600)
            setup.config_file.write_text(
                render_configuration(setup, self._own, int(_CONNTRACK_MAX.read_text()), self._first_port)
            )
            for left_behind in (setup.lock_file, setup.control_socket):
                left_behind.unlink(missing_ok=True)
            with setup.output_file.open("wb") as output:
                self._process = subprocess.Popen(
                    # conntrackd dies with this process, even if this process is killed.
                    ["setpriv", "--pdeathsig", "KILL", setup.program, "-C", str(setup.config_file)],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )
        except OSError as error:
            self._record_failure(now_s, ClusterError(cause_of(error)))
        except ClusterError as error:
            self._record_failure(now_s, error)
        else:
            self._started_s = now_s
            self._ready = False
            self._hung = False
            self._reception.reset_counters()
            self._heard_at = None

    def _initialize_daemon(self) -> None:
        """Resynchronise a conntrackd that has just started."""
        if self._active:
            self._run_command_or_kill_daemon("-R", "-B")
        else:
            self._set_packet_holding(True)
            self._run_command_or_kill_daemon("-t", "-n")
        self._ready = True
        self._problem = None
        self._trouble.over()

    def _handle_conntrackd_exit(self, now_s: float) -> None:
        assert self._process is not None and self._setup is not None
        code = self._process.returncode
        self._process = None
        if now_s - self._started_s > _STABLE_UPTIME_S:
            self._restart_delay_s = _MIN_RESTART_DELAY_S
        if self._silenced:
            self._ready = self._silenced = False
            # Restart only after the shared addresses expire, or conntrackd would report their connections as closed.
            self._next_start_s = now_s + self._setup.lease_s
            return
        output = _read_file_tail(self._setup.output_file).strip().splitlines()
        self._ready = False
        self._entries = {}
        why = (
            _LOG_PREFIX.sub("", output[-1])[-200:] if output else Sentence("it exited with status %(code)s", code=code)
        )
        remedy = Sentence("It is restarted automatically. Its log is %(output)s.", output=self._setup.output_file)
        self._record_failure(now_s, ClusterError(Sentence("it did not answer") if self._hung else why, remedy))
        self._stop_holding_packets_back()

    def _record_failure(self, now_s: float, problem: ClusterError) -> None:
        if not _CONNTRACK_MAX.exists():
            problem = ClusterError(
                Sentence("the kernel does not track connections"),
                Sentence(
                    "Run `modprobe nf_conntrack`. If the module is missing, reboot into the newest installed kernel."
                ),
            )
        self._trouble.failed(f"conntrackd is not running: {problem.message}")
        self._problem = problem
        self._next_start_s = now_s + self._restart_delay_s
        self._restart_delay_s = min(2 * self._restart_delay_s, _MAX_RESTART_DELAY_S)

    def _change_link(self, port: str, now_s: float) -> None:
        """Restart conntrackd on another link. By itself, it changes links only when a link loses its carrier."""
        assert self._process is not None
        log.info("conntrackd receives no messages: switching to %s", port)
        self._process.kill()
        self._process.wait()
        self._process = None
        self._first_port = port
        self._start(now_s)

    def _stop(self) -> None:
        process = self._process
        self._process = None
        self._ready = False
        self._entries = {}
        if process is not None:
            process.terminate()
            try:
                process.wait(2)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        if self._setup is not None:
            with suppress(ClusterError):  # if nft is missing, there are no rules to remove
                nftables.replace_table(TABLE, "")

    # -- its commands ---------------------------------------------------------------------------------------------

    def _write_peer_connections_to_kernel(self) -> None:
        """Commit the peer's connections to the kernel, then stop holding packets back."""
        limit = threading.Timer(_MAX_HOLD_S, self._stop_holding_packets_back)
        limit.start()
        began = time.monotonic()
        try:
            self._run_command("-c", timeout_s=_COMMIT_TIMEOUT_S)
            took_ms = round((time.monotonic() - began) * 1000, 1)
            self._commit = {"took_ms": took_ms, "entries": self._entries.get("peer")}
        except ClusterError as error:
            log.warning("The connections could not be committed: %s", error.message)
            self._problem = error
        finally:
            limit.cancel()
            self._stop_holding_packets_back()

    def _is_writing_connections_to_kernel(self) -> bool:
        return self._committing is not None and self._committing.is_alive()

    def _resend_connections_to_peer(self) -> None:
        """Flush conntrackd's caches, and send all of this kernel's connections to the peer."""
        if not self._is_writing_connections_to_kernel():
            self._committing = None
            self._resync_due = False
            if self._is_running():
                self._run_command("-f", "-R", "-B")

    def _stop_holding_packets_back(self) -> None:
        try:
            self._set_packet_holding(False)
            self._holding.over()
        except ClusterError as error:
            self._holding.failed(f"Packets may be held back for {HOLD_TIMEOUT_S} s: {error.message}")

    def _poll(self, now_s: float) -> None:
        """Count the connections, and check that the packet rules still exist and list this gateway's addresses."""
        if self._is_writing_connections_to_kernel():
            return  # Held packets are released once the peer's connections have been written to the kernel.
        self._entries = parse_connection_counts(self._run_command_or_kill_daemon("-s"))
        self._poll_link_counters(now_s)
        # only the passive gateway holds packets back, so only its rules need the current addresses.
        if not self._active and (own := nftables.own_addresses()) != self._own:
            self._own = own
            self._load_nftables_rules()
        try:
            self._set_packet_holding(not self._active)
        except ClusterError:  # The rules are gone: another program has flushed the whole nftables ruleset.
            self._load_nftables_rules()
            self._set_packet_holding(not self._active)
        self._problem = None

    def _check_for_first_peer_message(self, now_s: float) -> None:
        if any(counters.size for counters in parse_link_counters(self._run_command_or_kill_daemon("-s link")).values()):
            self._heard_at = now_s

    def _poll_link_counters(self, now_s: float) -> None:
        assert self._setup is not None
        counters = parse_link_counters(self._run_command_or_kill_daemon("-s link"))
        heard = self._reception.has_new_messages
        self._reception.record_counters(counters)
        if counters and self._reception.has_new_messages:
            self._heard_at = now_s
        # The peer's conntrackd may have restarted and missed updates, so resynchronise.
        if self._reception.has_new_messages and not heard:
            self._run_command("-B" if self._active else "-n")
        send_probes([link for link in self._setup.links if link.port in counters and not counters[link.port].used])
        with suppress(OSError):
            self._no_events = _EVENTS.read_text().strip() == "0"

    def _load_nftables_rules(self) -> None:
        assert self._setup is not None
        nftables.replace_table(TABLE, rules(self._setup, self._own))

    def _set_packet_holding(self, on: bool) -> None:
        nftables.run("nft", "-f", "-", stdin=build_packet_hold_commands(on))

    def _run_command_or_kill_daemon(self, *options: str) -> str:
        """Run a conntrackd command. If conntrackd does not respond, kill it, so that it is restarted."""
        try:
            return self._run_command(*options)
        except ClusterError as error:
            if self._process is None or self._process.poll() is not None:
                raise
            self._hung = True
            self._process.kill()
            raise ClusterError(
                Sentence("conntrackd does not answer and is being restarted: %(why)s", why=error.message)
            ) from None

    def _run_command(self, *options: str, timeout_s: float = _COMMAND_TIMEOUT_S) -> str:
        assert self._setup is not None
        command = (self._setup.program, "-C", str(self._setup.config_file))
        return "".join(nftables.run(*command, *option.split(), timeout_s=timeout_s) for option in options)


def _read_file_tail(file: Path) -> str:
    """Return the tail of a file; empty if it is missing."""
    try:
        with file.open("rb") as output:
            output.seek(max(0, output.seek(0, os.SEEK_END) - 4096))
            return output.read(4096).decode(errors="replace")
    except OSError:
        return ""
