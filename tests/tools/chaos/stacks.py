"""Where the threads of a gateway's Python programs are, written into their logs when a pair does not get into order."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

from sample_app.lab import Gateway
from sample_app.lab.privileges import REPOSITORY

#: A real-time signal that nobody else uses; ``preload/sitecustomize.py`` answers it.
ASKS = 40
#: How an answer begins, with the process's id.
ANSWER = "Threads of process {}:"
#: Time for the answers, s. One whose main thread does not come back from a call gives none.
ANSWERS_WITHIN_S = 15.0
#: Where the programs of a gateway write to.
LOGS = ("agent", "web", "https")
PRELOAD = f"PYTHONPATH={Path(__file__).parent / 'preload'}:{REPOSITORY}"


def start_answering(gateway: Gateway, uid: int) -> None:
    """Have the programs of a user answer from their next start on."""
    gateway.started_by[uid] = ("env", PRELOAD)


def ask(gateway: Gateway) -> None:
    """Have every program that answers write where its threads are. Those that would die of the signal get none."""

    def answers(pid: int) -> int:
        return sum(gateway.log(name).count(ANSWER.format(pid)) for name in LOGS)

    statuses = {}
    for pid in gateway.namespace.pids():
        before = answers(pid)
        with contextlib.suppress(OSError):
            if _caught_signals(pid) >> (ASKS - 1) & 1:
                os.kill(pid, ASKS)
                statuses[pid] = before
    end = time.monotonic() + ANSWERS_WITHIN_S
    while any(answers(pid) == before for pid, before in statuses.items()) and time.monotonic() < end:
        time.sleep(0.1)


def _caught_signals(pid: int) -> int:
    for line in Path("/proc", str(pid), "status").read_text().splitlines():
        if line.startswith("SigCgt:"):
            return int(line.split()[1], 16)
    return 0
