"""The lab's sites and pairs, as the judge uses them."""

import contextlib
import json
import os
import re
import subprocess
import threading
import time
from collections.abc import Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from flask_hsmx_cluster.control import ControlClient
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.replication.storage.quarantine_filter import MAX_IDS
from sample_app.lab import Gateway, Lab, LabError
from sample_app.lab.guest import until
from sample_app.lab.privileges import GROUP, WEB_UID
from tests.support.waiting import within

from ..headlines import Sight
from ..history import read_history
from ..lines import read_lines
from ..play import POLL_S, NotJudged, Repair
from ..record import FOREVER, Quarantine, Record, Span, Write
from ..schedule import Episode, Fault, Pace, Site
from . import ledger, servers
from .devices import PATIENCE_S
from .faults import FAULTS
from .guests import Guests
from .hotel import Hotel, open_hotel, portal_of
from .layouts import LAYOUTS, SEASON_LAYOUT, TABLE_LAYOUT
from .machine import Machine, Refused

PACE = Pace(steps=3, repeats=3, longest_s=10.0, waits=0.25, tries_history=True)
_LAYOUTS = {**LAYOUTS, SEASON_LAYOUT.name: SEASON_LAYOUT, TABLE_LAYOUT.name: TABLE_LAYOUT}
*SITES, SEASON_SITE, TABLE_SITE = [
    Site(name, {kind: each.kind_at(layout) for kind, each in FAULTS.items() if each.fits(layout)}, layout.own_s)
    for name, layout in _LAYOUTS.items()
]
#: Episodes are drawn for these only on request.
SPECIAL_SITES = [SEASON_SITE, TABLE_SITE]
#: In an almost empty directory, the few files lost at a power-off would count as a mass deletion.
_PAGES = [f"pages/{number}.html" for number in range(50)]
_LOOK_INTERVAL_S = 0.1
_STATUS_TIMEOUT_S = 1.5
_REJOIN_S = 20.0
_HISTORY_S = 30.0
#: A history gets this long to give each fault its length. One that nobody knows never comes.
_LENGTHS_S = 10.0
#: The processors are overloaded in each second in which they are idle for less than this share.
_IDLE_SHARE = 0.1
_IDLE = 3  # its column in /proc/stat
#: A look that finds no guest trying stands for this long a time.
_UNTRIED_S = 1.0
_LOG_CHARACTERS = 60_000


@contextlib.contextmanager
def open_pair(episode: Episode, record: Record) -> Iterator[LabPair]:
    """Give a formed pair whose guests are served, and leave its logs in the record.

    :raises NotJudged: the lab has failed.
    """
    with open_hotel(_LAYOUTS[episode.site.name]) as hotel:
        try:
            hotel.build(servers.WEBHOOK)
            with contextlib.closing(LabPair(hotel, record)) as pair, servers.run_webhook(hotel.lab, pair.note_message):
                pair.start()
                yield pair
                pair.check_invoices()
                pair.read_histories()
        except (LabError, ClusterError, OSError, psycopg.Error, subprocess.SubprocessError, AssertionError) as error:
            raise NotJudged(f"{type(error).__name__}: {error}") from error
        finally:
            record.logs += map(_read_logs, hotel.lab.gateways)


