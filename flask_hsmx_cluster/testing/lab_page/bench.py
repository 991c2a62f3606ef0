"""What can be done to the lab from the page, and the state it is in."""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

from ...core.i18n.simulated import leave_out_measured_times
from ...core.values import Json
from ...errors import ClusterError
from .rig import DIRECT_CABLES, GATEWAYS, Outage, Rig

#: Polling interval of the gateways' status, s.
POLL_INTERVAL_S = 0.25
#: An outage is attributed to an action for this long, s.
MAX_ACTION_AGE_S = 30.0
#: A gap up to this length comes from the ping interval and is no outage, s.
MAX_NORMAL_GAP_S = 0.015
MAX_LOG = 60

Agent = Literal["running", "frozen", "dead"]


@dataclass
class LogEntry:
    """A line of the log.

    :param outage: the silence that followed; None for what is not expected to cause one.
    """

    at: float
    text: str
    kind: str = "action"  # action, role, silence, problem
    outage: Outage | None = None


class Refused(Exception):
    """The action is not possible now. The message says why."""


class Bench:
    """Controls a pair of gateways and its faults for the lab page, for one user at a time."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.forming = False
        self._virtual_ip = rig.virtual_ip
        self._off: set[str] = set()
        self._frozen: set[str] = set()
        self._pulled: set[tuple[str, str]] = set()
        self._status: dict[str, Json | None] = dict.fromkeys(GATEWAYS)
        self._log: deque[LogEntry] = deque(maxlen=MAX_LOG)
        self._busy = threading.Lock()
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._poll, args=(name,), name=f"ask {name}", daemon=True) for name in GATEWAYS
        ]
        self._threads.append(threading.Thread(target=self._check_in, name="check in", daemon=True))
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """End the threads."""
        self._stop.set()
        for thread in self._threads:
            thread.join(10)

    # Actions

    def act(self, action: str, name: str = "", cable: str = "") -> None:
        """Carry out an action of the page.

        :raises Refused: it is unknown, or makes no sense now.
        """
        on_both = {"form": self._form, "dissolve": self._dissolve, "split": self._split, "mend": self._mend}
        on_cable = {"pull": self._pull, "plug": self._plug}
        on_gateway: dict[str, Callable[[str], None]] = {
            "power_off": self._power_off,
            "power_on": self._power_on,
            "reboot": self._reboot,
            "freeze": self._freeze,
            "thaw": self._thaw,
            "kill": self._kill,
            "start": self._start,
            "failover": self._failover,
        }
        with self._busy, self._refusing_on_error():
            if action in on_both:
                on_both[action]()
            elif action in on_cable and name in GATEWAYS and cable in self.rig.cables:
                on_cable[action](name, cable)
            elif action not in on_gateway or name not in GATEWAYS:
                raise Refused("There is no such thing in this lab.")
            elif name in self._off and action != "power_on":
                raise Refused(f"{_title(name)} is off. Switch it on first.")
            else:
                on_gateway[action](name)

    @contextlib.contextmanager
    def _refusing_on_error(self) -> Iterator[None]:
        try:
            yield
        except (self.rig.error, ClusterError) as error:
            self._add_log_entry(str(error), "problem")
            raise Refused(str(error)) from None

    def _pull(self, name: str, cable: str) -> None:
        if (name, cable) in self._pulled:
            raise Refused("That cable is pulled already.")
        self._log_action(f"{_cable(name, cable)} pulled")
        self.rig.pull(name, cable)
        self._pulled.add((name, cable))

    def _plug(self, name: str, cable: str) -> None:
        self._log_action(f"{_cable(name, cable)} plugged in")
        self.rig.plug(name, cable)
        self._pulled.discard((name, cable))

    def _power_off(self, name: str) -> None:
        self._log_action(f"{_title(name)} powered off")
        self._off.add(name)
        self._frozen.discard(name)
        self.rig.gateways[name].power_off()

    def _power_on(self, name: str) -> None:
        if name not in self._off:
            raise Refused(f"{_title(name)} is on already.")
        self._log_action(f"{_title(name)} powered on")
        self.rig.gateways[name].power_on()
        self._off.discard(name)

    def _reboot(self, name: str) -> None:
        self._log_action(f"{_title(name)} rebooted")
        self._frozen.discard(name)
        self.rig.reboot(name)

    def _freeze(self, name: str) -> None:
        self._log_action(f"Agent of {_title(name)} frozen")
        self.rig.gateways[name].freeze_agent()
        self._frozen.add(name)

    def _thaw(self, name: str) -> None:
        self._log_action(f"Agent of {_title(name)} thawed")
        self.rig.gateways[name].thaw_agent()
        self._frozen.discard(name)

    def _kill(self, name: str) -> None:
        self._log_action(f"Agent of {_title(name)} killed (kill -9)")
        self.rig.gateways[name].kill_agent()
        self._frozen.discard(name)

    def _start(self, name: str) -> None:
        if self.rig.gateways[name].agent_runs:
            raise Refused("The agent is running already.")
        self._log_action(f"Agent of {_title(name)} started")
        self.rig.gateways[name].start_agent()

    def _failover(self, name: str) -> None:
        if name in self._frozen:
            raise Refused("A frozen agent cannot be asked for anything.")
        self._log_action("Failover requested")
        self.rig.gateways[name].call("failover")

    def _split(self) -> None:
        """Pull every cable of the active gateway. The other one cannot tell that from a power loss."""
        active = self._list_active()
        if len(active) != 1 or self._off or not self._is_formed():
            raise Refused("A split-brain starts from one active and one passive gateway. Repair everything first.")
        self._log_action(f"All cables of {_title(active[0])} pulled")
        # The links go first, and the others together. Over any cable that is left, the active gateway would hand over.
        for name, are_direct in ((GATEWAYS[0], True), (active[0], False)):
            cables = [cable for cable in self.rig.cables if (cable in DIRECT_CABLES) == are_direct]
            self.rig.pull(name, *cables)
            self._pulled.update((name, cable) for cable in cables)

    def _mend(self) -> None:
        self._log_action("Everything repaired")
        for name, cable in sorted(self._pulled):
            self.rig.plug(name, cable)
        self._pulled.clear()
        for name, gateway in self.rig.gateways.items():
            if name in self._off:
                gateway.power_on()
            elif name in self._frozen:
                gateway.thaw_agent()
            elif not gateway.agent_runs:
                gateway.start_agent()
        self._off.clear()
        self._frozen.clear()

    def _form(self) -> None:
        if self.forming or self._is_formed():
            raise Refused("The two gateways are a cluster already, or about to be one.")
        if self._off or self._frozen or self._pulled:
            raise Refused("Repair everything first: forming needs both gateways and all cables.")
        self.forming = True

        def work() -> None:
            try:
                self.rig.form()
            except (self.rig.error, ClusterError, OSError) as error:
                self._add_log_entry(f"Forming failed: {str(error).splitlines()[0]}", "problem")
            else:
                self._add_log_entry("Formed a cluster: A created it, B joined with the pairing code")
            finally:
                self.forming = False

        threading.Thread(target=work, name="form", daemon=True).start()

    def _dissolve(self) -> None:
        """Make both gateways standalone, so that the user can form the pair on their pages."""
        self._mend()
        for name in sorted(GATEWAYS, key=self._list_active().__contains__):
            if self.rig.gateways[name].call("status")["cluster"]:
                self.rig.gateways[name].call("leave", force=True)
        self._add_log_entry("Both gateways have left the cluster")

    def _check_in(self) -> None:
        """Let a guest log in as soon as the cluster is ready, if the rig has one."""
        while self.forming or not all(status and status["readiness"]["ready"] for status in self._status.values()):
            if self._stop.wait(POLL_INTERVAL_S):
                return
        try:
            if self.rig.client and (voucher := self.rig.client.check_in()):
                self._add_log_entry(f"A guest logged in with voucher {voucher}")
        except (self.rig.error, ClusterError) as error:
            self._add_log_entry(f"No guest could log in: {str(error).splitlines()[0]}", "problem")

    # Status for the page

    def snapshot(self) -> Json:
        """Return everything that the page draws."""
        now = time.monotonic()
        return {
            "formed": self._is_formed(),
            "forming": self.forming,
            "virtual_ip": self._virtual_ip,
            "gateways": {name: self._describe_gateway(name) for name in GATEWAYS},
            "pulled": [f"{cable}-{name}" for name, cable in sorted(self._pulled)],
            "client": self.rig.client.snapshot() if self.rig.client else None,
            "guest": self.rig.client.describe_guest() if self.rig.client else None,
            "log": [self._format_log_entry(entry, now) for entry in self._list_log_entries()],
        }

    def _describe_gateway(self, name: str) -> Json:
        status = self._status[name] or {}
        node = status.get("node", {})
        off = name in self._off
        agent = self._describe_agent(name)
        return {
            "power": not off,
            "agent": agent,
            "role": "off" if off else agent if agent != "running" else node.get("role", "starting"),
            "why": "" if off or agent != "running" else self._quote(node.get("why", "")),
            "ready": bool(status.get("readiness", {}).get("ready")),
            "reasons": [self._quote(reason) for reason in status.get("readiness", {}).get("reasons", [])[:3]],
            "alarms": [self._quote(alarm["text"]) for alarm in status.get("alarms", [])][:3],
            "holds": not off and self.rig.holds(name, self._virtual_ip),
        }

    def _quote(self, text: str) -> str:
        return leave_out_measured_times(text) if self.rig.simulated else text

    def _describe_agent(self, name: str) -> Agent:
        if not self.rig.gateways[name].agent_runs:
            return "dead"
        return "frozen" if name in self._frozen else "running"

    def _list_active(self) -> list[str]:
        return [name for name, status in self._status.items() if status and status["node"]["role"] == "active"]

    def _is_formed(self) -> bool:
        return any(status and status.get("cluster") and status.get("peer") for status in self._status.values())

    def _list_log_entries(self) -> list[LogEntry]:
        entries = list(self._log)  # other threads append to it
        outages = [entry.outage for entry in entries if entry.outage]
        for silence in self.rig.client.list_reply_gaps(time.monotonic() - 600) if self.rig.client else ():
            # A gap that followed an action is shown in that action's entry.
            if not any(each.at - 0.5 <= silence.at <= (each.until or each.at + MAX_ACTION_AGE_S) for each in outages):
                entries.append(LogEntry(silence.at, "The client had no answer", "silence", silence))
        return sorted(entries, key=lambda entry: -entry.at)[:14]

    @staticmethod
    def _format_log_entry(entry: LogEntry, now: float) -> Json:
        outage_ms = None
        if entry.outage is not None:
            if entry.outage.until is None and now > entry.outage.at + MAX_ACTION_AGE_S:
                entry.outage.until = now
            outage_ms = round(entry.outage.longest_s * 1000) if entry.outage.longest_s > MAX_NORMAL_GAP_S else 0
        return {
            "ago_s": round(now - entry.at),
            "at": round(entry.at, 2),
            "text": entry.text,
            "kind": entry.kind,
            "outage_ms": outage_ms,
        }

    def _log_action(self, text: str) -> None:
        """Log an action. If the rig has a client, measure the outage that the action causes."""
        outage = self.rig.client.watch() if self.rig.client else None
        self._log.append(LogEntry(time.monotonic(), text, outage=outage))

    def _add_log_entry(self, text: str, kind: str = "role") -> None:
        self._log.append(LogEntry(time.monotonic(), text, kind))

    def _poll(self, name: str) -> None:
        while not self._stop.wait(POLL_INTERVAL_S):
            before = self._status[name]
            status = self._fetch_status(name)
            self._status[name] = status
            if status and status["node"]["role"] == "active" and status["virtual_ips"]:
                addresses = [vip["address"].partition("/")[0] for vip in status["virtual_ips"]]
                # The client pings the rig's address. The first one may be the uplink's.
                self._virtual_ip = self.rig.virtual_ip if self.rig.virtual_ip in addresses else addresses[0]
            if before and status and before["node"]["role"] != status["node"]["role"]:
                why = self._quote(status["node"]["why"])
                self._add_log_entry(f"{_title(name)} is now {status['node']['role']}" + (f": {why}" if why else ""))

    def _fetch_status(self, name: str) -> Json | None:
        if name in self._off or self._describe_agent(name) != "running":
            return None
        try:
            return self.rig.gateways[name].call("status")
        except ClusterError:
            return None


def _title(name: str) -> str:
    return f"Gateway {name.upper()}"


def _cable(name: str, cable: str) -> str:
    return f"{cable.capitalize()} cable" if cable in DIRECT_CABLES else f"{cable.upper()} cable of {_title(name)}"
