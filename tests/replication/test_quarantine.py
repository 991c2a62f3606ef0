"""Quarantine: what it keeps, how it shows and gives it, and what becomes of it on the active gateway."""

import csv
import io
import json
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.errors import DataConflict, RequestRefused, Values
from flask_hsmx_cluster.quarantine import export, label
from flask_hsmx_cluster.quarantine import view as quarantine_view
from flask_hsmx_cluster.quarantine.api import EXPORT_ROWS, Change, ListChanges
from flask_hsmx_cluster.quarantine.view import QuarantineView
from flask_hsmx_cluster.quarantine.worker_api import WorkerGetChange, WorkerGetColumnValueChunk
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres import catalog
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE, SUBSCRIPTION, SUBSCRIPTION_BULK
from flask_hsmx_cluster.replication.postgres.pgoutput import MalformedMessage
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.scope.scope import Scope
from flask_hsmx_cluster.replication.storage import quarantine_store
from flask_hsmx_cluster.replication.storage.quarantine_filter import Filter
from flask_hsmx_cluster.replication.storage.quarantine_store import (
    QuarantinedRow,
    Slot,
    Source,
    set_quarantined_row_states,
)
from flask_hsmx_cluster.replication.streams.subscriptions import get_slot_name
from tests.support.waiting import wait_until

from .conftest import Pair
from .diverging import G1, G2, G3, LOST, assert_in_sync, diverge, filled
from .gateways import TwoGateways
from .quarantines import Quarantine


@pytest.fixture
def two(pair: Pair) -> Iterator[TwoGateways]:
    two = TwoGateways(pair)
    yield filled(two)
    two.close()


def quarantine_writes(two: TwoGateways, lost: str, written: str = "") -> list[QuarantinedRow]:
    two.rejoin(two.a, two.b, diverge(two, lost, written))
    return list(two.a.quarantine())


def reapply(two: TwoGateways, row: QuarantinedRow, **consent: Any) -> None:
    Quarantine(two).apply(row.id, **consent)


def expect_conflict(two: TwoGateways, row: QuarantinedRow) -> DataConflict:
    with pytest.raises(DataConflict) as caught:
        reapply(two, row)
    assert two.a.execute("SELECT state FROM hsmx_cluster.quarantine WHERE id = %s", row.id) == [("kept",)]
    return caught.value


def get_change(two: TwoGateways, row_id: int, names: dict[str, str], scope: Scope) -> Change:
    view = QuarantineView(lambda: two.a.connection, lambda: SimpleNamespace(scope=scope))
    return view.get_change(WorkerGetChange(row_id=row_id, names=names))


def slots(two: TwoGateways, fork: ForkPoint) -> list[Slot]:
    return [Slot(get_slot_name(SUBSCRIPTION, two.b.id), ("hsmx_cluster", "hsmx_cluster_rows"), fork.lsn)]


# Quarantining writes


def test_transactions_after_the_gateways_diverged_are_quarantined_exactly_once(two: TwoGateways) -> None:
    fork = diverge(two, "INSERT INTO voucher VALUES (101, 'lost')")
    source = Source(two.a.id, fork.term)
    # The slot starts before the fork, because a crash loses its confirmed position.
    for expected in (1, 0, 0):
        kept = quarantine_store.quarantine_writes(two.a.connection, source, slots(two, fork))
        assert kept == expected
    (row,) = two.a.quarantine()
    assert (row.key, row.new_row, row.old_row) == (
        {"id": "101"},
        {"id": "101", "code": "lost", "minutes": None, "used": "f", "photo": None},
        None,
    )
    assert two.a.execute("SELECT table_name, key FROM hsmx_cluster.dirty_key") == [("voucher", {"id": "101"})]


