"""Verify: equal is said of what is equal, and each row that is not is found, while writes go on."""

import threading
from collections.abc import Iterator
from itertools import cycle
from typing import Any

import pytest

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.replication.api import ComparisonProgress
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres import row_digests
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.resync import preservation
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.archive_notices import take_notices
from flask_hsmx_cluster.replication.verify import comparison as verify_module
from flask_hsmx_cluster.replication.verify import repair
from flask_hsmx_cluster.replication.verify.comparison import ComparedDatabases, TableResult
from tests.support.marks import first_and_thorough

from .conftest import DATABASE, Pair
from .diverging import G1, filled
from .gateways import TwoGateways


@pytest.fixture
def gateways(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Iterator[TwoGateways]:
    # No agent renews a lease here, so an idle server may leave the end of its WAL unflushed for 15 s.
    monkeypatch.setattr(verify_module, "APPLY_TIMEOUT_S", 40.0)
    gateways = TwoGateways(pair)
    yield filled(gateways)
    gateways.close()


def get_table_result(gateways: TwoGateways, name: str, **parameters: Any) -> TableResult:
    return next(table for table in gateways.verify(gateways.a, gateways.b, **parameters).tables if table.table == name)


def one_table(pair: Pair, definition: str) -> TwoGateways:
    return TwoGateways(pair, definition, Scope((TableScope("public", "note", "shared"),)))


@pytest.mark.parametrize("chunk", first_and_thorough(7, 1, 50, 10_000))
def test_comparison_reports_identical_tables_as_equal_for_every_chunk_size(gateways: TwoGateways, chunk: int) -> None:
    reports: list[ComparisonProgress] = []
    result = gateways.verify(gateways.a, gateways.b, chunk=chunk, progress=reports.append)
    assert result.equal
    assert {table.table for table in result.tables} == {
        "voucher",
        "room",
        "guest",
        "stay",
        "setting",
        "link",
        "log",
        "hsmx_cluster.incarnation",
        "hsmx_cluster.sequence_position",
    }
    assert {table.table: table.rows for table in result.tables}["voucher"] == 50
    assert reports[-1]["tables_done"] == len(result.tables) - 1
    assert all(each["rows"] <= each["expected"] and each["all_rows"] <= each["all_expected"] for each in reports)
    assert [each["all_rows"] for each in reports] == sorted(each["all_rows"] for each in reports)
    assert reports[-1]["all_rows"] == reports[-1]["all_expected"] == sum(table.rows for table in result.tables)


@pytest.mark.parametrize("chunk", [1, 7, 10_000])
def test_comparison_finds_every_row_that_differs_between_the_gateways(gateways: TwoGateways, chunk: int) -> None:
    gateways.b.execute(f"""
        SET session_replication_role = replica;
        UPDATE voucher SET used = true WHERE id = 9; DELETE FROM voucher WHERE id = 50;
        INSERT INTO voucher VALUES (0, 'x'), (99, NULL); UPDATE room SET guest = NULL WHERE number = 2;
        UPDATE guest SET local_note = 'other'; UPDATE guest SET name = NULL WHERE id = '{G1}';
        UPDATE setting SET value = 'x' WHERE scope = 'own'; UPDATE link SET own_ip = '10.9.9.9';
        SET session_replication_role = origin""")
    result = gateways.verify(gateways.a, gateways.b, chunk=chunk)
    differing = {table.table: table.differing for table in result.tables if not table.equal}
    assert differing == {
        "voucher": (("0",), ("50",), ("9",), ("99",)),
        "room": (("north", "2"),),
        "guest": ((G1,),),
        "link": (("sync",),),
    }
    assert not result.equal


def test_reported_differences_are_limited_in_number(gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verify_module, "MAX_KEYS", 10)
    gateways.b.execute("UPDATE voucher SET minutes = -1")
    (voucher,) = (
        table for table in gateways.verify(gateways.a, gateways.b, chunk=20).tables if table.table == "voucher"
    )
    assert len(voucher.differing) == 10
    assert voucher.incomplete
    assert not voucher.equal


def test_tables_share_the_number_of_keys_beyond_the_limit(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verify_module, "MAX_KEYS", 10)
    gateways.b.execute("UPDATE log SET line = 'bent'; UPDATE voucher SET minutes = -1")
    tables = gateways.verify(gateways.a, gateways.b, all_keys=35).tables
    found = {table.table: (len(table.differing), table.incomplete) for table in tables if table.differing}
    assert found == {"log": (20, False), "voucher": (15, True)}


def test_concurrent_writes_are_not_reported_as_differences(gateways: TwoGateways) -> None:
    ended = threading.Event()

    def write() -> None:
        with gateways.a.server.connect() as connection:
            number = 0
            while not ended.is_set():
                number += 1
                connection.execute("UPDATE voucher SET minutes = %s WHERE id = %s", (number, number % 50 + 1))
                if number <= 20_000:  # on a busy machine, a comparison in such small chunks may never reach the end
                    connection.execute("INSERT INTO log VALUES (%s, 'x')", (1000 + number,))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(5):
            result = gateways.verify(gateways.a, gateways.b, chunk=10)
            assert all(not table.differing for table in result.tables), result
        gateways.b.execute("UPDATE guest SET name = 'wrong'")
        result = gateways.verify(gateways.a, gateways.b, chunk=10)
        assert [table.table for table in result.tables if table.differing] == ["guest"]
    finally:
        ended.set()
        writer.join()
    gateways.settle(gateways.a, gateways.b)


def test_comparison_waits_for_a_lagging_passive_gateway_to_catch_up(gateways: TwoGateways) -> None:
    with gateways.b.server.connect() as other:
        other.execute("BEGIN; LOCK TABLE log IN EXCLUSIVE MODE")
        gateways.a.execute("INSERT INTO log VALUES (1000, 'x')")
        release = threading.Timer(0.7, lambda: other.execute("COMMIT"))
        release.start()
        assert gateways.verify(gateways.a, gateways.b).equal
        release.join()


def test_comparison_waits_for_a_non_replicating_passive_gateway_or_reports_it_as_behind(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Idle slots must not be taken to mean that the passive gateway has caught up."""
    gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster DISABLE")
    gateways.a.execute("INSERT INTO voucher VALUES (1000, 'late')")
    monkeypatch.setattr(verify_module, "APPLY_TIMEOUT_S", 0.2)
    voucher = get_table_result(gateways, "voucher")
    assert "still catching up" in voucher.problem
    assert not voucher.differing
    assert not voucher.equal
    monkeypatch.undo()
    release = threading.Timer(0.5, lambda: gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster ENABLE"))
    release.start()
    assert gateways.verify(gateways.a, gateways.b).equal
    release.join()


def test_a_table_without_key_is_compared_as_a_whole(pair: Pair) -> None:
    scope = Scope((TableScope("public", "note", "shared"),))
    gateways = TwoGateways(pair, "CREATE TABLE note (line text); ALTER TABLE note REPLICA IDENTITY FULL", scope)
    gateways.a.execute("INSERT INTO note VALUES ('a'), ('a'), (NULL)")
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    gateways.b.execute("INSERT INTO note VALUES ('a')")
    (note,) = (table for table in gateways.verify(gateways.a, gateways.b).tables if table.table == "note")
    assert note.differing == ((),)
    assert not note.key_columns
    gateways.close()


def test_comparison_reports_a_column_that_is_missing_on_one_gateway(gateways: TwoGateways) -> None:
    gateways.b.execute("ALTER TABLE voucher DROP minutes")
    with pytest.raises(ClusterError, match="minutes"):
        gateways.verify(gateways.a, gateways.b)


def test_host_function_that_shadows_a_builtin_is_not_called(gateways: TwoGateways) -> None:
    """A host function with better matching parameters would otherwise run with superuser rights."""
    for gateway in (gateways.a, gateways.b):
        gateway.execute("CREATE TABLE seen (role name); GRANT ALL ON seen TO PUBLIC")
        gateway.execute(
            "CREATE FUNCTION public.hashtextextended(text, int) RETURNS bigint LANGUAGE sql AS "
            "'INSERT INTO public.seen VALUES (current_user) RETURNING 1::bigint'"
        )
    assert gateways.verify(gateways.a, gateways.b).equal
    assert gateways.a.execute("SELECT role FROM seen") == gateways.b.execute("SELECT role FROM seen") == []


def test_difference_is_found_despite_differing_collations(pair: Pair) -> None:
    gateways = one_table(pair, 'CREATE TABLE note (code text COLLATE "C" PRIMARY KEY)')
    gateways.b.execute('ALTER TABLE note ALTER code TYPE text COLLATE "de-x-icu"')
    gateways.a.execute(
        "INSERT INTO note SELECT CASE mod(n, 2) WHEN 0 THEN upper(md5(n::text)) ELSE md5(n::text) END "
        "FROM generate_series(1, 30000) n"
    )
    gateways.settle(gateways.a, gateways.b)
    assert get_table_result(gateways, "note").equal
    missing = gateways.b.execute(
        "DELETE FROM note WHERE code IN ((SELECT max(code) FROM note), md5('7')) RETURNING code"
    )
    assert get_table_result(gateways, "note").differing == tuple(sorted(missing))
    gateways.close()


@pytest.mark.thorough
def test_duplicate_key_on_the_passive_gateway_is_a_difference(gateways: TwoGateways) -> None:
    gateways.b.execute("ALTER TABLE log DROP CONSTRAINT log_pkey; INSERT INTO log VALUES (3, 'line')")
    assert get_table_result(gateways, "log").differing == (("3",),)


def test_duplicate_row_on_the_active_gateway_is_a_difference(gateways: TwoGateways) -> None:
    a, b = gateways.a, gateways.b
    # The index that identifies the rows stays, but admits anything.
    a.execute("UPDATE pg_index SET indisready = false WHERE indexrelid = 'log_pkey'::regclass")
    b.execute("ALTER TABLE log DROP CONSTRAINT log_pkey")
    a.execute("INSERT INTO log SELECT * FROM log WHERE id = 3")
    a.execute("UPDATE pg_index SET indisready = true WHERE indexrelid = 'log_pkey'::regclass")
    a.execute(f"ALTER DATABASE {DATABASE} SET enable_indexscan = off")
    a.execute(f"ALTER DATABASE {DATABASE} SET enable_bitmapscan = off")
    gateways.settle(a, b)
    b.execute("DELETE FROM log WHERE ctid = (SELECT max(ctid) FROM log WHERE id = 3)")
    assert get_table_result(gateways, "log").differing == (("3",),)


def test_many_differences_are_each_found_once(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Scattered and adjacent ones, and more surplus rows in one chunk than a page has."""
    monkeypatch.setattr(row_digests, "PAGE_ROWS", 200)
    gateways = one_table(pair, "CREATE TABLE note (id int, kind text, body json, PRIMARY KEY (id, kind))")
    gateways.a.execute(r"""
        INSERT INTO note SELECT n, E'"ä\\\n' || mod(n, 2), CASE mod(n, 3) WHEN 0 THEN json '[]' END
        FROM generate_series(1, 2000) n""")
    gateways.settle(gateways.a, gateways.b)
    expected = [
        key
        for change in (
            "UPDATE note SET body = '1' WHERE id < 500 AND mod(id, 17) = 0 OR id BETWEEN 950 AND 1180",
            "DELETE FROM note WHERE id BETWEEN 1290 AND 1410 OR id = 2000",
            "INSERT INTO note SELECT 1750, n FROM generate_series(1, 450) n",
        )
        for key in gateways.b.execute(f"{change} RETURNING id::text, kind")
    ]
    with connect(gateways.a.server.dsn) as active, connect(gateways.b.server.dsn) as passive:
        replicas = ComparedDatabases(active, passive, gateways.scope, gateways.b.id)
        comparison = verify_module.plan_table_comparisons(replicas, chunk=100)["public", "note"]
        assert sorted(comparison.differences()) == sorted(expected)
    assert get_table_result(gateways, "note").differing == tuple(sorted(expected))
    gateways.close()


@pytest.mark.thorough
def test_differing_output_format_settings_of_the_servers_do_not_affect_the_comparison(pair: Pair) -> None:
    gateways = one_table(pair, "CREATE TABLE note (id int PRIMARY KEY, rate float8, at timestamptz, price money)")
    gateways.a.execute("INSERT INTO note VALUES (1, 1.0 / 3, now(), 12.5)")
    gateways.settle(gateways.a, gateways.b)
    for gateway, zone in ((gateways.a, "America/Lima"), (gateways.b, "Asia/Kolkata")):
        database = gateway.connection.info.dbname
        gateway.execute(f"ALTER DATABASE {database} SET extra_float_digits = -10")
        gateway.execute(f"ALTER DATABASE {database} SET TimeZone = '{zone}'")
    assert get_table_result(gateways, "note").equal
    gateways.b.execute("UPDATE note SET rate = rate + 1e-15")
    assert get_table_result(gateways, "note").differing == (("1",),)
    gateways.close()


def test_comparison_flags_an_unpublished_or_unreadable_table_and_still_compares_the_others(
    gateways: TwoGateways,
) -> None:
    gateways.a.execute("ALTER PUBLICATION hsmx_cluster DROP TABLE room, guest")
    gateways.a.execute("ALTER PUBLICATION hsmx_cluster ADD TABLE guest (id)")
    gateways.b.execute("UPDATE voucher SET used = true WHERE id = 9")
    with connect(gateways.a.server.dsn) as active, connect(gateways.b.server.dsn) as passive:
        access.grant_peer_privileges(active)
        active.execute(f"REVOKE ALL ON public.stay FROM {PEER_ROLE}; SET ROLE {PEER_ROLE}")
        tables = verify_module.verify(active, passive, gateways.scope, gateways.b.id).tables
    assert {table.table for table in tables if table.problem} == {"room", "guest", "stay"}
    assert {table.table for table in tables if not table.equal} == {"room", "guest", "stay", "voucher"}


@pytest.mark.parametrize(
    ("active_values", "passive_values", "differing", "unsettled"),
    [
        pytest.param([1], [2, 2, 2, 1], (), 0, id="changed and changed back between two readings"),
        pytest.param(range(100), range(100, 200), (), 1, id="written all the time"),
        pytest.param(range(100), [None], (("9",),), 0, id="written all the time, and missing"),
    ],
)
def test_constantly_changing_row_counts_as_different_only_if_replication_has_stopped(
    gateways: TwoGateways,
    monkeypatch: pytest.MonkeyPatch,
    active_values: Any,
    passive_values: Any,
    differing: Any,
    unsettled: int,
) -> None:
    readings = {
        gateways.a.connection.info.port: cycle(active_values),
        gateways.b.connection.info.port: cycle(passive_values),
    }
    assert len(readings) == 2
    monkeypatch.setattr(
        verify_module, "read_key_digests", lambda server, *_: {("9",): next(readings[server.info.port])}
    )
    gateways.b.execute("UPDATE voucher SET used = true WHERE id = 9")
    voucher = get_table_result(gateways, "voucher")
    assert (voucher.differing, voucher.unsettled) == (differing, unsettled)


def repair_and_resync(gateways: TwoGateways, all_keys: int = 0) -> repair.RepairSummary:
    """Repair as the replicator does, and then resync as the agent does."""
    with connect(gateways.a.server.dsn) as active, connect(gateways.b.server.dsn) as passive:
        result = gateways.verify(gateways.a, gateways.b, all_keys=all_keys)
        outcome = repair.quarantine_differences(
            ComparedDatabases(active, passive, gateways.scope, gateways.b.id), result
        )
        gateways.rejoin(gateways.b, gateways.a, ForkPoint(1, "0/0", "0/0", "0/0"))
        repair.wait_for_resync(passive)
    return outcome


def read_quarantined_values(gateways: TwoGateways, table: str, column: str) -> list[Any]:
    return sorted(
        row.new_row[column] or "" for row in gateways.b.quarantine() if row.table_name == table and row.new_row
    )


@pytest.mark.parametrize("all_keys", [0, 100], ids=["keys searched again", "keys known"])
def test_repair_copies_the_active_gateways_rows_and_quarantines_the_replaced_ones(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch, all_keys: int
) -> None:
    monkeypatch.setattr(verify_module, "MAX_KEYS", 5)
    monkeypatch.setattr(repair, "MAX_DIRTY_KEYS", 10)
    gateways.b.execute(f"""
        UPDATE voucher SET code = 'other' WHERE id = 9; DELETE FROM voucher WHERE id = 50;
        INSERT INTO voucher VALUES (99, 'code50'); UPDATE guest SET name = 'Wrong' WHERE id = '{G1}';
        UPDATE log SET line = 'bent'""")
    assert set(repair_and_resync(gateways, all_keys)["tables"]) == {"voucher", "guest", "log"}
    assert gateways.verify(gateways.a, gateways.b).equal
    assert read_quarantined_values(gateways, "voucher", "code") == ["code50", "other"]
    assert read_quarantined_values(gateways, "guest", "name") == ["Wrong"]
    assert read_quarantined_values(gateways, "log", "line") == ["bent"] * 20
    assert gateways.b.execute("SELECT local_note FROM guest WHERE id = %s", G1) == [("b Ann",)]
    assert gateways.a.execute("SELECT code FROM voucher WHERE id = 9") == [("code9",)]


@pytest.mark.parametrize("all_keys", [0, 5], ids=["keys searched again", "enough keys known"])
def test_repair_archives_a_table_with_too_many_differences_and_quarantines_the_others(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch, all_keys: int
) -> None:
    monkeypatch.setattr(verify_module, "MAX_KEYS", 2)
    monkeypatch.setattr(preservation, "MAX_QUARANTINED_ROWS", 3)
    gateways.b.execute(
        f"UPDATE voucher SET code = 'own' || id WHERE id <= 9; UPDATE guest SET name = 'Wrong' WHERE id = '{G1}'"
    )
    before = gateways.b.execute("SELECT id, code FROM voucher ORDER BY id")
    assert repair_and_resync(gateways, all_keys)["quarantined"] == 1
    assert gateways.verify(gateways.a, gateways.b).equal
    assert [row.table_name for row in gateways.b.quarantine()] == ["guest"]
    [archived] = take_notices(gateways.b.connection)
    assert (archived["table"], archived["rows"], archived["peer_rows"]) == ("public.voucher", len(before), len(before))
    assert gateways.b.execute(f"SELECT id, code FROM {archived['copy']} ORDER BY id") == before


@pytest.mark.thorough
def test_a_repair_of_a_table_without_key_quarantines_the_surplus_row(pair: Pair) -> None:
    gateways = one_table(pair, "CREATE TABLE note (line text); ALTER TABLE note REPLICA IDENTITY FULL")
    gateways.a.execute("INSERT INTO note VALUES ('a'), ('b')")
    gateways.settle(gateways.a, gateways.b)
    gateways.b.execute("INSERT INTO note VALUES ('a')")
    assert repair_and_resync(gateways) == {"tables": ["note"], "quarantined": 1}
    assert gateways.b.execute("SELECT line FROM note ORDER BY 1") == [("a",), ("b",)]
    gateways.close()


def test_repair_of_differing_rows_is_refused_once_the_gateway_has_become_active(gateways: TwoGateways) -> None:
    gateways.b.execute("UPDATE voucher SET used = true WHERE id = 9")
    result = gateways.verify(gateways.a, gateways.b)
    gateways.promote(gateways.b, gateways.a)
    with pytest.raises(ClusterError, match="does not replicate"):
        repair.quarantine_differences(
            ComparedDatabases(gateways.a.connection, gateways.b.connection, gateways.scope, gateways.b.id), result
        )
    assert gateways.b.quarantine() == ()
