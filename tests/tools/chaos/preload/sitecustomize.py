"""Python itself runs this at its start where its directory is on PYTHONPATH.

It sleeps by ``select`` from then on: Debian 12's libfaketime (0.9.10) lets ``clock_nanosleep`` fail with EINVAL where
the monotonic clock is to stay true (wolfcw/libfaketime issue 426), and that is what Python's ``time.sleep`` uses.

And asked by a signal it writes into its log where each of its threads is. Not by ``faulthandler``, which reads the
frames of threads while they run: a busy web app died of that (SIGSEGV, Python 3.11).
"""

import os
import select
import signal
import sys
import time
import traceback
from typing import SupportsIndex

#: As in ``tests/tools/chaos/stacks.py``.
_ASKS = 40
_ANSWER = "Threads of process {}:"


def _sleep(seconds: SupportsIndex | float, /) -> None:
    select.select([], [], [], float(seconds))


def _tell(*_: object) -> None:
    lines = [_ANSWER.format(os.getpid())]
    for thread, frame in sys._current_frames().items():
        lines += [f"Thread {thread:#x}", *map(str.rstrip, traceback.format_stack(frame))]
    with open(2, "w", closefd=False) as log:
        log.write("\n".join(lines) + "\n")


time.sleep = _sleep
signal.signal(_ASKS, _tell)
