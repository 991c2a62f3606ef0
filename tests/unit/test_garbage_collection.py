"""The package tunes the garbage collector only in its own processes, and never leaves it off."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc, runpy, sys, types
entry = sys.modules["flask_hsmx_cluster.{entry}"] = types.ModuleType("entry")
entry.main = lambda *_, usual=gc.get_threshold(): print(gc.isenabled(), gc.get_threshold() == usual)
runpy.run_module("flask_hsmx_cluster." + "{entry}".partition(".")[0])
"""
HOST = """
import gc
describe = lambda: (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count())
before = describe()
from flask import Flask
from flask.cli import FlaskGroup
from flask_hsmx_cluster import HSMXCluster
app = Flask("host")
HSMXCluster(app, allow_unprotected=True, firmware_version="hotel-1.0")
result = app.test_cli_runner().invoke(FlaskGroup(), ["cluster", "status", "--help"])
print(result.exit_code, describe() == before)
"""


def run(code):
    return subprocess.check_output([sys.executable, "-c", code], text=True).split()


@pytest.mark.parametrize(
    "entry", ["agent.main", "arbiter.worker", "files.worker", "replication.in_replicator.worker", "services.worker"]
)
def test_agent_and_workers_collect_garbage_as_usual_once_they_run(entry):
    assert run(PROGRAM.format(entry=entry)) == ["True", "True"]


@pytest.mark.slow
def test_hosts_process_keeps_its_collector_even_if_it_runs_a_command():
    assert run(HOST) == ["0", "True"]