class LabPair:
    """See :class:`..play.Pair`."""

    def __init__(self, hotel: Hotel, record: Record) -> None:
        self._hotel = hotel
        self._record = record
        self._began = time.monotonic()
        self._gateways = {gateway.name: gateway for gateway in hotel.lab.gateways}
        self._guests = Guests(hotel, record, self.now)
        self._modes: dict[str, int] = {}
        self._pages = iter(_PAGES)
        self._unrepaired = contextlib.ExitStack()
        self._closed = threading.Event()
        self._watchers = [
            threading.Thread(target=watch, daemon=True) for watch in (self._watch_holders, self._watch_processors)
        ]
        record.logs.append(f"The episode's clock began at {time.strftime('%X')}.")

    def start(self) -> None:
        """Let the guests in, and wait until they are served. What they got before does not count."""
        for watcher in self._watchers:
            watcher.start()
        lab = self._hotel.lab
        ledger.print_vouchers(lab.a)
        self._guests.start()
        for name in _PAGES:
            path = portal_of(lab.a) / name
            path.write_text(name)
            path.chmod(0o664)
            os.chown(path, WEB_UID, GROUP)
            self._record.writes.append(Write(name, lab.a.name, self.now(), "file"))
        self.wait(PATIENCE_S)
        until(lambda: ledger.list_in_service(lab.b, {}) >= set(_PAGES), "the pages are not copied")
        until(self.is_serving, "the guests are not served to begin with")
        self._hotel.flush_disks()
        self._record.forget_outages()

    def note_message(self, subject: str) -> None:
        self._record.messages.append(f"at {self.now():.1f} s: {subject}")

    def check_invoices(self) -> None:
        if gaps := ledger.list_gaps(self._gateways[self._record.holder]):
            self._record.broken["gap in the invoices"] = f"{len(gaps)} numbers, such as {min(gaps)}"

    def read_histories(self) -> None:
        """Note what each gateway lists, unless the two have not met again."""
        if "not whole" in self._record.broken:
            return
        deadline = self.now() + _LENGTHS_S
        while self.now() < deadline and not all(map(_has_all_lengths, self._gateways.values())):
            self.wait(POLL_S)
        for name, gateway in self._gateways.items():
            within(_HISTORY_S, partial(_has_whole_history, gateway))
            history = _fetch_history(gateway)
            began_at = time.time() - self.now()
            self._record.histories[name] = list(read_history(history, began_at))
            self._record.lines[name] = read_lines(history, began_at)
            self._record.logs.append(f"===== {name}, history\n{json.dumps(history, indent=1)}")

    def close(self) -> None:
        self._closed.set()
        self._guests.close()
        for watcher in self._watchers:
            watcher.join()
        self._unrepaired.close()

    @property
    def selling(self) -> bool:
        return self._guests.selling

    @selling.setter
    def selling(self, on: bool) -> None:
        self._guests.selling = on

    def now(self) -> float:
        return time.monotonic() - self._began

    def wait(self, seconds: float) -> None:
        time.sleep(seconds)

    def inject(self, fault: Fault, gateway: str) -> Repair | None:
        machine = Machine(
            self._hotel,
            self._gateways[gateway],
            fault.amount,
            self._guests,
            self._record,
            next(self._pages),
            self._modes,
            self.now,
        )
        self._unrepaired.callback(machine.end_programs)
        try:
            FAULTS[fault.kind].cause(machine)
        except (Refused, ClusterError) as refusal:
            self._record.logs.append(f"{fault.kind} on {gateway} at {self.now():.1f} s was left out: {refusal}")
            machine.undo()
            return None
        return machine.undo

    def is_serving(self) -> bool:
        return self._guests.are_served()

    def list_critical_alarms(self) -> set[str]:
        keys = set()
        for name, gateway in self._gateways.items():
            try:
                alarms = gateway.call("status")["alarms"]
            except ClusterError:
                alarms = [{"key": "no answer", "severity": "critical"}]
            keys |= {f"{name}: {alarm['key']}" for alarm in alarms if alarm["severity"] == "critical"}
        return keys

    def look(self) -> Sight | None:
        statuses = {}
        for name, gateway in self._gateways.items():
            with contextlib.suppress(ClusterError):
                if gateway not in self._hotel.dark:
                    statuses[name] = ControlClient(gateway.state / "agent.sock", _STATUS_TIMEOUT_S).call("status")
        verdicts = {name: status["verdict"] for name, status in statuses.items() if status.get("verdict")}
        evidence = {
            name: {key: status.get(key) for key in ("verdict", "guest_path", "alarms")}
            for name, status in statuses.items()
        }
        served = self._guests.find_served()
        if served == "all" and not self.selling and not ledger.would_sell(self._gateways[self._record.holder]):
            served = "some"  # nobody tries to buy, but nobody could
        return Sight(
            served,
            states={name: verdict["state"] for name, verdict in verdicts.items()},
            evidence=f"===== at {self.now():.1f} s\n{json.dumps(evidence, indent=1)}",
            reasons={name: f"{verdict['cause']} {verdict['remedy']}" for name, verdict in verdicts.items()},
            formerly_served=self._guests.count_formerly_served(),
        )

    def find_absent(self, writes: Collection[Write]) -> dict[Write, bool]:
        in_service = ledger.list_in_service(self._gateways[self._record.holder], self._modes)
        absent = [write for write in writes if write.name not in in_service]
        kept = set().union(*map(ledger.list_in_quarantine, self._gateways.values() if absent else ()))
        return {write: write.name in kept for write in absent}

    def empty_quarantine(self) -> Quarantine | None:
        within(_REJOIN_S, self._is_in_step)  # the standby fills its quarantine when it rejoins
        gateways = self._gateways.values()
        if not (rows := sum(len(ledger.list_undecided_ids(gateway)) for gateway in gateways)):
            return None
        names = set().union(*map(ledger.list_undecided_names, gateways))
        in_service = ledger.list_in_service(self._gateways[self._record.holder], self._modes)
        for gateway in gateways:
            with contextlib.suppress(ClusterError):
                self._record.logs.append(f"At {self.now():.1f} s, {gateway.name} has {gateway.call('quarantine')}")
                ids = ledger.list_undecided_ids(gateway)
                for first in range(0, len(ids), MAX_IDS):
                    gateway.call("discard", ids=ids[first : first + MAX_IDS])
        return Quarantine(self.now(), rows, names & in_service, names - in_service)

    def _is_in_step(self) -> bool:
        with contextlib.suppress(ClusterError):
            return bool(self._gateways[self._record.holder].call("status")["data"]["synchronous"])
        return False

    def _watch_holders(self) -> None:
        while not self._closed.wait(_LOOK_INTERVAL_S):
            lit = [gateway for gateway in self._gateways.values() if gateway not in self._hotel.dark]
            self._record.see_holders([gateway.name for gateway in lit if _has_virtual_ip(gateway)], self.now())
            if not self.selling or self._guests.find_served() is None:
                self._record.untried.append(Span(self.now() - _UNTRIED_S, self.now()))

    def _watch_processors(self) -> None:
        since, before = self.now(), _read_processor_ticks()
        while not self._closed.wait(1.0):
            now, ticks = self.now(), _read_processor_ticks()
            if ticks[_IDLE] - before[_IDLE] < _IDLE_SHARE * (sum(ticks) - sum(before)):
                self._record.overloads.append(Span(since, now))
            since, before = now, ticks


