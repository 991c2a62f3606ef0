"""After a join, the agent loads the app once more while it is passive."""

from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.startup import join_check
from flask_hsmx_cluster.startup.join_check import JoinCheck
from flask_hsmx_cluster.startup.loader import AWAITS_COPY, LOADING, Failure, Loader, LoadReport

REFUSED = LoadReport(failure=Failure("started is shared data", refused_write=True))
LOADED = LoadReport(Mock(seats=()))


class Gateway:
    """A passive gateway that has joined, and has its copy."""

    def __init__(self) -> None:
        self.core, self.replication, self.spawn = Mock(), Mock(), Mock()
        self.check = JoinCheck(self.core, Mock(), self.replication, None, Mock())
        self.become("passive")
        self.set_copied(True)
        self.check.on_join()

    def become(self, role: str) -> None:
        self.core.cluster.role.return_value = role
        self.check.on_role_change()

    def set_copied(self, is_copied: bool) -> None:
        self.replication.last_report.return_value = {"follows": is_copied, "following": {"under_way": not is_copied}}

    def load(self, report: LoadReport | None) -> list[str]:
        """Run the job twice with a loader that has this result, and return the alarms."""
        self.spawn.return_value.poll.return_value = report
        self.check.advance()
        self.check.advance()
        return [alarm.key for alarm in self.check.alarms()]


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Gateway:
    gateway = Gateway()
    monkeypatch.setattr(Loader, "spawn", gateway.spawn)
    return gateway


def test_healthy_app_is_loaded_once_after_the_initial_copy(gateway: Gateway) -> None:
    gateway.set_copied(False)
    assert gateway.check.advance() == AWAITS_COPY
    gateway.set_copied(True)
    assert gateway.load(LOADED) == gateway.load(LOADED) == []
    assert gateway.spawn.call_count == 1


def test_app_is_not_loaded_until_its_database_is_shared(gateway: Gateway) -> None:
    gateway.replication.shared = False
    gateway.check.on_join()
    assert gateway.load(REFUSED) == []
    gateway.replication.shared = True
    assert gateway.load(REFUSED) == ["app_writes_at_start"]


def test_refused_write_is_an_alarm_until_the_app_is_repaired(gateway: Gateway) -> None:
    assert gateway.load(REFUSED) == gateway.load(None) == ["app_writes_at_start"]
    assert gateway.load(LOADED) == []


def test_load_that_a_failover_has_helped_is_repeated_when_the_gateway_is_passive(gateway: Gateway) -> None:
    assert gateway.check.advance() == LOADING
    gateway.become("active")
    assert gateway.load(LOADED) == []
    assert gateway.spawn.call_count == 1
    gateway.become("passive")
    assert gateway.load(REFUSED) == ["app_writes_at_start"]


def test_slow_load_is_no_failure_but_an_endless_one_is(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    for now, alarms in ((0, []), (300, []), (join_check.LOAD_TIMEOUT_S, ["app_not_loaded"])):
        monkeypatch.setattr(join_check, "boot_time_s", Mock(return_value=now))
        assert gateway.load(None) == alarms
