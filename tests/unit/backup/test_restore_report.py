"""A web app that waits for a restore's locks does not count as dead."""

from unittest.mock import MagicMock

from flask_hsmx_cluster.backup import cli
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.replication.migration import manager
from flask_hsmx_cluster.replication.migration.api import ReportRestore
from tests.support.waiting import wait_until


def test_command_keeps_reporting_while_the_agent_is_away(monkeypatch):
    send = MagicMock(side_effect=ClusterError("The agent is restarting."))
    monkeypatch.setattr(cli, "send", send)
    monkeypatch.setattr(cli, "RENEW_INTERVAL_S", 0.001)
    with cli.report_restore_to_agent():
        wait_until(lambda: send.call_count >= 2)
    assert isinstance(send.call_args.args[0], ReportRestore)


def test_agent_excuses_the_app_only_while_reports_arrive(monkeypatch):
    clock = MagicMock(return_value=1000.0)
    monkeypatch.setattr(manager, "boot_time_s", clock)
    migrations = manager.MigrationManager(MagicMock(), MagicMock())
    migrations.note_restore()
    assert migrations.is_migrating()
    clock.return_value += manager.RENEW_TIMEOUT_S
    assert not migrations.is_migrating()
