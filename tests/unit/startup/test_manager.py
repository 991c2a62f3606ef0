"""An agent that started without the app: it raises an alarm, retries, and adopts the app's configuration."""

import os
import sys
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.startup.config import AppConfig, consume_config_from_previous_agent
from flask_hsmx_cluster.startup.loader import JOB, REPORT_FD, Failure, Launch, LoadReport
from flask_hsmx_cluster.startup.manager import MIN_LOAD_TIMEOUT_S, StartupManager
from tests.support.waiting import wait_until

#: A fake ``flask cluster agent`` that reports the content of a file, or hangs if there is none.
LOADER = f"""
import os, sys, time
if not os.path.exists(sys.argv[1]):
    time.sleep(60)
os.write(int(os.environ[{REPORT_FD!r}]), open(sys.argv[1], "rb").read())
sys.exit(3)
"""


@dataclass
class Startup:
    """The real manager, with a clock, a peer and a restart that the test controls."""

    directory: Path
    now: float = 0.0
    peer_role: str = "passive"
    refusal: RequestRefused | None = None
    restarts: int = 0
    seats: list[str] = field(default_factory=list)
    local_tables: Mock = field(default_factory=lambda: Mock(is_fence_lifted=False))
    manager: StartupManager = field(init=False)

    def __post_init__(self) -> None:
        self.running = AppConfig(AgentConfig(str(self.directory), "/agent.sock", "1"))
        self.changed = AppConfig(replace(self.running.agent, firmware_version="2"))
        self.report = self.directory / "report"
        launch = Launch((sys.executable, "-S", "-c", LOADER, str(self.report)), {}, {}, Failure("KeyError: 'a'"))
        self.manager = StartupManager(
            launch, self.running, self.restart, self.get_summary, self.seats.extend, self.local_tables, lambda: self.now
        )

    def restart(self) -> None:
        if self.refusal:
            raise self.refusal
        self.restarts += 1

    def get_summary(self) -> dict[str, dict[str, str]]:
        return {"node": {"role": "active"}, "peer": {"role": self.peer_role}}

    def attempt(self, report: LoadReport | None = None) -> None:
        """Run the job until a loader has ended."""
        if report is not None:
            self.report.write_text(report.to_json())
        wait_until(lambda: self.manager.advance() != "the app is loading")

    def alarms(self) -> dict[str, str]:
        return {alarm.key: f"{alarm.text} {alarm.remedy}" for alarm in self.manager.alarms()}

    def interval_s(self) -> float:
        period, _work = self.manager.periodic_jobs()[JOB]
        assert callable(period)
        return period()


@pytest.fixture
def agent(tmp_path: Path) -> Startup:
    return Startup(tmp_path)


def test_app_load_alarm_shows_the_latest_cause_and_suggests_guarding_startup_writes(agent: Startup) -> None:
    assert "KeyError: 'a'" in agent.alarms()["app_not_loaded"]
    agent.attempt(LoadReport(failure=Failure("started is shared data", refused_write=True)))
    assert list(agent.alarms()) == ["app_writes_at_start"]
    assert "may_write" in agent.alarms()["app_writes_at_start"]


def test_a_loader_that_ends_without_a_report_is_a_failure(agent: Startup) -> None:
    agent.report.write_text("")
    agent.attempt()
    assert "ended with status 3" in agent.alarms()["app_not_loaded"]


def test_load_does_not_count_if_the_app_shares_a_table_that_was_assumed_local(agent: Startup) -> None:
    agent.local_tables.confirm.return_value = False
    agent.attempt(LoadReport(agent.changed))
    assert agent.alarms()
    assert agent.restarts == 0


def test_lifted_fence_is_rechecked_each_second_between_failed_loads(agent: Startup) -> None:
    agent.local_tables.is_fence_lifted = True
    agent.attempt(LoadReport(failure=Failure("broken")))
    agent.local_tables.reset_mock()
    for _ in range(4):
        assert agent.manager.advance() == "the app cannot be loaded"
        agent.now += agent.interval_s()
    assert agent.local_tables.assume_those_of_peer.call_count == agent.now == 4
    agent.attempt(LoadReport(agent.running))
    assert not agent.alarms()


def test_retry_interval_grows_up_to_a_limit(agent: Startup) -> None:
    intervals = []
    for _ in range(5):
        agent.attempt(LoadReport(failure=Failure("broken")))
        intervals.append(agent.interval_s())
    assert intervals == [4, 8, 16, 30, 30]


def test_app_that_loads_with_unchanged_config_clears_the_alarm_without_an_agent_restart(agent: Startup) -> None:
    agent.attempt(LoadReport(replace(agent.running, seats=("lock:/run/jobs",))))
    agent.manager.stop()
    assert agent.seats == ["lock:/run/jobs"]
    assert not agent.alarms()
    assert agent.restarts == 0
    assert consume_config_from_previous_agent(agent.directory) is None


def test_hanging_app_loader_is_killed_and_the_next_attempt_gets_a_longer_timeout(agent: Startup) -> None:
    agent.manager.advance()
    agent.now += MIN_LOAD_TIMEOUT_S
    agent.attempt()
    assert "has not finished loading" in agent.alarms()["app_not_loaded"]
    agent.report.write_text(LoadReport(agent.running).to_json())
    agent.manager.advance()
    agent.now += 1.5 * MIN_LOAD_TIMEOUT_S
    agent.attempt()
    assert not agent.alarms()


@pytest.mark.parametrize("systemd", [True, False])
def test_changed_configuration_is_passed_to_the_next_agent(
    agent: Startup, systemd: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = []
    monkeypatch.setattr(os, "execve", lambda path, *_: started.append(path))
    monkeypatch.setattr(os, "environ", {"NOTIFY_SOCKET": ""} if systemd else {})
    agent.attempt(LoadReport(agent.changed))
    agent.manager.advance()
    agent.manager.stop()
    assert agent.restarts == 1
    assert consume_config_from_previous_agent(agent.directory) == agent.changed
    assert started == ([] if systemd else [sys.executable])


def test_agent_restart_is_postponed_while_the_shared_addresses_could_be_lost(agent: Startup) -> None:
    agent.peer_role = "unknown"
    agent.attempt(LoadReport(agent.changed))
    assert "unreachable" in agent.alarms()["app_changed"]
    agent.peer_role = "passive"
    agent.refusal = RequestRefused("A failover is in progress.")
    agent.manager.advance()
    assert "in progress" in agent.alarms()["app_changed"]
    assert agent.restarts == 0
    agent.refusal = None
    agent.manager.advance()
    assert agent.restarts == 1