def test_quarantined_rows_are_named_by_their_label_columns_in_lists_and_conflicts(two: TwoGateways) -> None:
    lost = "INSERT INTO voucher VALUES (101, 'KX7-22Q', 60); DELETE FROM voucher WHERE id = 101"
    kept = quarantine_writes(two, lost, "INSERT INTO voucher VALUES (101, 'other')")
    rows = quarantine_view.read_page(two.a.connection, Filter(), {}, two.scope)["rows"]
    assert [(row["operation"], row["label"]) for row in rows] == [("insert", "KX7-22Q"), ("delete", "KX7-22Q")]
    assert rows[0]["text"].startswith("voucher KX7-22Q created ")
    assert expect_conflict(two, kept[0]).message == "voucher KX7-22Q exists on the active gateway with other values."
    declared = Scope(tuple(replace(table, label=("minutes", "id")) for table in two.scope.tables))
    assert get_change(two, kept[0].id, {}, declared)["label"] == "60, 101"


@pytest.mark.parametrize(
    ("columns", "values", "expected"),
    [
        ("id int PRIMARY KEY, mac text, name text", {"id": "1", "mac": "02:01", "name": "Ann Lee"}, "Ann Lee"),
        ("id int PRIMARY KEY, mac text, name text", {"id": "1", "mac": "02:01", "name": None}, "02:01"),
        ("id int PRIMARY KEY, first_name text, last_name text", {"first_name": "Ann", "last_name": "Lee"}, "Ann, Lee"),
        ("id int PRIMARY KEY, code text, thing_name text", {"code": "200", "thing_name": "Lobby"}, "Lobby"),
        ("id int PRIMARY KEY, code text UNIQUE, name text", {"code": "KX7", "name": "Day pass"}, "KX7"),
        ("id int PRIMARY KEY, serial_no text UNIQUE", {"id": "1", "serial_no": "S-9"}, "S-9"),
        ("id int PRIMARY KEY, password text UNIQUE, api_key text UNIQUE", {"password": "x", "api_key": "y"}, "1"),
    ],
)
def test_quarantined_row_is_labelled_by_name_like_or_unique_columns_by_default(
    pair: Pair, columns: str, values: Values, expected: str
) -> None:
    with connect(pair.a.dsn) as connection:
        connection.execute(f"CREATE TABLE public.things ({columns})".encode())
        (table,) = catalog.describe_tables(connection, [catalog.TableSpec("public", "things")]).values()
    assert label.choose_label((), table, {"id": "1"}, [values]) == expected


def test_quarantine_refuses_a_fork_point_in_the_middle_of_a_transaction(two: TwoGateways) -> None:
    fork = diverge(two, "INSERT INTO voucher VALUES (101, 'lost')")
    quarantine_store.quarantine_writes(two.a.connection, Source(two.a.id, fork.term), slots(two, fork))
    end = two.a.quarantine()[0].end_lsn
    two.a.execute("TRUNCATE hsmx_cluster.quarantine, hsmx_cluster.dirty_key")
    within = fetch_first_value(two.a.connection, "SELECT (%s::pg_lsn - 8)::text", end)
    with pytest.raises(MalformedMessage, match="inside a transaction"):
        quarantine_store.quarantine_writes(
            two.a.connection, Source(two.a.id, 1), slots(two, ForkPoint(1, within, "0/0"))
        )
    assert two.a.quarantine() == ()


def test_large_transaction_and_large_rows_are_quarantined_completely(
    two: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quarantine_store, "WRITE_ROWS", 100)
    monkeypatch.setattr(quarantine_store, "WRITE_BYTES", 1_500_000)
    fork = diverge(
        two,
        "INSERT INTO voucher SELECT n, 'n' || n FROM generate_series(1000, 1999) n;\n"
        "INSERT INTO voucher SELECT n, 'n' || n, 1, true, repeat('x', 1000000) "
        "FROM generate_series(2000, 2004) n;\nDELETE FROM voucher WHERE id = 2004",
    )
    kept = quarantine_store.quarantine_writes(two.a.connection, Source(two.a.id, fork.term), slots(two, fork))
    assert kept == 1006
    assert (
        fetch_first_value(two.a.connection, "SELECT count(*) FROM hsmx_cluster.quarantine WHERE end_lsn = '0/0'") == 0
    )
    assert fetch_first_value(two.a.connection, "SELECT count(DISTINCT end_lsn) FROM hsmx_cluster.quarantine") == 3
    assert (
        fetch_first_value(two.a.connection, "SELECT max(length(new_row ->> 'photo')) FROM hsmx_cluster.quarantine")
        == 1_000_000
    )


