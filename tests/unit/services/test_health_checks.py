"""When a failed health check is confirmed."""

from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.services import health_checks
from flask_hsmx_cluster.services.config import Check
from flask_hsmx_cluster.services.worker_api import FirmwareSetup


@pytest.mark.parametrize(
    ("every_s", "runs", "after_s"),
    [(5, "bad", None), (5, "bad good bad", None), (5, "bad bad", 9), (5, "bad bad bad", 9), (600, "bad bad", 15)],
)
def test_a_check_must_fail_twice_and_outlast_the_peers_next_run(every_s, runs, after_s, monkeypatch):
    runner, clock = Mock(), Mock()
    monkeypatch.setattr(health_checks, "boot_time_s", clock)
    check = Check("card", every_s, limit_s=2, moves_role=True, number=0)
    checks = health_checks.Checks(runner)
    checks._setup = FirmwareSetup(checks=(check,))
    for clock.return_value, run in enumerate(runs.split()):
        runner.call.side_effect = ClusterError("It fails.") if run == "bad" else None
        checks._results["card"] = checks._run_check(check)
    assert next((now for now in range(60) if not checks._is_unconfirmed(check, now)), None) == after_s
