"""The agent's process: how it starts and ends."""

import os
import subprocess
import sys

import pytest

from flask_hsmx_cluster.agent.main import EXIT_FAILED
from flask_hsmx_cluster.core.agent_config import AgentConfig
from tests.unit.gateways import make_memory_directory

#: An agent whose startup fails after its heartbeat has started.
FAILS = """
import gc
from flask_hsmx_cluster.agent import main as process
from flask_hsmx_cluster.errors import NetworkError

def start(agent, jobs):
    agent.heartbeat.snapshot()
    raise {error}

process.schedule_jobs = start
process.main()
"""


def run_agent(error: str) -> subprocess.CompletedProcess[str]:
    with make_memory_directory() as root:
        config = root / "config.json"
        config.write_text(AgentConfig(str(root), str(root / "agent.sock"), "5.3").to_json())
        with config.open() as file:
            return subprocess.run(
                [sys.executable, "-c", FAILS.format(error=error)],
                capture_output=True,
                text=True,
                timeout=300,
                pass_fds=[file.fileno()],
                env={**os.environ, "HSMX_CLUSTER_CONFIG_FD": str(file.fileno())},
            )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "told"),
    [
        ("NetworkError('The kernel refuses.', 'Mend it.')", "agent: The kernel refuses. Mend it."),
        ("TimeoutError('nobody answers')", "TimeoutError: nobody answers"),
    ],
    ids=["typed", "other"],
)
def test_agent_that_cannot_start_logs_the_cause_and_exits(error: str, told: str) -> None:
    """Otherwise the agent would run on without a control socket, and look healthy to the service manager."""
    done = run_agent(error)
    assert done.returncode == EXIT_FAILED and done.stderr.splitlines()[-1].endswith(told), done.stderr


def test_garbage_collections_skip_most_of_the_agents_objects() -> None:
    done = run_agent("Exception(len(gc.get_objects()) / gc.get_freeze_count())")
    assert float(done.stderr.split()[-1]) < 0.25, done.stderr
