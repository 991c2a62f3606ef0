"""Tables that nothing replicates: what the app tells the agent, and the agent's alarm."""

from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.extension import agent_config
from flask_hsmx_cluster.installation import checks
from flask_hsmx_cluster.replication.in_agent.unshared import UnsharedDataMonitor

POSTGRESQL = "postgresql+psycopg:///hotel"


@pytest.mark.parametrize(
    ("url", "case", "cause"),
    [
        ("sqlite://", {}, "is sqlite, not PostgreSQL"),
        (POSTGRESQL, {"passed": False}, "has not been given the app's database"),
        (POSTGRESQL, {"prepared": False}, "unprepared"),
        (POSTGRESQL, {}, ""),
        ("sqlite://", {"intended": True}, ""),
        ("sqlite://", {"has_table": False}, ""),
    ],
)
def test_unreplicated_tables_raise_an_alarm_in_a_cluster(url: str, case: dict[str, Any], cause: str) -> None:
    app = Flask("hotel")
    app.config.update(SQLALCHEMY_DATABASE_URI=url, HSMX_CLUSTER_UNSHARED_DATABASE=case.get("intended"))
    db = SQLAlchemy(app)
    if case.get("has_table", True):
        db.Table("voucher", db.Column("code", db.Text, primary_key=True))
    HSMXCluster(app, db if case.get("passed", True) else None, permission=bool, firmware_version="6.0")
    with app.app_context():
        config = agent_config()
    for role, expected in (("active", bool(cause)), ("standalone", False)):
        monitor = UnsharedDataMonitor(config, lambda role=role: role, lambda: case.get("prepared", True))
        assert [alarm.key for alarm in monitor.alarms()] == ["data_unshared"] * expected
    if not config.scope:
        findings = checks.check_database(checks.Machine(config)) or []
        assert [cause in finding.text for finding in findings] == [True] * bool(cause)
