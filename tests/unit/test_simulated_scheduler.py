"""The scheduler that runs a simulated pair's threads in turn."""

import subprocess
import sys
import time
from unittest import mock

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.machine.scheduler import Scheduler

INTERRUPTED = """
import signal, time
from flask_hsmx_cluster.testing.machine.scheduler import Scheduler

def interrupt():
    time.sleep(0.1)  # The main thread blocks meanwhile, and sees the signal only when it has its turn again.
    signal.raise_signal(signal.SIGINT)

scheduler = Scheduler()
with scheduler.enter():
    scheduler.spawn(None, interrupt)
    scheduler.sleep(1)
"""


def test_ctrl_c_that_reaches_a_simulated_thread_ends_the_program() -> None:
    done = subprocess.run([sys.executable, "-c", INTERRUPTED], capture_output=True, text=True, timeout=120)
    assert done.stderr.splitlines()[-1] == "KeyboardInterrupt"


@pytest.mark.slow
def test_a_simulated_pair_switches_threads_at_the_same_moments_in_every_run(monkeypatch: pytest.MonkeyPatch) -> None:
    runs: list[list[float]] = []
    wait = Scheduler.wait

    def record(scheduler, condition, timeout_s):
        runs[-1].append(scheduler.now)
        return wait(scheduler, condition, timeout_s)

    monkeypatch.setattr(Scheduler, "wait", record)
    second = int(time.time())
    for fraction in (0.1234567, 0.7654321):
        clock = mock.Mock(time=mock.Mock(return_value=second + fraction))
        monkeypatch.setattr(f"{Scheduler.__module__}.time", clock)
        runs.append([])
        app = Flask(__name__)
        app.config.update(SECRET_KEY="x", HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
        HSMXCluster(app, permission=lambda _action: True)
        with SimulatedPair(app) as pair:
            pair.fail_over()
    assert runs[0] == runs[1]
