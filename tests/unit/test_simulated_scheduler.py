"""The scheduler that runs a simulated pair's threads in turn."""

import subprocess
import sys

INTERRUPTED = """
import signal, time
from flask_hsmx_cluster.testing.machine.scheduler import Scheduler

def interrupt():
    time.sleep(0.1)  # The main thread blocks meanwhile, and sees the signal only when it has its turn again.
    signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
scheduler = Scheduler()
with scheduler.enter():
    scheduler.spawn(None, interrupt)
    scheduler.sleep(1)
"""


def test_ctrl_c_that_reaches_a_simulated_thread_ends_the_program() -> None:
    done = subprocess.run([sys.executable, "-c", INTERRUPTED], capture_output=True, text=True, timeout=120)
    assert done.stderr.splitlines()[-1] == "KeyboardInterrupt"
