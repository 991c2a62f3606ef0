"""A gateway that joins with data of its own, on real servers."""

import pytest

from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.resync import follow
from flask_hsmx_cluster.replication.storage import archived_copies, schema
from flask_hsmx_cluster.replication.streams import subscriptions

from .conftest import Pair
from .gateways import TwoGateways


def archived_ids(gateways: TwoGateways, aside: str) -> list[int]:
    return [row[0] for row in gateways.b.execute(f'SELECT id FROM {aside}."public.voucher" WHERE id >= 50 ORDER BY id')]


def test_gateways_existing_data_is_archived_each_time_it_joins_a_cluster(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An archive from an earlier cluster must not keep the data written since from being archived."""
    gateways = TwoGateways(pair)
    gateways.a.execute("INSERT INTO voucher VALUES (1)")

    def join() -> None:
        with connect(gateways.a.server.dsn) as peer:
            follow.first_copy(
                gateways.between(gateways.b, peer, gateways.a), gateways.scope, "7", follow.NOT_BEGUN.copy()
            )

    gateways.b.execute("INSERT INTO voucher VALUES (50)")
    join()
    assert archived_ids(gateways, archived_copies.ASIDE) == [50]
    gateways.b.execute("DELETE FROM voucher; INSERT INTO voucher VALUES (60)")

    def interrupted(*_arguments: object, **_more: object) -> None:
        raise DatabaseFailure("the power fails")

    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(subscriptions, "subscribe", interrupted)
        join()
    join()
    assert archived_ids(gateways, archived_copies.ASIDE) == [60]
    ((former,),) = gateways.b.execute("SELECT nspname FROM pg_namespace WHERE nspname ~ '^hsmx_cluster_aside_'")
    assert archived_ids(gateways, former) == [50]
    assert gateways.b.execute("SELECT id FROM voucher") == [(1,)]
    gateways.close()


def test_two_archives_within_one_second_stay_separate(pair: Pair) -> None:
    with connect(pair.a.dsn) as connection:
        schema.install(connection, "a" * 32, "b" * 32)
        for _ in range(3):
            with connection.transaction():
                archived_copies.rotate_archive(connection)
                archived_copies.archive_tables(connection, [("pg_catalog", "pg_am")])
        assert [archive["current"] for archive in archived_copies.list_archives(connection)] == [True, False, False]


def test_tables_with_long_names_are_archived_separately(pair: Pair) -> None:
    """PostgreSQL truncates long names, so the second copy could replace the first."""
    space = "s" * 40
    names = [f"{'ü' * 30}{number}" for number in (1, 2)]
    with connect(pair.a.dsn) as connection, connection.transaction():
        schema.install(connection, "a" * 32, "b" * 32)
        connection.execute(f"CREATE SCHEMA {space}".encode())
        for name in names:
            connection.execute(f"CREATE TABLE {space}.{name} AS SELECT '{name}' AS name".encode())
            archived_copies.archive_tables(connection, [(space, name)])
            archived_copies.archive_tables(connection, [(space, name)], archived_copies.make_timestamp(connection))
        kept = connection.execute(
            "SELECT format('%%I.%%I', n.nspname, relname), obj_description(c.oid) FROM pg_class c "
            "JOIN pg_namespace n ON n.oid = relnamespace WHERE n.nspname = %s",
            (archived_copies.ASIDE,),
        ).fetchall()
        assert len(kept) == 4
        for copy, whole in kept:
            assert whole == f"{space}.{fetch_first_value(connection, f'SELECT name FROM {copy}')}"
