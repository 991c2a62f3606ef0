"""The change streams on two real servers: what is observed of them, and what others do to them."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.core.rpc.worker_api import StopWrites
from flask_hsmx_cluster.replication import (
    long_values,
    promotion,
    publication_checks,
    schema,
    subscriptions,
)
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.names import SUBSCRIPTION, SUBSCRIPTION_BULK
from flask_hsmx_cluster.replication.promotion import Fork
from flask_hsmx_cluster.replication.replicator import Replicator
from flask_hsmx_cluster.replication.scope import Scope, TableScope
from flask_hsmx_cluster.replication.sequences import Sequences
from flask_hsmx_cluster.replication.stream_monitor import StreamMonitor

from .conftest import OWNER, Pair
from .gateways import Gateway, wait_for
from .hosted import Hosted

TABLES = """
CREATE TABLE voucher (code text PRIMARY KEY, minutes int);
CREATE TABLE tag (name text);
CREATE TABLE log (id int PRIMARY KEY);
CREATE TABLE licence (id int PRIMARY KEY);
CREATE TABLE port (kind text, name text, rules text NOT NULL, seen text, PRIMARY KEY (kind, name));
CREATE TABLE route (kind text, id int, rules text, PRIMARY KEY (kind, id)) PARTITION BY HASH (id);
CREATE TABLE route_all PARTITION OF route FOR VALUES WITH (MODULUS 1, REMAINDER 0);
"""
SCOPE = Scope(
    (
        TableScope("public", "voucher", "shared"),
        TableScope("public", "tag", "shared"),
        TableScope("public", "log", "bulk"),
        TableScope("public", "licence", "local"),
        TableScope("public", "port", "shared", "kind <> 'wan'", ("kind", "name", "rules"), key=("kind", "name")),
        TableScope("public", "route", "shared", "kind <> 'wan'", key=("kind", "id")),
    )
)
#: A text of 6599 characters that cannot be compressed enough to stay in its row.
LONG = "(SELECT string_agg(md5(n::text), ' ') FROM generate_series(1, 200) n)"
thorough = pytest.mark.thorough


@pytest.fixture
def both(pair: Pair) -> Iterator[Hosted]:
    both = Hosted(pair, TABLES, SCOPE)
    both.app(both.a, "INSERT INTO voucher VALUES ('old', 1), ('stays', 1); INSERT INTO tag VALUES ('x'), ('x')")
    both.settle(both.a, both.b)
    yield both
    both.close()


def fork_of(active: Gateway) -> Fork:
    return Fork(2, "0/0", "0/0", active.execute("SELECT coalesce(own_lsn, '0/0')::text FROM hsmx_cluster.node")[0][0])


def stop_streams(both: Hosted) -> None:
    subscriptions.disable(both.b.connection)
    wait_for(lambda: not both.a.execute("SELECT 1 FROM pg_replication_slots WHERE active"))


def drop_slot(gateway: Gateway, reader: Gateway) -> None:
    gateway.execute("SELECT pg_drop_replication_slot(%s)", subscriptions.slot_of(SUBSCRIPTION, reader.id))


def assert_in_step(both: Hosted) -> None:
    """Gateway ``b`` has the data of ``a``, and nothing in quarantine."""
    both.settle(both.a, both.b)
    assert both.verify(both.a, both.b).equal
    assert both.b.quarantine() == ()


# -- observation -----------------------------------------------------------------------------------------------------


def test_a_lock_on_the_passive_gateway_stops_the_delivery_of_its_stream_only(both: Hosted) -> None:
    peer = PeerDatabase(both.b.id, ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")
    setup = ReplicatorConfig(both.a.server.dsn, both.a.id, peer, both.scope)
    monitor = StreamMonitor()
    slot = subscriptions.slot_of(SUBSCRIPTION, both.b.id)
    bulk_slot = subscriptions.slot_of(SUBSCRIPTION_BULK, both.b.id)

    def delivered_since(moment: float) -> set[str]:
        deliveries = monitor.poll(both.a.connection, setup, writable=True).deliveries
        return {delivery.subscription for delivery in deliveries if (delivery.delivered_at or 0) >= moment}

    with both.b.server.connect(user=OWNER, autocommit=False) as forgotten:
        forgotten.execute("CREATE INDEX ON log (id)")
        both.app(both.a, "INSERT INTO log VALUES (1)")
        written_at = time.clock_gettime(time.CLOCK_BOOTTIME)
        both.app(both.a, "INSERT INTO voucher VALUES ('new')")
        blockers = {SUBSCRIPTION: None, SUBSCRIPTION_BULK: forgotten.info.backend_pid}
        wait_for(lambda: {each.name: each.blocked_by for each in subscriptions.streams(both.b.connection)} == blockers)
        wait_for(lambda: SUBSCRIPTION in delivered_since(written_at))
        assert delivered_since(written_at) == {SUBSCRIPTION}
        assert monitor.lag_bytes > 0
        assert not promotion.wait_for_confirmation(both.a.connection, slot, 0.05, bulk_slot)
    assert promotion.wait_for_confirmation(both.a.connection, slot, 30, bulk_slot)
    assert both.b.execute("SELECT id FROM log") == [(1,)]
    wait_for(lambda: delivered_since(written_at) == {SUBSCRIPTION, SUBSCRIPTION_BULK})


def test_a_handover_waits_for_a_stalled_bulk_stream_only_if_asked(both: Hosted) -> None:
    peer = PeerDatabase(both.b.id, ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")
    replicator = Replicator()
    replicator._setup = ReplicatorConfig(both.a.server.dsn, both.a.id, peer, both.scope)
    with both.b.server.connect(user=OWNER, autocommit=False) as forgotten:
        forgotten.execute("CREATE INDEX ON log (id)")
        both.app(both.a, "INSERT INTO log VALUES (1)")
        assert replicator.stop_writes(StopWrites(patience_s=5, within_s=30))["confirmed"]
        assert not replicator.stop_writes(StopWrites(patience_s=5, within_s=0.2, bulk=True))["confirmed"]
    assert replicator.stop_writes(StopWrites(patience_s=5, within_s=30, bulk=True))["confirmed"]
    replicator.close()


# -- long values -----------------------------------------------------------------------------------------------------


def test_a_row_that_enters_a_filter_arrives_with_its_long_values(both: Hosted) -> None:
    both.app(
        both.a,
        f"""INSERT INTO port VALUES ('wan', 'eth2', {LONG}), ('wan', 'by trigger', {LONG});
        INSERT INTO route VALUES ('wan', 1, {LONG});
        CREATE FUNCTION to_lan() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.kind := ''lan''; RETURN NEW; END';
        CREATE TRIGGER to_lan BEFORE UPDATE OF seen ON port FOR EACH ROW EXECUTE FUNCTION to_lan()""",
    )
    both.app(both.a, "UPDATE port SET kind = 'lan' WHERE name = 'eth2'; UPDATE route SET kind = 'lan'")
    both.app(both.a, "UPDATE port SET seen = 'now' WHERE name = 'by trigger'")
    both.arrives("SELECT length(rules) FROM port UNION ALL SELECT length(rules) FROM route", [(6599,)] * 3)

    stop_streams(both)
    both.app(both.a, f"INSERT INTO port VALUES ('wan', 'lost', {LONG})")
    both.app(both.a, "UPDATE port SET kind = 'lan' WHERE name = 'lost'")
    both.rejoin(both.a, both.b, both.promote(both.b, both.a))
    assert [len((row.new_row or {})["rules"] or "") for row in both.a.quarantine()] == [6599]


@pytest.mark.parametrize(
    "statement",
    [
        f"DROP TRIGGER {long_values.TRIGGER} ON port",  # as earlier versions have left the table
        pytest.param(
            f"SET session_replication_role = replica; ALTER TABLE route_all DISABLE TRIGGER {long_values.TRIGGER};"
            "RESET session_replication_role",
            marks=thorough,
        ),
    ],
)
def test_the_trigger_for_long_values_is_put_back(both: Hosted, statement: str) -> None:
    both.a.execute(statement)
    assert len(subscriptions.pending_statements(both.a.connection, both.scope)) == 1
    both.renew(SCOPE)
    assert subscriptions.pending_statements(both.a.connection, both.scope) == []


def test_a_leftover_trigger_for_long_values_stops_no_update(both: Hosted) -> None:
    both.app(both.a, "CREATE TABLE former (id int, kind text); INSERT INTO former VALUES (0, '1')")
    both.a.execute(
        f"CREATE TRIGGER {long_values.TRIGGER} BEFORE UPDATE ON former FOR EACH ROW "
        "EXECUTE FUNCTION hsmx_cluster.detoast($$kind <> 'wan'$$)"
    )
    for number, change in enumerate(("ALTER kind TYPE int USING 1", "RENAME kind TO sort", "DROP sort"), 1):
        both.app(both.a, f"ALTER TABLE former {change}")
        assert both.app(both.a, "UPDATE former SET id = id + 1 RETURNING id") == [(number,)]


# -- lost slots ------------------------------------------------------------------------------------------------------


def deletions(gateway: Gateway) -> list[tuple[object, object]]:
    return [(row.key, row.old_row) for row in gateway.quarantine() if row.operation == "delete"]


def delete_without_a_slot(both: Hosted) -> Fork:
    """Gateway ``a`` deletes rows and loses its slot. Gateway ``b`` takes over and creates other rows."""
    stop_streams(both)
    both.app(both.a, "DELETE FROM voucher WHERE code = 'old'; DELETE FROM tag WHERE ctid = '(0,1)'")
    drop_slot(both.a, both.b)
    fork = both.promote(both.b, both.a)
    both.app(both.b, "INSERT INTO voucher VALUES ('sold'); INSERT INTO tag VALUES ('y')")
    both.app(both.b, "UPDATE voucher SET code = 'renamed' WHERE code = 'stays'")
    return fork


def test_deletions_are_quarantined_after_a_lost_slot_and_new_rows_of_the_peer_are_not(both: Hosted) -> None:
    both.rejoin(both.a, both.b, delete_without_a_slot(both))
    assert deletions(both.a) == [({"name": "x"}, {"name": "x"}), ({"code": "old"}, {"code": "old", "minutes": "1"})]
    assert both.verify(both.b, both.a).equal


@thorough
def test_deletions_have_no_base_if_both_slots_are_lost(both: Hosted) -> None:
    fork = delete_without_a_slot(both)
    drop_slot(both.b, both.a)
    both.rejoin(both.a, both.b, fork)
    assert ({"code": "old"}, None) in deletions(both.a)
    assert all(base is None for _, base in deletions(both.a))


@pytest.mark.parametrize("promoted", [False, True])
def test_a_gateway_that_paused_and_lost_both_slots_quarantines_only_after_a_promotion(
    both: Hosted, promoted: bool
) -> None:
    subscriptions.pause(both.b.connection)
    stop_streams(both)
    if promoted:  # and failed before it dropped its subscriptions
        promotion.promote(both.b.connection, Sequences(both.b.connection, both.scope), 3, 1e9)
        both.app(both.b, "DELETE FROM voucher WHERE code = 'old'")
    drop_slot(both.a, both.b)
    drop_slot(both.b, both.a)
    both.app(both.a, "INSERT INTO voucher VALUES ('sold')")
    both.rejoin(both.b, both.a, fork_of(both.a))
    if promoted:
        assert ({"code": "old"}, None) in deletions(both.b)
    else:
        assert_in_step(both)


def test_a_slot_that_was_dropped_is_not_silently_created_again(both: Hosted) -> None:
    stop_streams(both)
    drop_slot(both.a, both.b)
    both.a.execute("UPDATE hsmx_cluster.node SET joined_system = '1'")
    subscriptions.make_first_slots(both.a.connection, both.scope, both.b.id)
    assert subscriptions.lost(both.a.connection, subscriptions.slot_of(SUBSCRIPTION, both.b.id))


# -- the cluster's publications and subscriptions --------------------------------------------------------------------

WRITES = "INSERT INTO log VALUES (1); DELETE FROM voucher WHERE code = 'old'; INSERT INTO port VALUES ('lan', 'a', '')"


@pytest.mark.parametrize(
    ("change", "undo", "publication"),
    [
        ("ALTER PUBLICATION {} DROP TABLE log", "ALTER PUBLICATION {} ADD TABLE log", "hsmx_cluster_bulk"),
        pytest.param("ALTER PUBLICATION {} DROP TABLE voucher", "", "hsmx_cluster", marks=thorough),
        pytest.param("ALTER PUBLICATION {} SET (publish = 'insert')", "", "hsmx_cluster", marks=thorough),
        pytest.param("ALTER PUBLICATION {} ADD TABLE licence", "", "hsmx_cluster", marks=thorough),
        pytest.param("ALTER PUBLICATION {} SET TABLE port WHERE (kind = 'x')", "", "hsmx_cluster_rows", marks=thorough),
        pytest.param("DROP PUBLICATION {}", "", "hsmx_cluster_bulk", marks=thorough),
    ],
)
def test_a_changed_publication_is_restored_and_the_missed_rows_are_resynced(
    both: Hosted, change: str, undo: str, publication: str
) -> None:
    both.a.execute(change.format(publication))
    both.app(both.a, WRITES)
    both.a.execute(undo.format(publication))
    assert publication_checks.altered_publications(both.a.connection) == [publication]
    both.renew(SCOPE)
    assert publication_checks.altered_publications(both.a.connection) == []
    ways = both.rejoin(both.b, both.a, fork_of(both.a)).ways
    compared = SUBSCRIPTION_BULK if publication == "hsmx_cluster_bulk" else SUBSCRIPTION
    assert [name for name, way in ways.items() if way == "compare"] == [compared]
    assert_in_step(both)


def test_the_digest_of_the_tables_follows_their_definition_and_not_their_rows(both: Hosted) -> None:
    digests = [publication_checks.tables_digest(both.a.connection)]
    for statement in (
        "TRUNCATE log; ANALYZE",
        "ALTER TABLE log REPLICA IDENTITY NOTHING",
        "DROP TRIGGER hsmx_cluster_guard ON log",
        "ALTER TABLE voucher DROP minutes",
    ):
        both.a.execute(statement)
        digests.append(publication_checks.tables_digest(both.a.connection))
    assert digests[0] == digests[1]
    assert len(set(digests)) == 4


def test_migrations_are_no_change_of_the_publications(both: Hosted) -> None:
    both.migrate("ALTER TABLE port ADD note text; ALTER TABLE port ALTER rules TYPE varchar; DROP TABLE tag")
    both.migrate("ALTER TABLE voucher ADD note text; ALTER TABLE route RENAME rules TO text")
    both.a.execute("ALTER TABLE port DISABLE TRIGGER ALL; ALTER TABLE route DISABLE TRIGGER ALL")
    both.a.execute("VACUUM (FULL, FREEZE) pg_publication, pg_publication_rel")
    assert publication_checks.altered_publications(both.a.connection) == []


@pytest.mark.parametrize("downgraded", [True, False])
def test_recreated_publications_cost_the_slots_unless_an_older_version_has_run(
    both: Hosted, downgraded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection = both.a.connection
    if downgraded:
        connection.execute(schema._FUNCTIONS)
    with monkeypatch.context() as older:
        older.setattr(publication_checks, "record", lambda _connection: None)
        subscriptions.publish(connection, both.scope)
    schema.install(connection, both.a.id, both.b.id)
    subscriptions.publish(connection, both.scope)
    assert subscriptions.lost(connection, subscriptions.slot_of(SUBSCRIPTION, both.b.id)) != downgraded


def test_a_migration_hides_no_change_of_a_publication(both: Hosted) -> None:
    both.a.execute("ALTER PUBLICATION hsmx_cluster_rows DROP TABLE route")
    both.a.execute("ALTER PUBLICATION hsmx_cluster_rows ADD TABLE route WHERE (kind <> 'wan')")
    both.migrate("ALTER TABLE route ADD note text")
    assert publication_checks.altered_publications(both.a.connection) == ["hsmx_cluster_rows"]


@pytest.mark.parametrize(
    "change",
    [
        "ALTER SUBSCRIPTION hsmx_cluster DROP PUBLICATION hsmx_cluster_rows",
        pytest.param("DROP SUBSCRIPTION hsmx_cluster_bulk", marks=thorough),
        pytest.param("DROP SUBSCRIPTION hsmx_cluster", marks=thorough),
    ],
)
def test_a_changed_subscription_is_restored_without_quarantining_old_rows(both: Hosted, change: str) -> None:
    both.b.connection.execute(change.encode())
    both.app(both.a, WRITES)
    both.rejoin(both.b, both.a, fork_of(both.a))
    assert [(each.enabled, each.altered) for each in subscriptions.streams(both.b.connection)] == [(True, False)] * 2
    assert_in_step(both)


# -- other people's publications -------------------------------------------------------------------------------------


@pytest.mark.parametrize("tables", ["ALL TABLES", pytest.param("TABLES IN SCHEMA hsmx_cluster", marks=thorough)])
def test_a_publication_of_all_tables_stops_no_resync(both: Hosted, tables: str) -> None:
    for gateway in (both.a, both.b):
        gateway.execute(f"CREATE PUBLICATION reporting FOR {tables}")
        assert list(publication_checks.check_foreign(gateway.connection)) == []
    both.renew(SCOPE)
    stop_streams(both)
    both.app(both.a, WRITES)
    assert both.rejoin(both.a, both.b, both.promote(both.b, both.a)).kept == 3
    assert both.verify(both.b, both.a).equal


def test_a_publication_that_makes_writes_fail_is_named_and_loses_the_clusters_tables(both: Hosted) -> None:
    both.b.execute(
        """CREATE PUBLICATION by_key FOR TABLE voucher WHERE (code > 'a'), licence;
        CREATE PUBLICATION inserts FOR TABLE log WHERE (id > 0) WITH (publish = 'insert')"""
    )
    assert list(publication_checks.check_foreign(both.b.connection)) == []
    both.b.execute("CREATE PUBLICATION reporting FOR TABLE port (name), hsmx_cluster.node (term)")
    (finding,) = publication_checks.check_foreign(both.b.connection)
    assert finding.text == "The publication reporting makes UPDATE or DELETE fail on the shared table public.port."
    assert both.b.execute("UPDATE hsmx_cluster.node SET term = 7 RETURNING term") == [(7,)]
