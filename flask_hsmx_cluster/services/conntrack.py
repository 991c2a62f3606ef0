"""Connection tracking follows the role, so that guests' connections survive a failover.

conntrackd runs on both gateways, and the active one replicates every connection. A takeover commits them to the kernel,
which takes 5 ms plus 9 ms per thousand connections. The addresses do not wait for the commit. Until it ends, packets of
unknown connections are held back (see :func:`.conntrackd_config.packet_rules`).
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

from ..alarms import Alarm
from ..errors import ClusterError, cause_of
from ..linux import nftables
from ..logs import Trouble
from ..sentence import Sentence
from ..values import Address, read
from .api import ConntrackCommit
from .conntrackd_config import (
    HELD_S,
    TABLE,
    UDP_PORT,
    ConntrackConfig,
    ConntrackLink,
    Received,
    configuration,
    entries,
    holding,
    received,
)
from .conntrackd_config import packet_rules as rules
from .interface import Participant, alarm_to_json
from .worker_api import CONNTRACK, ConntrackReport, ConntrackSetup

#: Polls without a packet until a link counts as silent. One is too few: probes may arrive just before and after it.
_SILENT_LOOKS = 2
log = logging.getLogger(__name__)
#: How long a command to conntrackd may take, and a commit, s.
_COMMAND_S = 5.0
_COMMIT_S = 30.0
#: A commit holds packets back at most so long, and services wait for it at most so long, s.
_MAX_HELD_S = 2.0
_COMMIT_WAITED_S = 0.5
#: How often conntrackd is asked how many connections it has and what it has received, s.
_LOOK_INTERVAL_S = 5.0
#: For this long after its start, each tick asks whether the first message has arrived, s.
_FIRST_MESSAGE_TIMEOUT_S = 15.0
#: How long conntrackd may take to start, s.
_READY_S = 10.0
#: Restart back-off, s: first wait, longest wait, and the uptime that resets it.
_FIRST_WAIT_S = 1.0
_LONGEST_WAIT_S = 60.0
_RAN_WELL_S = 60.0
#: Failed starts raise an alarm once the back-off exceeds this, s.
_ALARM_AFTER_S = 4.0
_MAXIMUM = Path("/proc/sys/net/netfilter/nf_conntrack_max")
_EVENTS = Path("/proc/sys/net/netfilter/nf_conntrack_events")
#: Time, process and level, with which conntrackd begins a line.
_HEAD = re.compile(r"\[[^]]*\] \(pid=\d+\) \[\w+\] ")


class Reception:
    """Tracks traffic from the peer's conntrackd. It counts polls, not seconds, so a local stall is not silence.

    conntrackd sends a message every second, but only on the link in use. The other links get a *probe*: an empty
    datagram, which the peer's conntrackd counts as a packet and otherwise ignores.
    """

    def __init__(self) -> None:
        self._before: Mapping[str, Received] = {}
        self._without_message = 0
        self._without_packet: Counter[str] = Counter()

    def restarted(self) -> None:
        """Take note that the counters begin at zero. A silence lasts until something arrives."""
        self._before = {}

    def looked(self, now: Mapping[str, Received]) -> None:
        """Take the counters, by port."""
        self._without_message += bool(now)
        for port, counters in now.items():
            before = self._before.get(port, Received())
            self._without_packet[port] = 0 if counters.packets != before.packets else self._without_packet[port] + 1
            if counters.size != before.size:
                self._without_message = 0
        self._before = now

    @property
    def hears(self) -> bool:
        """Whether messages have arrived between the last two looks, on any link."""
        return not self._without_message

    def silent(self) -> list[str]:
        """Return the ports on which neither messages nor probes arrive."""
        return [port for port, looks in list(self._without_packet.items()) if looks >= _SILENT_LOOKS]

    def better_port(self) -> str | None:
        """Return the port to change to: no messages arrive, and a probe has just come there."""
        if self._without_message < _SILENT_LOOKS:
            return None
        return next(
            (port for port, counters in self._before.items() if not (counters.used or self._without_packet[port])), None
        )


def probe(links: Sequence[ConntrackLink]) -> None:
    """Send a probe on each link. The other gateway reports those that do not arrive."""
    for link in links:
        family = socket.AF_INET if link.own.version == 4 else socket.AF_INET6
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            sender.bind((str(link.own), 0))
            sender.sendto(b"", (str(link.peer), UDP_PORT))


class ConnectionTracking(Participant):
    """Runs conntrackd. An empty configuration switches it off.

    No packets are held back while conntrackd is down: the kernel's guess is better than a drop.
    """

    name = CONNTRACK.name
    order = 20

    def __init__(self) -> None:
        self._setup: ConntrackConfig | None = None
        self._own: list[Address] = []
        self._process: subprocess.Popen[bytes] | None = None
        self._ready = self._active = self._silenced = self._resync_due = self._hung = self._no_events = False
        self._reception = Reception()
        self._first_port = ""
        self._problem: ClusterError | None = None
        self._trouble = Trouble(log, "conntrackd is running again")  # operators get an alarm
        self._holding = Trouble(log, "Packets are no longer held back", logging.WARNING)
        self._started_s = self._next_start_s = self._next_look_s = 0.0
        self._wait_s = _FIRST_WAIT_S
        self._entries: dict[str, int] = {}
        self._committing: threading.Thread | None = None
        self._commit: ConntrackCommit | None = None
        self._heard_at: float | None = None  # when a message of the peer was last seen to have arrived

    def configure(self, data: Mapping[str, object]) -> None:
        wanted = ConntrackConfig.parsed(read(ConntrackSetup, data)) if data else None
        if wanted == self._setup:
            return
        self._stop()
        if not (wanted and self._setup and wanted.links == self._setup.links):
            self._reception = Reception()
            self._first_port = ""
        self._setup = wanted
        self._problem = None
        self._wait_s = _FIRST_WAIT_S
        self._next_start_s = 0.0

    def before_active(self) -> None:
        """Begin to commit; the addresses do not wait for it."""
        again = self._active
        self._active = True
        if again:  # a handover has failed: all connections are in this kernel
            return
        if self._running():
            self._committing = threading.Thread(target=self._take, name="commit")
            self._committing.start()
        elif self._process is not None:
            self._let_pass()

    def after_active(self) -> None:
        """Wait briefly for the commit. A long commit must not delay later participants."""
        self._resync_due = True
        if self._committing is not None:
            self._committing.join(_COMMIT_WAITED_S)
        self._resync()

    def before_passive(self) -> None:
        """Stop replicating connection ends: removing an address ends all connections that it masqueraded."""
        if self._running():
            self._ask("-f internal")

    def after_passive(self) -> None:
        """Hold packets back again, let the kernel's entries go in a minute, and ask the other gateway for its own."""
        self._active = self._resync_due = False
        if self._running():
            self._hold(True)
            self._ask("-t", "-n")

    def stop_now(self) -> None:
        """Like :meth:`before_passive`, but there is no time for a command."""
        process = self._process
        if process is not None:
            self._silenced = True
            process.kill()

    def tick(self, now_s: float) -> None:
        """Keep conntrackd running, and poll it."""
        if self._setup is None:
            return
        if self._process is not None and self._process.poll() is not None:
            self._ended(now_s)
        if self._process is None:
            if now_s >= self._next_start_s:
                self._start(now_s)
        elif not self._ready:
            if self._setup.control.exists():
                self._begin()
            elif now_s > self._started_s + _READY_S:
                self._process.kill()
        elif self._resync_due and not self._under_way():
            self._resync()
        elif now_s >= self._next_look_s:
            self._next_look_s = now_s + _LOOK_INTERVAL_S
            self._look(now_s)
            if not self._under_way() and (port := self._reception.better_port()):
                self._change_link(port, now_s)
        elif self._heard_at is None and not self._active and now_s < self._started_s + _FIRST_MESSAGE_TIMEOUT_S:
            self._look_for_first_message(now_s)

    def status(self) -> ConntrackReport:
        alarms = []
        problem = self._problem or ClusterError("")
        if (state := self._state()) == "down" and self._wait_s > _ALARM_AFTER_S:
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
            "alarms": [alarm_to_json(alarm) for alarm in alarms],
            "hears": self._reception.hears,
            "heard_at": self._heard_at,
            "silent": self._reception.silent(),
        }

    def _state(self) -> str:
        if self._setup is None:
            return "off"
        return "running" if self._running() else "down"

    # -- the process ----------------------------------------------------------------------------------------------

    def _running(self) -> bool:
        return self._ready and self._process is not None and self._process.poll() is None

    def _start(self, now_s: float) -> None:
        assert self._setup is not None
        setup = self._setup
        try:
            self._own = nftables.own_addresses()
            self._load_rules()  # from the first moment on; the kernel loads the module nf_conntrack for them
            setup.directory.mkdir(mode=0o700, exist_ok=True)
            setup.configuration.touch(mode=0o600)
            setup.configuration.write_text(configuration(setup, self._own, int(_MAXIMUM.read_text()), self._first_port))
            for left_behind in (setup.lock, setup.control):
                left_behind.unlink(missing_ok=True)
            with setup.output.open("wb") as output:
                self._process = subprocess.Popen(
                    # It ends with this process, however that ends.
                    ["setpriv", "--pdeathsig", "KILL", setup.program, "-C", str(setup.configuration)],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )
        except OSError as error:
            self._failed(now_s, ClusterError(cause_of(error)))
        except ClusterError as error:
            self._failed(now_s, error)
        else:
            self._started_s = now_s
            self._ready = False
            self._hung = False
            self._reception.restarted()
            self._heard_at = None

    def _begin(self) -> None:
        """Do what is due after conntrackd has started."""
        if self._active:
            self._ask_or_end("-R", "-B")
        else:
            self._hold(True)
            self._ask_or_end("-t", "-n")
        self._ready = True
        self._problem = None
        self._trouble.over()

    def _ended(self, now_s: float) -> None:
        assert self._process is not None and self._setup is not None
        code = self._process.returncode
        self._process = None
        if now_s - self._started_s > _RAN_WELL_S:
            self._wait_s = _FIRST_WAIT_S
        if self._silenced:
            self._ready = self._silenced = False
            self._next_start_s = now_s + self._setup.lease_s  # it must not replicate the loss of the addresses
            return
        said = _end_of(self._setup.output).strip().splitlines()
        self._ready = False
        self._entries = {}
        why = _HEAD.sub("", said[-1])[-200:] if said else Sentence("it exited with status %(code)s", code=code)
        remedy = Sentence("It is restarted automatically. Its log is %(output)s.", output=self._setup.output)
        self._failed(now_s, ClusterError(Sentence("it did not answer") if self._hung else why, remedy))
        self._let_pass()

    def _failed(self, now_s: float, problem: ClusterError) -> None:
        if not _MAXIMUM.exists():
            problem = ClusterError(
                Sentence("the kernel does not track connections"),
                Sentence(
                    "Run `modprobe nf_conntrack`. If the module is missing, reboot into the newest installed kernel."
                ),
            )
        self._trouble.failed(f"conntrackd is not running: {problem.message}")
        self._problem = problem
        self._next_start_s = now_s + self._wait_s
        self._wait_s = min(2 * self._wait_s, _LONGEST_WAIT_S)

    def _change_link(self, port: str, now_s: float) -> None:
        """Restart conntrackd on another link. It changes links automatically only on carrier loss."""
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
            with suppress(ClusterError):  # they are not there if nft is not
                nftables.replace_table(TABLE, "")

    # -- its commands ---------------------------------------------------------------------------------------------

    def _take(self) -> None:
        """Commit, and let packets pass when that is done."""
        limit = threading.Timer(_MAX_HELD_S, self._let_pass)
        limit.start()
        began = time.monotonic()
        try:
            self._ask("-c", timeout_s=_COMMIT_S)
            took_ms = round((time.monotonic() - began) * 1000, 1)
            self._commit = {"took_ms": took_ms, "entries": self._entries.get("peer")}
        except ClusterError as error:
            log.warning("The connections could not be committed: %s", error.message)
            self._problem = error
        finally:
            limit.cancel()
            self._let_pass()

    def _under_way(self) -> bool:
        return self._committing is not None and self._committing.is_alive()

    def _resync(self) -> None:
        """After the commit, flush the caches and send all of this kernel's connections to the peer."""
        if not self._under_way():
            self._committing = None
            self._resync_due = False
            if self._running():
                self._ask("-f", "-R", "-B")

    def _let_pass(self) -> None:
        try:
            self._hold(False)
            self._holding.over()
        except ClusterError as error:
            self._holding.failed(f"Packets may be held back for {HELD_S} s: {error.message}")

    def _look(self, now_s: float) -> None:
        """Count the connections, and see whether the packet rules are still there and name this gateway's addresses."""
        if self._under_way():
            return  # the commit releases the packets when it ends
        self._entries = entries(self._ask_or_end("-s"))
        self._look_at_arrivals(now_s)
        if not self._active and (own := nftables.own_addresses()) != self._own:  # an active one holds nothing back
            self._own = own
            self._load_rules()
        try:
            self._hold(not self._active)
        except ClusterError:  # somebody has flushed the whole ruleset
            self._load_rules()
            self._hold(not self._active)
        self._problem = None

    def _look_for_first_message(self, now_s: float) -> None:
        if any(counters.size for counters in received(self._ask_or_end("-s link")).values()):
            self._heard_at = now_s

    def _look_at_arrivals(self, now_s: float) -> None:
        assert self._setup is not None
        counters = received(self._ask_or_end("-s link"))
        heard = self._reception.hears
        self._reception.looked(counters)
        if counters and self._reception.hears:
            self._heard_at = now_s
        if self._reception.hears and not heard:  # a conntrackd started meanwhile cannot know what it missed
            self._ask("-B" if self._active else "-n")
        probe([link for link in self._setup.links if link.port in counters and not counters[link.port].used])
        with suppress(OSError):
            self._no_events = _EVENTS.read_text().strip() == "0"

    def _load_rules(self) -> None:
        assert self._setup is not None
        nftables.replace_table(TABLE, rules(self._setup, self._own))

    def _hold(self, on: bool) -> None:
        nftables.run("nft", "-f", "-", stdin=holding(on))

    def _ask_or_end(self, *options: str) -> str:
        """Run a command. An unresponsive conntrackd would not commit either, so it is killed and restarted."""
        try:
            return self._ask(*options)
        except ClusterError as error:
            if self._process is None or self._process.poll() is not None:
                raise
            self._hung = True
            self._process.kill()
            raise ClusterError(
                Sentence("conntrackd does not answer and is being restarted: %(why)s", why=error.message)
            ) from None

    def _ask(self, *options: str, timeout_s: float = _COMMAND_S) -> str:
        assert self._setup is not None
        command = (self._setup.program, "-C", str(self._setup.configuration))
        return "".join(nftables.run(*command, *option.split(), timeout_s=timeout_s) for option in options)


def _end_of(file: Path) -> str:
    """Return the tail of a file; empty if it is missing."""
    try:
        with file.open("rb") as output:
            output.seek(max(0, output.seek(0, os.SEEK_END) - 4096))
            return output.read(4096).decode(errors="replace")
    except OSError:
        return ""