def test_quarantine_reads_the_second_replication_slot_without_waiting_for_unflushed_wal(
    two: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The flushed WAL may end inside one of our own records, which only our own commit completes."""
    fork = diverge(two, "INSERT INTO voucher VALUES (101, 'lost')")
    write = quarantine_store._QuarantineWriter._write

    def write_and_let_the_log_be_flushed_by_whole_pages(writer: quarantine_store._QuarantineWriter) -> None:
        write(writer)
        own = writer._own
        own.execute("SELECT pg_logical_emit_message(true, '', repeat('x', 2000000))")
        wait_until(
            lambda: bool(fetch_first_value(own, "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint % 8192 = 0"))
        )

    monkeypatch.setattr(quarantine_store._QuarantineWriter, "_write", write_and_let_the_log_be_flushed_by_whole_pages)
    two.a.execute("SET statement_timeout = '5s'")
    bulk = Slot(get_slot_name(SUBSCRIPTION_BULK, two.b.id), ("hsmx_cluster_bulk",), fork.bulk_lsn)
    kept = quarantine_store.quarantine_writes(two.a.connection, Source(two.a.id, fork.term), [*slots(two, fork), bulk])
    assert kept == 1


def test_quarantine_reports_a_missing_replication_slot(two: TwoGateways) -> None:
    with pytest.raises(DatabaseFailure, match="does not exist"):
        quarantine_store.quarantine_writes(
            two.a.connection, Source(two.a.id, 1), [Slot("gone", ("hsmx_cluster",), "0/0")]
        )


# Listing changes


def test_quarantine_listing_stops_reading_long_rows_at_the_page_size_limit(
    two: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Showing one row of 1 MB must not load two hundred of them into memory."""
    two.a.execute(
        "INSERT INTO hsmx_cluster.quarantine (batch, source_node, term, xid, end_lsn, committed_at, schema_name, "
        "table_name, operation, key, new_row) SELECT gen_random_uuid(), 'a', 1, n, '0/1', now(), 'public', 'voucher', "
        "'insert', jsonb_build_object('id', n::text), jsonb_build_object('id', n::text, 'photo', repeat('x', 90000)) "
        "FROM generate_series(1, 60) n"
    )
    read: list[int] = []
    serialize = quarantine_view.serialize_change
    monkeypatch.setattr(
        quarantine_view, "serialize_change", lambda row, *rest: (read.append(row.id), serialize(row, *rest))[1]
    )
    fetched = []

    class Noted(QuarantinedRow):
        def __init__(self, *values: object, **labelled: object) -> None:
            fetched.extend(values[:1])
            super().__init__(*values, **labelled)  # type: ignore[arg-type]

    monkeypatch.setattr(quarantine_store, "QuarantinedRow", Noted)
    page = quarantine_view.read_page(two.a.connection, Filter(state="kept", limit=200, whole=True), {}, two.scope)
    listed_count = len(page["rows"])
    assert listed_count == quarantine_view.EXPORT_PAGE_BYTES // 90000
    assert page["after"] == page["rows"][-1]["id"]
    assert len(read) == len(fetched) == listed_count + 1
    after = page["after"]
    while after is not None:
        page = quarantine_view.read_page(
            two.a.connection, Filter(state="kept", after=after, limit=200, whole=True), {}, two.scope
        )
        listed_count = listed_count + len(page["rows"])
        after = page["after"]
    assert listed_count == 60
    assert quarantine_view.read_page(two.a.connection, Filter(state="", limit=60), {}, two.scope)["after"] is None


def test_quarantined_changes_can_be_listed_with_descriptions_paging_and_filters(two: TwoGateways) -> None:
    kept = quarantine_writes(two, LOST)
    at = kept[0].committed_at.astimezone(UTC)
    names = {two.a.id: "gw-a"}
    assert (
        quarantine_view.describe_change_in_english(kept[0], names, UTC)
        == f"voucher 101 created {at:%H:%M:%S} UTC on gw-a"
    )
    assert quarantine_view.describe_change_in_english(kept[1], names, UTC).startswith("voucher 1 changed ")
    assert quarantine_view.describe_change_in_english(kept[2], {}, UTC).endswith(f"on {two.a.id[:12]}")
    own = two.a.connection
    first = quarantine_view.read_page(own, Filter(state="", limit=5), {}, two.scope)
    second = quarantine_view.read_page(own, Filter(state="", after=first["after"], limit=50), {}, two.scope)
    assert (first["total"], second["after"]) == (13, None)
    assert [row["id"] for row in first["rows"] + second["rows"]] == [row.id for row in kept]
    count = {
        Filter(state="", table="voucher"): 4,
        Filter(state="", table="public.room"): 3,
        Filter(state="discarded"): 0,
        Filter(state="kept", table="voucher"): 4,
        Filter(state="", table="'; DROP"): 0,
    }
    for only, number in count.items():
        assert quarantine_store.count_rows(own, only) == number, only
    assert set_quarantined_row_states(two.a.connection, [kept[0].id, kept[1].id], "kept", "discarded") == 2
    assert set_quarantined_row_states(two.a.connection, [kept[0].id], "kept", "discarded") == 0
    assert quarantine_store.count_rows(own, Filter(state="discarded")) == 2


def test_quarantine_page_stays_within_its_size_limit_whatever_the_row_values(two: TwoGateways) -> None:
    many = "SELECT n, n, 1, false, repeat(chr(233), 200000) FROM generate_series(201, 260) n"
    quarantine_writes(two, f"INSERT INTO voucher {many}")
    own = two.a.connection
    ids = []
    after = 0
    while True:
        page = quarantine_view.read_page(own, Filter(state="kept", after=after, limit=50, whole=True), {}, two.scope)
        assert (
            len(json.dumps(page)) < quarantine_view.EXPORT_PAGE_BYTES + quarantine_view.DETAIL_VALUE_BYTES < MAX_MESSAGE
        )
        ids += [row["key"]["id"] for row in page["rows"]]
        if page["after"] is None:
            break
        after = page["after"]
    assert ids == [str(number) for number in range(201, 261)]
    brief = quarantine_view.read_page(own, Filter(state="kept", limit=50), {}, two.scope)
    assert len(brief["rows"]) > 20
    assert all(row["shortened"] for row in brief["rows"])
    assert brief["rows"][0]["new_row"]["photo"].endswith("…")
    assert brief["rows"][0]["new_row"]["id"] == "201"
    assert brief["tables"] == [{"table": "public.voucher", "rows": 60}]
    assert brief["waiting"] == 60
    two.a.execute("UPDATE hsmx_cluster.quarantine SET state = 'discarded' WHERE id = %s", brief["rows"][0]["id"])
    assert quarantine_view.read_page(own, Filter(state="discarded", limit=50), {}, two.scope)["total"] == 1


def test_export_has_each_stored_change_once_and_in_full(two: TwoGateways) -> None:
    """Several pages of short rows, with long ones among them, and deletions that are named by an earlier change."""
    quarantine_writes(
        two,
        r"""
        INSERT INTO voucher SELECT n, E'ä"\\;\n😀' || n, nullif(mod(n, 3), 0), false,
            CASE mod(n, 700) WHEN 0 THEN repeat('é', 150000) WHEN 1 THEN repeat('😀', 9000) END
        FROM generate_series(1001, 3300) n;
        DELETE FROM voucher WHERE id > 3290""",
    )
    quarantine = Quarantine(two)

    def send(request: Any) -> Any:
        arguments = {name: value for name, value in request.to_json().items() if name != "node" and value is not None}
        if isinstance(request, ListChanges):
            return quarantine.list_changes(**arguments | {"limit": EXPORT_ROWS})
        return quarantine.send(WorkerGetColumnValueChunk(**arguments))

    fields = ("id", "key", "new_row", "old_row")
    stored = two.a.execute(f"SELECT {', '.join(fields)} FROM hsmx_cluster.quarantine WHERE table_name = 'voucher'")
    listed, table = ("".join(export.generate_export(send, Filter(), form)) for form in ("json", "csv"))
    changes = json.loads(listed)
    assert len(changes) == 2310
    assert [tuple(change[name] for name in fields) for change in changes] == sorted(stored)
    assert all(change["label"] == f'ä"\\;\n😀{change["key"]["id"]}' for change in changes)
    limit = csv.field_size_limit(len(table))
    try:
        lines = list(csv.DictReader(io.StringIO(table)))
    finally:
        csv.field_size_limit(limit)
    assert [tuple(json.loads(line[name] or "null") for name in fields) for line in lines] == sorted(stored)


def test_single_quarantined_change_is_shown_in_full_if_it_fits_the_size_limit(two: TwoGateways) -> None:
    (kept,) = quarantine_writes(two, "INSERT INTO voucher VALUES (201, 'lost', 5, false, repeat('x', 50000))")
    row = get_change(two, kept.id, {two.a.id: "gw-a"}, two.scope)
    assert row["text"].startswith("voucher lost created ")
    assert row["text"].endswith("on gw-a")
    assert not row["shortened"]
    assert len(row["new_row"]["photo"]) == 50000
    with pytest.raises(RequestRefused, match="no change"):
        get_change(two, kept.id + 1000, {}, two.scope)


def test_reapply_does_not_overwrite_a_row_that_changed_after_the_operator_saw_it(two: TwoGateways) -> None:
    (update,) = quarantine_writes(
        two, "UPDATE voucher SET minutes = 999 WHERE id = 1", "UPDATE voucher SET minutes = 5 WHERE id = 1"
    )
    digest = expect_conflict(two, update).seen
    two.b.execute("UPDATE voucher SET minutes = 6 WHERE id = 1")
    with pytest.raises(DataConflict) as caught:
        reapply(two, update, overwrite=True, seen=digest)
    assert caught.value.present is not None
    assert caught.value.present["minutes"] == "6"
    reapply(two, update, overwrite=True, seen=caught.value.seen)
    assert two.b.execute("SELECT minutes FROM voucher WHERE id = 1") == [(999,)]


# Reapplying on the active gateway


def test_reapplying_all_changes_in_order_restores_the_lost_rows(two: TwoGateways) -> None:
    kept = quarantine_writes(two, LOST)
    for row in {row.end_lsn: row for row in sorted(kept, key=lambda row: row.committed_at)}.values():
        reapply(two, row)
        with pytest.raises(RequestRefused, match="already been applied"):
            reapply(two, row)
    voucher = "SELECT id, code, minutes, length(photo) FROM voucher WHERE id IN (1, 3, 4, 101, 104) ORDER BY id"
    assert two.b.execute(voucher) == [(1, "code1", 999, 5000), (101, "lost", 5, None), (104, "code4", 4, 5000)]
    assert two.b.execute("SELECT guest::text FROM room WHERE number = 2") == [(G1,)]
    assert two.b.execute("SELECT name FROM guest ORDER BY id") == [("Anna",), ("Bob",), ("Cyn",)]
    assert two.b.execute("SELECT own_ip::text, peer_ip::text FROM link") == [("10.0.0.2/32", "10.0.0.9/32")]
    assert two.b.execute("SELECT value FROM setting WHERE scope = 'shared'") == [("Lost",)]
    assert_in_sync(two)


def test_reapplying_a_change_conflicts_if_the_other_gateway_changed_the_same_row(two: TwoGateways) -> None:
    update, delete = quarantine_writes(
        two,
        "UPDATE voucher SET minutes = 999 WHERE id = 1;\nDELETE FROM voucher WHERE id = 8;\nTRUNCATE log",
        "UPDATE voucher SET minutes = 5 WHERE id IN (1, 8)",
    )[:2]
    error = expect_conflict(two, update)
    assert (error.kind, error.wanted and error.wanted["minutes"], error.present and error.present["minutes"]) == (
        "changed",
        "999",
        "5",
    )
    assert error.as_dict()["kind"] == "changed"
    assert error.remedy
    assert expect_conflict(two, delete).kind == "changed"
    reapply(two, update, overwrite=True)
    reapply(two, delete, overwrite=True)
    assert two.b.execute("SELECT id, minutes, length(photo) FROM voucher WHERE id IN (1, 8)") == [(1, 999, 5000)]
    with pytest.raises(RequestRefused, match="cannot be applied again"):
        reapply(two, two.a.quarantine()[2])


def test_reapplying_a_change_conflicts_if_the_row_was_changed_after_the_rejoin(two: TwoGateways) -> None:
    first, second, gone = quarantine_writes(
        two,
        "UPDATE voucher SET minutes = 998 WHERE id = 1;\nUPDATE voucher SET minutes = 999 WHERE id = 1;\n"
        "UPDATE voucher SET minutes = 9 WHERE id = 7",
    )
    assert first.old_row
    assert (first.old_row["minutes"], first.old_row["used"]) == ("1", "f")
    two.b.execute("UPDATE voucher SET photo = 'new' WHERE id = 1; DELETE FROM stay; DELETE FROM voucher WHERE id = 7")
    assert expect_conflict(two, first).kind == "changed"
    assert expect_conflict(two, gone).kind == "gone"
    two.b.execute("UPDATE voucher SET photo = repeat('p', 5000) WHERE id = 1")
    assert expect_conflict(two, second).kind == "order"
    reapply(two, first)
    reapply(two, second)
    assert two.b.execute("SELECT minutes FROM voucher WHERE id = 1") == [(999,)]


def test_constraint_violations_on_reapply_are_conflicts(two: TwoGateways) -> None:
    kept = quarantine_writes(
        two,
        f"INSERT INTO voucher VALUES (101, 'taken');\nINSERT INTO voucher VALUES (102, 'mine');\n"
        f"INSERT INTO guest VALUES ('{G3}', 'Cyn');\nINSERT INTO stay (guest) VALUES ('{G3}');\n"
        f"DELETE FROM stay WHERE guest = '{G2}';\nDELETE FROM room WHERE guest = '{G2}';\n"
        f"DELETE FROM guest WHERE id = '{G2}'",
        "INSERT INTO voucher VALUES (201, 'taken'), (102, 'theirs')",
    )
    unique, exists, guest, stay, _, _, delete = kept
    error = expect_conflict(two, unique)
    assert (error.kind, error.present and error.present["id"]) == ("unique", "201")
    error = expect_conflict(two, exists)
    assert (error.kind, error.present and error.present["code"]) == ("exists", "theirs")
    assert "guest" in expect_conflict(two, stay).message
    assert expect_conflict(two, stay).kind == expect_conflict(two, delete).kind == "reference"
    reapply(two, guest)
    reapply(two, stay)
    reapply(two, exists, overwrite=True)
    assert two.b.execute("SELECT code FROM voucher WHERE id = 102") == [("mine",)]


def test_change_to_an_altered_or_unshared_table_is_not_reapplied(two: TwoGateways) -> None:
    insert, other = quarantine_writes(
        two, "INSERT INTO voucher VALUES (101, 'x', 40000);\nINSERT INTO log VALUES (900, 'x')"
    )
    two.b.execute("ALTER TABLE voucher ALTER minutes TYPE smallint")
    assert expect_conflict(two, insert).kind == "rule"
    two.b.execute("ALTER TABLE voucher DROP minutes")
    assert expect_conflict(two, insert).kind == "schema"
    two.a.execute("UPDATE hsmx_cluster.quarantine SET table_name = 'licence' WHERE id = %s", other.id)
    with pytest.raises(RequestRefused, match="not shared"):
        reapply(two, other)


# Rows of 1 MB


#: Two megabytes of random text, which cannot be compressed.
BIG = "(SELECT string_agg(encode(sha256(n::text::bytea), 'hex'), '') FROM generate_series(1, 32768) n)"


def test_huge_row_is_reapplied_in_full_and_displayed_shortened(two: TwoGateways) -> None:
    """Such a row does not fit into one message between the agents."""
    kept = quarantine_writes(
        two,
        f"INSERT INTO voucher VALUES (101, 'large', 5, false, {BIG});\n"
        f"UPDATE voucher SET photo = {BIG} || photo WHERE id = 101;\n"
        f"UPDATE voucher SET photo = {BIG} WHERE id = 1",
    )
    change = get_change(two, kept[0].id, {}, two.scope)
    assert change["shortened"]
    assert len(json.dumps(change)) < quarantine_view.DETAIL_VALUE_BYTES + 2_000
    assert change["new_row"]["photo"].endswith("…")
    assert change["new_row"]["code"] == "large"
    page = quarantine_view.read_page(two.a.connection, Filter(state="", limit=50), {}, two.scope)
    assert len(page["rows"]) == 3
    assert len(json.dumps(page)) < 3 * quarantine_view.LIST_VALUE_BYTES + 5_000
    (longest,) = two.a.execute(
        "SELECT max(length(value)) FROM hsmx_cluster.quarantine, jsonb_each_text(new_row) AS e (name, value)"
    )[0]
    assert longest == 2 * (2 << 20)
    view: Any = QuarantineView(lambda: two.a.connection, lambda: None)  # type: ignore[arg-type, return-value]
    pieces = [""]
    while len("".join(pieces)) < longest:
        pieces.append(
            view.get_value(
                WorkerGetColumnValueChunk(
                    row_id=kept[1].id, which="new_row", column="photo", offset=len("".join(pieces))
                )
            )["text"]
        )
    assert kept[1].new_row
    assert "".join(pieces) == kept[1].new_row["photo"]
    for which, column in (("old_row", "none"), ("key", "photo")):
        with pytest.raises(RequestRefused, match="no such value"):
            view.get_value(WorkerGetColumnValueChunk(row_id=kept[1].id, which=which, column=column, offset=0))
    for row in kept:
        reapply(two, row)
    photos = "SELECT id, length(photo), md5(photo) = md5({big}) FROM voucher WHERE id IN (1, 101) ORDER BY id"
    assert two.b.execute(photos.format(big=BIG)) == [(1, 2 << 20, True), (101, 4 << 20, False)]


def test_the_other_gateway_may_read_the_quarantine_and_not_change_it(two: TwoGateways) -> None:
    """The active gateway reads the changes that it reapplies from the peer's quarantine."""
    (kept,) = quarantine_writes(two, "INSERT INTO voucher VALUES (101, 'lost')")
    access.grant_peer_privileges(two.a.connection)
    with two.a.server.connect() as peer:
        peer.execute(f"SET ROLE {PEER_ROLE}")
        assert [row.id for row in quarantine_store.stream_rows(peer, Filter(), 10)] == [kept.id]
        with pytest.raises(DatabaseFailure, match="permission denied"):
            set_quarantined_row_states(peer, [kept.id], "kept", "discarded")
