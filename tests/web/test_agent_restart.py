"""``flask cluster agent restart`` returns only when no further restart is pending, even if the app loads slowly."""

import itertools
from dataclasses import dataclass

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster.cli import agent_group as cli
from flask_hsmx_cluster.core.linux import clock
from flask_hsmx_cluster.core.node.api import RestartAgent
from flask_hsmx_cluster.core.values import Json
from flask_hsmx_cluster.errors import AgentUnavailable
from flask_hsmx_cluster.startup.loader import JOB, LOADING, RESTARTING

from .calls import run

FORMER = {"node": {"agent_up_s": 1000, "role": "active"}, "jobs": []}
NEW = {"node": {"agent_up_s": 0, "role": "active"}, "jobs": []}


def without_app(result: str, took_ms: float | None = 1) -> Json:
    return {**NEW, "jobs": [{"name": JOB, "result": result, "took_ms": took_ms}]}


@dataclass
class RestartHarness:
    """Runs the restart command with a fake clock, on which each request takes a second."""

    app: Flask
    monkeypatch: pytest.MonkeyPatch
    polls: int = 0
    now: int = 0

    def run(self, *statuses: Json | None) -> Result:
        """Answer the polls in turn, and then repeat the last answer. None means that no agent runs."""
        answers = itertools.chain(statuses, itertools.repeat(statuses[-1]))

        def send(request: object) -> Json:
            self.now += 1
            if isinstance(request, RestartAgent):
                return {"within_s": 15}
            self.polls += 1
            if (status := next(answers)) is None:
                raise AgentUnavailable("The agent is not running.")
            return status

        self.monkeypatch.setattr(cli, "send", send)
        self.monkeypatch.setattr(cli, "POLL_INTERVAL_S", 0)
        for module in cli, clock:
            self.monkeypatch.setattr(module, "boot_time_s", lambda: self.now)
        return run(self.app, "agent", "restart")


@pytest.fixture
def restart(app: Flask, monkeypatch: pytest.MonkeyPatch) -> RestartHarness:
    return RestartHarness(app, monkeypatch)


@pytest.mark.parametrize(
    "statuses",
    [
        [FORMER, None, NEW],
        [None, without_app("has not run yet", None), without_app(LOADING), without_app(RESTARTING), *[None] * 40, NEW],
        [None, without_app(LOADING), without_app("the app has loaded, and its configuration is unchanged")],
        [None, without_app("the app cannot be loaded")],
    ],
    ids=["quick app", "slow app that has changed", "slow app", "broken app"],
)
def test_restart_command_returns_once_the_agent_has_no_further_restart_pending(
    restart: RestartHarness, statuses: list[Json | None]
) -> None:
    result = restart.run(*statuses)
    assert result.exit_code == 0, result.output
    assert restart.polls == len(statuses)
    assert "still loading" not in result.output


def test_restart_command_stops_waiting_for_an_app_that_hangs(restart: RestartHarness) -> None:
    result = restart.run(without_app(LOADING))
    assert result.exit_code == 0
    assert "still loading" in result.output
    assert restart.polls == 16


@pytest.mark.parametrize("before", [FORMER, without_app(RESTARTING)], ids=["first restart", "second restart"])
def test_restart_fails_if_the_agent_does_not_come_back(restart: RestartHarness, before: Json) -> None:
    result = restart.run(before, None)
    assert result.exit_code
    assert "did not come back" in result.output
