"""On a version that no test has seen, the checks before a setup or a join try what the cluster needs."""

import pytest

from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.prepare import requirements
from flask_hsmx_cluster.replication.scope.scope import Scope

from .default_server import PreparedServer

TRACES = """SELECT (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_subscription),
    (SELECT count(*) FROM pg_replication_slots), (SELECT count(*) FROM pg_replication_origin)"""
RENAME = "ALTER VIEW pg_stat_subscription_stats RENAME {} TO {}"


def test_unknown_version_is_accepted_only_if_it_passes_the_trial(
    ready: PreparedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requirements, "MAX_TESTED_VERSION", 14)
    monkeypatch.setattr(requirements, "check_durability", lambda _connection: ())
    with connect(ready.credentials.dsn) as connection:

        def list_obstacles() -> list[str]:
            findings = requirements.survey_database(connection, Scope(()), ()).findings
            return [finding.text for finding in findings if finding.blocking]

        before = connection.execute(TRACES).fetchall()
        assert list_obstacles() == []
        assert connection.execute(TRACES).fetchall() == before
        connection.execute("SET allow_system_table_mods = on")
        connection.execute(RENAME.format("apply_error_count", "renamed"))
        try:
            [obstacle] = list_obstacles()
        finally:
            connection.execute(RENAME.format("renamed", "apply_error_count"))
    assert "column e.apply_error_count does not exist" in obstacle