def _read_processor_ticks() -> list[int]:
    return [int(ticks) for ticks in Path("/proc/stat").read_text().split()[1:9]]


def _fetch_history(gateway: Gateway) -> dict[str, Any]:
    """Return a gateway's history, with the incidents of all its pages."""
    with contextlib.suppress(ClusterError):  # there may be no incident
        gateway.call("incident")  # it fetches the other gateway's events
    history = page = dict(gateway.call("history", limit=100))
    while page["before"]:
        page = gateway.call("history", limit=100, before=page["before"])
        history["incidents"] += page["incidents"]
    return history


def _has_all_lengths(gateway: Gateway) -> bool:
    """The alarm about files that a failover has left behind lasts until an operator removes them."""
    alarms = (each for each in _fetch_history(gateway)["incidents"] if each["kind"].startswith("alarm_"))
    return all(each["lasted_s"] or each["kind"].startswith("alarm_files_unfetched") for each in alarms)


def _has_whole_history(gateway: Gateway) -> bool:
    """Return whether a gateway has the other one's record, and has seen the end of each outage."""
    history = _fetch_history(gateway)
    return not history["problem"] and all(each.span.end < FOREVER for each in read_history(history, 0.0))


def _has_virtual_ip(gateway: Gateway) -> bool:
    with gateway.namespace.entered():
        routes = Path("/proc/thread-self/net/fib_trie").read_text()
    return re.search(rf"-- {re.escape(Lab.virtual_ip)}\n\s+/32 host LOCAL", routes) is not None


def _read_logs(gateway: Gateway) -> str:
    logs = {name: gateway.log(name) for name in ("agent", "web")}
    with contextlib.suppress(ClusterError, LabError, OSError):
        logs["postgres"] = gateway.postgres_in_place().log()
        logs["status"] = json.dumps(gateway.call("status"), indent=1)
    return "\n".join(f"===== {gateway.node_name}, {name}\n{text[-_LOG_CHARACTERS:]}" for name, text in logs.items())
