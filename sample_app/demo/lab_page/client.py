"""What the client sees, live and in bounded memory: answers from the virtual IP, outages, and who holds it."""

import json
import subprocess
import sys
import threading
import time
from collections import Counter, deque
from pathlib import Path
from typing import Any

from flask_hsmx_cluster.testing.lab_page.rig import Outage

from ...machines import Machines

#: Interval between the client's pings, s.
ASK_INTERVAL_S = 0.005
#: A column of the chart lasts this long, s, and the chart has this many.
COLUMN_INTERVAL_S = 0.05
COLUMNS = 600
#: The probe reports with this delay at most; younger columns are not drawn, s.
MAX_PROBE_DELAY_S = 0.15
#: A gap of at least this length gets its own log entry, s.
MIN_LOGGED_GAP_S = 0.06

_REPOSITORY = Path(__file__).resolve().parents[3]


class LiveClient:
    """Runs two of the lab's probes, and keeps their results of the last 30 s."""

    def __init__(self, machines: Machines) -> None:
        lab = machines.lab
        self._machines = machines
        self._lock = threading.Lock()
        self._counts: Counter[int] = Counter()
        self._last_answer: float | None = None
        self._watched: deque[Outage] = deque(maxlen=20)
        self._silences: deque[Outage] = deque(maxlen=20)
        self._held: dict[str, set[str]] = {gateway.namespace.name: set() for gateway in lab.gateways}
        self._first_answer: float | None = None
        names = [gateway.namespace.name for gateway in lab.gateways]
        self._probes = [
            self._follow_probe(self._record_reply, "ping", lab.client.name, lab.virtual_ip, str(ASK_INTERVAL_S)),
            self._follow_probe(self._record_address_event, "addresses", *names),
        ]

    def close(self) -> None:
        """End the probes."""
        for process, thread in self._probes:
            assert process.stdin
            process.stdin.close()
            process.wait(5)
            thread.join(5)

    def check_in(self) -> str | None:
        """Let a guest log in and surf, and return the voucher; None if the lab has no portal."""
        return self._machines.check_in().voucher if self._machines.internet else None

    def describe_guest(self) -> dict[str, int] | None:
        """Return the guest's figures; None before one has logged in."""
        if (guest := self._machines.guest) is None:
            return None
        records = guest.records()
        return {
            "pages": guest.pages,
            "errors": guest.errors,
            "logins_lost": guest.logins_lost,
            "sessions": len({record.session for record in records}),
            "seconds": records[-1].seconds if records else 0,
        }

    def watch(self) -> Outage:
        """Start measuring the longest gap in replies, and end the previous measurement."""
        now = time.monotonic()
        with self._lock:
            for outage in self._watched:
                outage.until = outage.until or now
            self._watched.append(Outage(now))
            return self._watched[-1]

    def holds(self, namespace: str, address: str) -> bool:
        """Tell whether a kernel has an address."""
        return address in self._held[namespace]

    def list_reply_gaps(self, since: float) -> list[Outage]:
        """Return the significant gaps in replies that ended after a time."""
        with self._lock:
            return [silence for silence in self._silences if silence.until and silence.until > since]

    def snapshot(self) -> dict[str, Any]:
        """Return what the chart needs: a digit per column, oldest first.

        0 to 9 stand for none to all answered, a dash for the time before the first answer ever.
        """
        now = time.monotonic()
        newest = int((now - MAX_PROBE_DELAY_S) / COLUMN_INTERVAL_S)
        most = COLUMN_INTERVAL_S / ASK_INTERVAL_S
        with self._lock:
            started = int((self._first_answer or now) / COLUMN_INTERVAL_S)
            columns = "".join(
                "-" if column < started else str(min(9, round(9 * self._counts[column] / most)))
                for column in range(newest - COLUMNS + 1, newest + 1)
            )
            silent_s = now - MAX_PROBE_DELAY_S - (self._last_answer or now)
            if silent_s > MIN_LOGGED_GAP_S:
                self._extend_outage(now - MAX_PROBE_DELAY_S)
        return {
            "columns": columns,
            "newest": newest,
            "column_ms": COLUMN_INTERVAL_S * 1000,
            "ever": self._last_answer is not None,
            "silent_ms": max(0, round(silent_s * 1000)) if silent_s > MIN_LOGGED_GAP_S else 0,
        }

    def _extend_outage(self, now: float) -> None:
        """Extend the measured outage by a gap that is still going on."""
        assert self._last_answer is not None
        for outage in self._watched:
            if outage.until is None:
                outage.longest_s = max(outage.longest_s, now - self._last_answer)

    def _record_reply(self, record: list[Any]) -> None:
        at = float(record[2])
        with self._lock:
            if self._last_answer is not None:
                gap = at - self._last_answer
                for outage in self._watched:
                    if outage.until is None and at > outage.at:
                        outage.longest_s = max(outage.longest_s, gap)
                if gap > MIN_LOGGED_GAP_S:
                    self._silences.append(Outage(self._last_answer, gap, at))
            self._first_answer = self._first_answer or at
            self._last_answer = at
            column = int(at / COLUMN_INTERVAL_S)
            self._counts[column] += 1
            if len(self._counts) > 2 * COLUMNS:
                for old in [each for each in self._counts if each < column - COLUMNS - 20]:
                    del self._counts[old]

    def _record_address_event(self, record: list[Any]) -> None:
        name, _at, present, address = record
        intervals = self._held[name]
        (intervals.add if present else intervals.discard)(address)

    def _follow_probe(self, take: Any, *arguments: str) -> tuple[subprocess.Popen[bytes], threading.Thread]:
        process = subprocess.Popen(
            [sys.executable, "-m", "sample_app.lab.probe", *arguments],
            cwd=_REPOSITORY,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            process_group=0,  # Ctrl-C is for the demo; a probe ends when its input closes
        )

        def read() -> None:
            assert process.stdout
            with process.stdout as lines:
                for line in lines:
                    record = json.loads(line)
                    if isinstance(record, list):
                        take(record)

        thread = threading.Thread(target=read, name=f"probe {arguments[0]}", daemon=True)
        thread.start()
        return process, thread
