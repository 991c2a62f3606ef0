"""Many quarantined rows at once, and what was put aside; on real servers."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.quarantine import bulk
from flask_hsmx_cluster.quarantine.worker_api import SetTransactionStates, StateChangeReply, WorkerDeleteArchive
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.storage import archived_copies

from .conftest import Pair
from .diverging import G1, G3, LOST, assert_in_sync, diverge, filled
from .gateways import TwoGateways
from .quarantines import ALL, Quarantine


@pytest.fixture
def two(pair: Pair) -> Iterator[TwoGateways]:
    two = TwoGateways(pair)
    yield filled(two)
    two.close()


def quarantine_writes(two: TwoGateways, lost: str, written: str = "") -> Quarantine:
    two.rejoin(two.a, two.b, diverge(two, lost, written))
    return Quarantine(two)


def test_bulk_reapply_resolves_forward_references_in_a_second_pass(two: TwoGateways) -> None:
    quarantine = quarantine_writes(two, LOST)
    two.a.execute(
        "UPDATE hsmx_cluster.quarantine SET end_lsn = 'FF/0' WHERE table_name = 'guest' AND operation = 'insert'"
    )
    result = quarantine.do("reapply")
    assert (result["total"], result["done"], result["unfit"], result["reasons"], result["error"]) == (13, 13, 0, [], "")
    assert quarantine.states() == {"reapplied": 13}
    assert two.b.execute("SELECT code FROM voucher WHERE id = 101") == [("lost",)]
    assert two.b.execute("SELECT guest::text FROM room WHERE number = 2") == [(G1,)]
    assert_in_sync(two)


def test_bulk_reapply_reports_conflicts_and_overwrites_nothing(two: TwoGateways) -> None:
    quarantine = quarantine_writes(
        two,
        f"UPDATE voucher SET minutes = 999 WHERE id IN (1, 2);\nINSERT INTO voucher VALUES (101, 'taken');\n"
        f"INSERT INTO guest VALUES ('{G3}', 'Cyn');\nTRUNCATE log;\nINSERT INTO voucher VALUES (102, 'fits')",
        "UPDATE voucher SET minutes = 5 WHERE id = 1;\nINSERT INTO voucher VALUES (201, 'taken')",
    )
    result = quarantine.do("reapply")
    assert (result["done"], result["unfit"], result["stopped"]) == (2, 4, False)
    assert {reason["kind"]: reason["rows"] for reason in result["reasons"]} == {"changed": 2, "unique": 1, "refused": 1}
    assert any(
        "voucher code1 was also changed on the active gateway" in reason["example"] for reason in result["reasons"]
    )
    assert quarantine.states() == {"kept": 4, "reapplied": 2}
    assert two.b.execute("SELECT minutes FROM voucher WHERE id IN (1, 2) ORDER BY id") == [(5,), (2,)]


def test_bulk_quarantine_action_filters_by_table_or_resync_and_skips_changes_added_later(two: TwoGateways) -> None:
    quarantine = quarantine_writes(two, LOST)
    page = quarantine.list_changes()
    assert [(batch["batch"], batch["rows"]) for batch in page["batches"]] == [(page["rows"][0]["batch"], 13)]
    newest = page["newest"]
    two.a.execute(
        "INSERT INTO hsmx_cluster.quarantine (batch, source_node, term, xid, end_lsn, committed_at, "
        "schema_name, table_name, operation, key) SELECT gen_random_uuid(), %s, 1, 1, '0/1', now(), "
        "'public', 'voucher', 'delete', '{\"id\": \"7\"}'",
        two.a.id,
    )
    assert quarantine.do("discard", table="public.voucher", upto=newest)["done"] == 4
    assert quarantine.do("discard", batch=page["batches"][0]["batch"])["done"] == 9
    assert quarantine.states() == {"discarded": 13, "kept": 1}
    assert quarantine.do("restore", table="public.room")["done"] == 3
    assert quarantine.do("discard", ids=[page["rows"][0]["id"], newest + 1])["done"] == 1
    assert quarantine.states() == {"discarded": 11, "kept": 3}
    with pytest.raises(RequestRefused, match="no such change"):
        quarantine.job.begin("restore", replace(ALL, table="public.none"))


def test_bulk_quarantine_actions_run_one_at_a_time_in_batches_and_can_be_stopped(
    two: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    quarantine = quarantine_writes(two, "INSERT INTO voucher VALUES (101, 'lost')")
    two.a.execute(
        "INSERT INTO hsmx_cluster.quarantine (batch, source_node, term, xid, end_lsn, committed_at, "
        "schema_name, table_name, operation, key) SELECT gen_random_uuid(), %s, 1, n, '0/1', now(), "
        "'public', 'log', 'delete', jsonb_build_object('id', n::text) FROM generate_series(1, 9999) n",
        two.a.id,
    )
    monkeypatch.setattr(bulk, "RESULT_TIMEOUT_S", 0.0)
    monkeypatch.setattr(bulk, "MARK_BATCH_ROWS", 900)
    mark = quarantine.own.mark_transactions
    sizes = []

    def mark_and_count(request: SetTransactionStates) -> StateChangeReply:
        sizes.append(len(request.ids))
        if len(sizes) == 3:
            with pytest.raises(RequestRefused, match="already running"):
                quarantine.job.begin("discard", ALL)
            quarantine.job._stopping.set()
        return mark(request)

    quarantine.own.mark_transactions = mark_and_count
    result = quarantine.do("discard")
    assert result["stopped"]
    assert result["done"] == sum(sizes) == 3 * bulk.MARK_BATCH_ROWS
    assert result["total"] == 10_000
    quarantine.own.mark_transactions = mark
    assert quarantine.do("discard")["done"] == 10_000 - 3 * bulk.MARK_BATCH_ROWS
    assert quarantine.states() == {"discarded": 10_000}


# Archives


def test_archive_is_listed_with_its_size_and_deleted_as_a_whole(two: TwoGateways) -> None:
    quarantine = quarantine_writes(two, "")
    own = two.a.connection
    assert quarantine.own.list_archives()["sets"] == []
    with own.transaction():
        archived_copies.archive_tables(own, [("public", "voucher")])
        own.execute("COMMENT ON SCHEMA hsmx_cluster_aside IS '2001-02-03T04:05:06+00:00'")
        archived_copies.archive_tables(own, [("public", "guest")])
    two.a.execute("CREATE SCHEMA hsmx_cluster_aside_20300506070809; CREATE SCHEMA hsmx_cluster_aside_of_mine")
    archives = quarantine.own.list_archives()
    first, former = archives["sets"]
    assert archives["database"] == two.a.server.database
    assert (first["name"], first["current"], first["tables"], first["rows"]) == (archived_copies.ASIDE, True, 2, 52)
    assert first["kept_at"].endswith("+00:00")
    assert first["kept_at"] > "2002", "it bears the date of its latest table"
    assert first["bytes"] >= 16_384
    assert {(table["table"], table["copy"], table["rows"]) for table in first["listed"]} == {
        ("public.voucher", "public.voucher", 50),
        ("public.guest", "public.guest", 2),
    }
    assert (former["name"], former["current"], former["tables"]) == ("hsmx_cluster_aside_20300506070809", False, 0)
    for name in ("public", "hsmx_cluster", "hsmx_cluster_aside_of_mine", "hsmx_cluster_aside'; --", ""):
        with pytest.raises(RequestRefused, match="no archived data with that name"):
            quarantine.send(WorkerDeleteArchive(name=name))
    assert quarantine.send(WorkerDeleteArchive(name=former["name"]))["tables"] == 0
    two.a.execute('CREATE VIEW public.made_of_it AS SELECT * FROM hsmx_cluster_aside."public.guest"')
    with pytest.raises(DatabaseFailure, match="other objects depend"):
        quarantine.send(WorkerDeleteArchive(name=archived_copies.ASIDE))
    two.a.execute("DROP VIEW public.made_of_it; UPDATE hsmx_cluster.node SET copying = true")
    with pytest.raises(RequestRefused, match="during the initial copy"):
        quarantine.send(WorkerDeleteArchive(name=archived_copies.ASIDE))
    two.a.execute("UPDATE hsmx_cluster.node SET copying = false")
    assert quarantine.send(WorkerDeleteArchive(name=archived_copies.ASIDE))["rows"] == 52
    assert quarantine.own.list_archives()["sets"] == []
    assert two.a.execute("SELECT count(*) FROM voucher") == [(50,)]
