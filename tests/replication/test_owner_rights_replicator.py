"""Whole replicators run none of the host's code as a superuser: when they form, audit, fail over and migrate."""

from contextlib import closing
from pathlib import Path

import pytest

from flask_hsmx_cluster.replication.postgres import connections
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from ..migrations import Migrations
from .conftest import FOLLOWER, Pair
from .histories import sql
from .host_code import EVERY_KIND, SCOPE, HostCodeLog
from .migrating_pair import MigratingPair

TABLES = f"""{EVERY_KIND}
SET CONSTRAINTS ALL IMMEDIATE;
ALTER TABLE sale ENABLE TRIGGER always, ENABLE TRIGGER late;
CREATE TRIGGER emptied AFTER TRUNCATE ON sale EXECUTE FUNCTION spy_trigger('truncate');
ALTER TABLE sale ENABLE ALWAYS TRIGGER emptied;
CREATE POLICY visible ON sale USING (spy('policy') = 0);
ALTER TABLE sale ENABLE ROW LEVEL SECURITY;
CREATE TABLE link (id int, own int, peer int, PRIMARY KEY (id));
CREATE INDEX ON link ((id + spy('planner')))
"""
LINK = TableScope("public", "link", "shared", mirrored=(("own", "peer"),))


def test_replicator_never_runs_host_code_as_superuser(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "QUIET_OPTIONS", "")  # the spy functions write to the log
    spied = HostCodeLog(pair, peer_role=FOLLOWER)
    history = Migrations(
        tmp_path,
        f"op.get_bind().connection.execute({TABLES!r})",
        sql("ALTER TABLE usage ADD note text; CREATE TABLE usage_2 PARTITION OF usage FOR VALUES IN (2)"),
    )
    with closing(MigratingPair(pair, history, Scope((*SCOPE.tables, LINK)), monkeypatch)) as gateways:
        assert spied.kinds() >= {"truncate", "domain", "index"}
        a = gateways.a
        b = gateways.b
        for gateway in (a, b):
            gateway.replicator.audit.audit()
        assert spied.kinds() >= {"planner"}

        a.sql("INSERT INTO link VALUES (1, 2, 3); INSERT INTO usage VALUES (1, 'wan')")
        assert b.migrate(history)["mode"] == "lead"
        assert a.migrate(history)["mode"] == "follow"
        assert gateways.settle() == ""
        assert spied.kinds() >= {"partition", "planner"}
