"""The peer of a healthy pair confirms the last writes of a handover without a pause."""

import psycopg
import pytest

from flask_hsmx_cluster.replication.failover import commit_mode
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from tests.support.waiting import wait_until

from .migrating import Form, form

__all__ = ["form"]


@pytest.mark.parametrize("synchronous", [True, False])
def test_bulk_write_and_open_transaction_do_not_hold_up_a_handover(form: Form, synchronous: bool) -> None:
    gateways, _ = form()
    a, b = gateways.a, gateways.b
    a.ask("set_synchronous", on=synchronous)
    flushes = f"SELECT subsynccommit = 'on' FROM pg_subscription WHERE subname = '{SUBSCRIPTION}'"
    wait_until(lambda: b.sql(flushes, user="postgres") == [(synchronous,)])
    with b.server.connect() as connection:  # the bulk worker's sleep outlasts the handover
        connection.execute("ALTER SYSTEM SET wal_writer_delay = '10s'")
        connection.execute("SELECT pg_reload_conf()")
    a.sql("SET synchronous_commit = local; INSERT INTO log VALUES (1)")
    wait_until(lambda: b.sql("TABLE log"))
    with a.connect(autocommit=True) as paying:
        paying.execute("BEGIN; INSERT INTO guest VALUES (2)")
        stopped = a.ask("yield", patience_s=0, within_s=8, bulk=True)
        assert stopped == {"orderly": False, "confirmed": True, "reverses_streams": False}
        with pytest.raises(psycopg.OperationalError):
            paying.execute("COMMIT")
    assert bool(commit_mode.read_configured_standby_name(a.replicator.databases.connection())) is synchronous
