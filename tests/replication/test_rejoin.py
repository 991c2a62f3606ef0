"""A gateway that comes back: nothing hidden, nothing lost, no full copy; on two real servers."""

import random
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.replication.config import ReplicatorConfig
from flask_hsmx_cluster.replication.failover.timelines import detect_reverted_publisher
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.resync import rejoin as rejoin_module
from flask_hsmx_cluster.replication.resync.row_resync import RowReplacement
from flask_hsmx_cluster.replication.resync.stream_resync import StreamResync
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import quarantine_store
from flask_hsmx_cluster.replication.storage.quarantine_filter import FOUND_BY_COMPARISON
from flask_hsmx_cluster.replication.storage.quarantine_store import QuarantinedRow
from flask_hsmx_cluster.replication.streams import subscriptions, synced_tables
from flask_hsmx_cluster.replication.streams.subscriptions import get_slot_name

from .conftest import Pair
from .diverging import G1, G2, G3, LOST, assert_in_sync, diverge, filled
from .gateways import SCOPE, Gateway, TwoGateways


@pytest.fixture
def gateways(pair: Pair) -> Iterator[TwoGateways]:
    """Two gateways with shared rows and local rows; ``a`` is active."""
    gateways = TwoGateways(pair)
    yield filled(gateways)
    gateways.close()


def local_rows(gateway: Gateway) -> list[Any]:
    return [
        gateway.execute(query)
        for query in ("SELECT * FROM setting WHERE scope = 'own' ORDER BY name", "SELECT * FROM licence ORDER BY id")
    ]


def summarise_changes(rows: tuple[QuarantinedRow, ...]) -> list[tuple[str, str, tuple[str | None, ...]]]:
    return [(row.table_name, row.operation, tuple((row.key or {}).values())) for row in rows]


def test_rejoin_simply_resumes_replication_if_the_data_has_not_diverged(gateways: TwoGateways) -> None:
    fork = diverge(gateways, written="INSERT INTO voucher VALUES (100, 'new', 1)")
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert rejoined["ways"] == {"hsmx_cluster": "resume", "hsmx_cluster_bulk": "resume"}
    assert (rejoined["kept"], rejoined["replaced"], gateways.a.quarantine()) == (0, 0, ())
    assert_in_sync(gateways)
    assert fetch_first_value(gateways.a.connection, "SELECT code FROM public.voucher WHERE id = 100") == "new"


def test_resumed_stream_uses_the_peers_current_connection_string(gateways: TwoGateways) -> None:
    """The peer's password or certificate may have changed since the subscription was created."""
    fork = gateways.promote(gateways.a, gateways.b)
    subscriptions.disable(gateways.b.connection)
    for name in subscriptions.list_subscription_names(gateways.scope):
        gateways.b.execute(f"ALTER SUBSCRIPTION {name} CONNECTION 'host=127.0.0.2 port=1 user=x password=x'")
    gateways.a.execute("INSERT INTO voucher VALUES (100, 'new', 1)")
    gateways.rejoin(gateways.b, gateways.a, fork)
    gateways.settle(gateways.a, gateways.b)
    assert fetch_first_value(gateways.b.connection, "SELECT code FROM public.voucher WHERE id = 100") == "new"


def test_half_dropped_subscription_does_not_block_a_rejoin(gateways: TwoGateways) -> None:
    fork = diverge(gateways, lost="INSERT INTO voucher VALUES (101, 'lost', 5)")
    gateways.a.execute(
        "CREATE SUBSCRIPTION hsmx_cluster CONNECTION '' PUBLICATION hsmx_cluster "
        "WITH (connect = false, slot_name = NONE)"
    )
    assert gateways.rejoin(gateways.a, gateways.b, fork)["kept"] == 1
    assert_in_sync(gateways)


WRITTEN = f"""UPDATE room SET guest = NULL WHERE number = 2;
UPDATE room SET guest = '{G2}' WHERE building = 'north' AND number = 1;
UPDATE voucher SET minutes = 77 WHERE id IN (1, 2);
UPDATE voucher SET code = 'code4' WHERE id = 200;
UPDATE voucher SET code = 'swap' WHERE id = 5;
UPDATE voucher SET code = 'code5' WHERE id = 6;
INSERT INTO voucher VALUES (102, 'code6', 1);
DELETE FROM stay WHERE voucher = 2;
UPDATE link SET peer_ip = '10.0.0.7';
INSERT INTO setting VALUES ('shared', 'new', 'x'), ('own', 'mine', 'y')"""


def test_diverged_rows_are_quarantined_and_replaced(gateways: TwoGateways) -> None:
    fork = diverge(gateways, LOST, WRITTEN)
    before = local_rows(gateways.a), local_rows(gateways.b)
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert rejoined["ways"] == {"hsmx_cluster": "replace", "hsmx_cluster_bulk": "replace"}
    assert summarise_changes(gateways.a.quarantine()) == [
        ("voucher", "insert", ("101",)),
        ("voucher", "update", ("1",)),
        ("voucher", "delete", ("3",)),
        ("voucher", "update", ("4",)),
        ("room", "update", ("1", "north")),
        ("room", "update", ("1", "south")),
        ("room", "update", ("2", "north")),
        ("guest", "insert", (G3,)),
        ("guest", "update", (G1,)),
        ("stay", "insert", ("3",)),
        ("setting", "update", ("ssid", "shared")),
        ("link", "update", ("sync",)),
        ("log", "insert", ("500",)),
    ]
    assert gateways.a.execute("SELECT * FROM hsmx_cluster.dirty_key") == []
    assert_in_sync(gateways)
    assert (local_rows(gateways.a), local_rows(gateways.b)) == before
    assert gateways.a.execute("SELECT local_note FROM guest WHERE name IN ('Ann', 'Bob') ORDER BY name") == [
        ("a Ann",),
        ("a Bob",),
    ]
    assert gateways.a.execute("SELECT own_ip::text, peer_ip::text FROM link") == [("10.0.0.7/32", "10.0.0.2/32")]
    # The replaced rows do not count as local writes.
    kept = quarantine_store.quarantine_writes(
        gateways.a.connection,
        quarantine_store.Source(gateways.a.id, fork.term),
        [
            quarantine_store.Slot(
                get_slot_name(SUBSCRIPTION, gateways.b.id), ("hsmx_cluster", "hsmx_cluster_rows"), fork.lsn
            )
        ],
    )
    assert kept == 0


@pytest.mark.parametrize(
    ("lost", "written"),
    [
        ("TRUNCATE log", "INSERT INTO log VALUES (600, 'b')"),
        ("INSERT INTO log VALUES (600, 'a')", "TRUNCATE log;\nINSERT INTO log VALUES (601, 'b')"),
        ("TRUNCATE voucher CASCADE", ""),
        ("INSERT INTO voucher VALUES (300, 'a')", "TRUNCATE stay"),
        ("INSERT INTO guest VALUES (gen_random_uuid(), 'a')", "TRUNCATE guest CASCADE"),
    ],
)
def test_rejoin_replaces_the_whole_table_if_either_gateway_truncated_it(
    gateways: TwoGateways, lost: str, written: str
) -> None:
    fork = diverge(gateways, lost, written)
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert gateways.a.quarantine()
    assert_in_sync(gateways)


CRASHES: list[tuple[object, str]] = [
    (rejoin_module._Rejoin, "_quarantine_own_writes"),
    (rejoin_module._Rejoin, "_subscribe"),
    (RowReplacement, "add_dirty_keys"),
    (RowReplacement, "fetch"),
    (RowReplacement, "store_base_rows"),
    (RowReplacement, "apply"),
    (StreamResync, "_replace"),
    (rejoin_module._Rejoin, "_resync_stream"),
    (rejoin_module._Rejoin, "_reset_own_slots"),
]


@pytest.mark.parametrize("place", range(len(CRASHES)), ids=[name for _, name in CRASHES])
def test_rejoin_gives_the_same_result_after_a_power_cut_at_any_step(
    gateways: TwoGateways,
    place: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    owner, name = CRASHES[place]
    fork = diverge(gateways, LOST, WRITTEN)
    original: Callable[..., Any] = getattr(owner, name)

    def then_crash(*arguments: Any) -> None:
        original(*arguments)
        gateways.a.server.kill()
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(owner, name, then_crash)
        with pytest.raises((KeyboardInterrupt, psycopg.Error, DatabaseFailure)):
            gateways.rejoin(gateways.a, gateways.b, fork)
    gateways.a.restart()
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert len(gateways.a.quarantine()) == 13
    assert_in_sync(gateways)
    assert gateways.a.execute("SELECT local_note FROM guest WHERE name = 'Ann'") == [("a Ann",)]


def power_fails(*_: object) -> None:
    raise DatabaseFailure("the power fails")


@pytest.mark.parametrize("place", ["_subscribe", "_resync_stream"])
def test_promotion_during_a_rejoin_forces_a_full_data_comparison_at_the_next_rejoin(
    gateways: TwoGateways, place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the gateway's unreplicated writes would stay in its tables, and never reach the peer."""
    fork = diverge(gateways, LOST, f"{WRITTEN};\nDELETE FROM voucher WHERE id = 9")
    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(rejoin_module._Rejoin, place, power_fails)
        gateways.rejoin(gateways.a, gateways.b, fork)
    fork = gateways.promote(gateways.a, gateways.b)
    rejoined = gateways.rejoin(gateways.b, gateways.a, fork)
    assert set(rejoined["ways"].values()) == {"compare"}
    assert "took over before its own resync" in rejoined["reasons"][0]
    assert {row.state for row in gateways.a.quarantine()} == {"reapplied"}, "they never went out of service"
    assert ("voucher", "delete", ("9",)) in summarise_changes(gateways.b.quarantine())
    assert not any(row.note == FOUND_BY_COMPARISON for row in gateways.b.quarantine())
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    assert gateways.rejoin(gateways.b, gateways.a, fork)["reasons"] == [], "once is enough"


def test_changes_that_were_replaced_before_a_promotion_stay_in_quarantine(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    fork = diverge(gateways, "INSERT INTO voucher VALUES (101, 'sold'); INSERT INTO log VALUES (500, 'sold')")
    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(synced_tables, "record_synced_tables", power_fails)  # between the two streams
        gateways.rejoin(gateways.a, gateways.b, fork)
    gateways.rejoin(gateways.b, gateways.a, gateways.promote(gateways.a, gateways.b))
    assert {row.table_name: row.state for row in gateways.a.quarantine()} == {"voucher": "kept", "log": "reapplied"}
    assert gateways.b.execute("SELECT id FROM log WHERE id = 500") == [(500,)]


def test_rejoin_copies_changed_rows_in_bulk_if_the_replication_backlog_is_large(gateways: TwoGateways) -> None:
    fork = diverge(
        gateways,
        written="INSERT INTO voucher SELECT n, 'n' || n FROM generate_series(1000, 3000) n;\n"
        "UPDATE voucher SET minutes = 3 WHERE id > 2000;\nDELETE FROM voucher WHERE id > 2900",
    )
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork, most_applied=100_000)
    assert rejoined["ways"]["hsmx_cluster"] == "replace"
    assert not rejoined["kept"]
    assert rejoined["replaced"] == 1901
    assert_in_sync(gateways)


def test_rejoin_inserts_new_rows_that_reuse_unique_values_freed_by_other_rows(gateways: TwoGateways) -> None:
    fork = diverge(
        gateways,
        written="UPDATE voucher SET code = 'free' || id WHERE id < 11;\n"
        "INSERT INTO voucher SELECT n + 1000, 'code' || n FROM generate_series(1, 10) n;\n"
        "INSERT INTO guest SELECT gen_random_uuid(), 'New ' || n FROM generate_series(1, 30) n;\n"
        "UPDATE guest SET name = 'Anna' WHERE name = 'Ann';\n"
        "INSERT INTO setting VALUES ('shared', 'language', 'en'), ('own', 'tone', 'loud')",
    )
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork, most_applied=-1)
    assert rejoined["replaced"] == 10 + 10 + 30 + 1 + 1
    assert_in_sync(gateways)
    assert gateways.a.execute("SELECT local_note, count(*) FROM guest GROUP BY 1 ORDER BY 2") == [
        ("a Ann", 1),
        ("a Bob", 1),
        ("none", 30 + 1),
    ]
    assert gateways.a.execute("SELECT name, value FROM setting WHERE scope = 'own'") == [("language", "de")]


def test_rejoin_handles_computed_unique_values_moving_between_rows(pair: Pair) -> None:
    gateways = TwoGateways(
        pair,
        "CREATE TABLE person (id int PRIMARY KEY, mail text, "
        "plain_mail text GENERATED ALWAYS AS (lower(mail)) STORED UNIQUE)",
        Scope((TableScope("public", "person", "shared"),)),
    )
    gateways.a.execute("INSERT INTO person VALUES (1, 'Ann'), (2, 'Bob'), (3, 'Cyn')")
    gateways.settle(gateways.a, gateways.b)
    fork = gateways.promote(gateways.b, gateways.a)
    gateways.a.execute("UPDATE person SET mail = 'lost' WHERE id = 3")
    gateways.b.execute(
        "UPDATE person SET mail = NULL WHERE id = 1; UPDATE person SET mail = 'Ann' WHERE id = 2;"
        "UPDATE person SET mail = 'Bob' WHERE id = 1"
    )
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert gateways.a.execute("SELECT * FROM person ORDER BY id") == [
        (1, "Bob", "bob"),
        (2, "Ann", "ann"),
        (3, "Cyn", "cyn"),
    ]
    gateways.close()


def test_rejoin_resumes_the_stream_despite_an_open_transaction_on_the_peer(gateways: TwoGateways) -> None:
    fork = diverge(gateways, written="INSERT INTO log SELECT n, 'x' FROM generate_series(1000, 9000) n")
    with gateways.b.server.connect() as other, other.transaction():
        other.execute("INSERT INTO voucher VALUES (900, 'open')")
        rejoined = gateways.rejoin(gateways.a, gateways.b, fork, most_applied=1000)
    assert rejoined["ways"]["hsmx_cluster"] == "resume"
    assert_in_sync(gateways)


def test_rejoin_reports_a_transaction_that_stays_open_too_long_on_the_peer(gateways: TwoGateways) -> None:
    fork = diverge(gateways, "INSERT INTO voucher VALUES (101, 'lost')")
    with gateways.b.server.connect() as other, other.transaction():
        other.execute("INSERT INTO voucher VALUES (900, 'open')")
        with pytest.raises(DatabaseFailure, match="open for too long"):
            gateways.rejoin(gateways.a, gateways.b, fork, timeout_s=0)
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert summarise_changes(gateways.a.quarantine()) == [("voucher", "insert", ("101",))]
    assert_in_sync(gateways)


def test_rejoin_compares_tables_and_quarantines_differences_if_the_local_slot_is_lost(gateways: TwoGateways) -> None:
    fork = diverge(gateways, LOST, WRITTEN)
    gateways.a.execute("SELECT pg_drop_replication_slot(%s)", get_slot_name(SUBSCRIPTION, gateways.b.id))
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert rejoined["ways"] == {"hsmx_cluster": "compare", "hsmx_cluster_bulk": "replace"}
    assert "lost" in rejoined["reasons"][0]
    quarantined = [row for row in gateways.a.quarantine() if row.note == FOUND_BY_COMPARISON]
    assert {
        ("voucher", "insert", ("101",)),
        ("voucher", "update", ("1",)),
        ("voucher", "insert", ("104",)),
        ("guest", "insert", (G3,)),
        ("link", "update", ("sync",)),
        ("setting", "update", ("ssid", "shared")),
    } <= set(summarise_changes(tuple(quarantined)))
    link = next(row for row in quarantined if row.table_name == "link")
    assert link.new_row == {"name": "sync", "own_ip": "10.0.0.9", "peer_ip": "10.0.0.2"}
    assert link.old_row is None, "the active gateway has changed it too, so applying it is a conflict"
    assert_in_sync(gateways)
    assert local_rows(gateways.a)[1] == [(1, "of a, new")]


def test_rejoin_compares_tables_and_quarantines_only_own_writes_if_the_peers_slot_is_lost(
    gateways: TwoGateways,
) -> None:
    fork = diverge(gateways, LOST, WRITTEN)
    gateways.b.execute("SELECT pg_drop_replication_slot(%s)", get_slot_name(SUBSCRIPTION, gateways.a.id))
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert rejoined["ways"]["hsmx_cluster"] == "compare"
    assert len(gateways.a.quarantine()) == 13
    assert not any(row.note == FOUND_BY_COMPARISON for row in gateways.a.quarantine())
    assert_in_sync(gateways)


@pytest.mark.parametrize("promoted", [False, True])
def test_lost_peer_slot_is_remembered_across_an_interrupted_comparison(
    gateways: TwoGateways, promoted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the gateway would resume from the recreated slot, and miss the earlier writes."""
    fork = diverge(gateways, LOST, WRITTEN)
    gateways.b.execute("SELECT pg_drop_replication_slot(%s)", get_slot_name(SUBSCRIPTION, gateways.a.id))
    with monkeypatch.context() as patch, pytest.raises(DatabaseFailure, match="the power fails"):
        patch.setattr(RowReplacement, "apply", power_fails)
        gateways.rejoin(gateways.a, gateways.b, fork)
    if promoted:
        rejoined = gateways.rejoin(gateways.b, gateways.a, gateways.promote(gateways.a, gateways.b))
        gateways.settle(gateways.a, gateways.b)
        assert gateways.verify(gateways.a, gateways.b).equal
        assert ("voucher", "insert", ("102",)) in summarise_changes(gateways.b.quarantine()), (
            "no slot tells of it any more"
        )
    else:
        rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
        assert_in_sync(gateways)
        assert len(gateways.a.quarantine()) == 13
        assert not any(row.note == FOUND_BY_COMPARISON for row in gateways.a.quarantine())
    assert rejoined["ways"]["hsmx_cluster"] == "compare"


def test_rejoin_compares_all_tables_if_a_gateway_was_restored_to_older_data(gateways: TwoGateways) -> None:
    gateways.a.execute("INSERT INTO hsmx_cluster.incarnation VALUES (%s, 1, gen_random_uuid())", gateways.a.id)
    gateways.settle(gateways.a, gateways.b)
    fork = diverge(gateways)
    # Simulate a reverted disk: an acknowledged row is missing, and the start position differs.
    gateways.a.execute("DELETE FROM voucher WHERE id = 7")
    gateways.a.execute("UPDATE hsmx_cluster.incarnation SET incarnation = gen_random_uuid()")
    gateways.a.execute("SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots")
    assert "start number 1" in detect_reverted_publisher(
        gateways.a.connection, gateways.a.id, fork.lsn, gateways.b.connection
    )
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork)
    assert set(rejoined["ways"].values()) == {"compare"}
    assert "went back in time" in rejoined["reasons"][0]
    assert_in_sync(gateways)
    assert fetch_first_value(gateways.a.connection, "SELECT count(*) FROM public.voucher WHERE id = 7") == 1
    assert detect_reverted_publisher(gateways.b.connection, gateways.b.id, "0/0", gateways.a.connection) == ""
    assert "ends at" in detect_reverted_publisher(
        gateways.b.connection, gateways.b.id, "FFFFFFFF/0", gateways.a.connection
    )


def test_a_rejoin_that_was_interrupted_between_two_streams_is_completed(gateways: TwoGateways) -> None:
    """The interruption leaves the first stream enabled and the second one disabled."""
    fork = diverge(gateways, written="INSERT INTO log VALUES (100, 'new')")
    gateways.rejoin(gateways.a, gateways.b, fork)
    replicator = Replicator()
    replicator.databases._setup = ReplicatorConfig(gateways.a.server.dsn, gateways.a.id, None, SCOPE)
    assert replicator.monitor.get_report()["follows"]
    gateways.a.execute("ALTER SUBSCRIPTION hsmx_cluster_bulk DISABLE")
    assert not replicator.monitor.get_report()["follows"]
    replicator.close()
    gateways.rejoin(gateways.a, gateways.b, fork)
    assert_in_sync(gateways)


def test_rejoin_compares_the_tables_of_a_newly_added_subscription(gateways: TwoGateways) -> None:
    """An upgrade has declared the first bulk table, so its stream or the peer's position in it is missing."""
    gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster_bulk DISABLE")
    gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster_bulk SET (slot_name = NONE)")
    gateways.b.execute("DROP SUBSCRIPTION hsmx_cluster_bulk")
    gateways.a.execute("INSERT INTO log VALUES (100, 'new'); INSERT INTO voucher VALUES (100, 'new')")
    fork = gateways.promote(gateways.a, gateways.b)
    gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster DISABLE")
    assert set(gateways.rejoin(gateways.b, gateways.a, fork)["ways"].values()) == {"compare"}
    gateways.settle(gateways.a, gateways.b)
    assert gateways.verify(gateways.a, gateways.b).equal
    assert gateways.b.quarantine() == ()


def test_either_gateway_can_rejoin_the_other_after_a_failover(gateways: TwoGateways) -> None:
    """Each gateway becomes active in turn, and is left with unreplicated writes."""
    new = gateways.b
    old = gateways.a
    for number in range(4):
        for name in ("hsmx_cluster", "hsmx_cluster_bulk"):
            new.execute(f"ALTER SUBSCRIPTION {name} DISABLE")
        old.execute("INSERT INTO voucher VALUES (%s, %s)", 1000 + number, f"lost {number}")
        fork = gateways.promote(new, old)
        new.execute("UPDATE voucher SET minutes = %s WHERE id = 1", number)
        old.restart()
        rejoined = gateways.rejoin(old, new, fork)
        assert rejoined["kept"] == 1
        gateways.settle(new, old)
        assert gateways.verify(new, old).equal
        new, old = old, new
    assert [row.key for row in gateways.a.quarantine()] == [{"id": "1000"}, {"id": "1002"}]
    assert [row.key for row in gateways.b.quarantine()] == [{"id": "1001"}, {"id": "1003"}]


def test_random_writes_on_both_gateways_converge(gateways: TwoGateways) -> None:
    """Quarantine holds exactly what the old gateway had and the new one lacked; all else is equal afterwards."""
    chance = random.Random(8)
    begun = time.monotonic()
    for _ in range(4):
        for name in ("hsmx_cluster", "hsmx_cluster_bulk"):
            gateways.b.execute(f"ALTER SUBSCRIPTION {name} DISABLE")
        expected = sum(random_write(gateways.a, chance) for _ in range(120))
        fork = gateways.promote(gateways.b, gateways.a)
        for _ in range(120):
            random_write(gateways.b, chance)
        untouched = local_rows(gateways.a), local_rows(gateways.b)
        notes = dict(gateways.a.execute("SELECT id, local_note FROM guest"))
        gateways.a.restart()
        before = fetch_first_value(gateways.a.connection, "SELECT count(*) FROM hsmx_cluster.quarantine")
        rejoined = gateways.rejoin(gateways.a, gateways.b, fork, most_applied=chance.choice((0, 1 << 30)))
        after = fetch_first_value(gateways.a.connection, "SELECT count(*) FROM hsmx_cluster.quarantine")
        assert rejoined["kept"] == after - before == expected
        for _ in range(20):
            random_write(gateways.b, chance)
        gateways.settle(gateways.b, gateways.a)
        result = gateways.verify(gateways.b, gateways.a)
        assert result.equal, result
        assert (local_rows(gateways.a), local_rows(gateways.b)) == untouched
        kept = dict(gateways.a.execute("SELECT id, local_note FROM guest"))
        assert all(kept[guest] in (note, "none") for guest, note in notes.items() if guest in kept)
        # Now the reverse: a takes over in a planned handover, and b follows it.
        for name in ("hsmx_cluster", "hsmx_cluster_bulk"):
            gateways.a.execute(f"ALTER SUBSCRIPTION {name} DISABLE")
        fork = gateways.promote(gateways.a, gateways.b)
        assert gateways.rejoin(gateways.b, gateways.a, fork)["kept"] == 0
        gateways.settle(gateways.a, gateways.b)
        if time.monotonic() - begun > 40:
            break


def random_write(gateway: Gateway, chance: random.Random) -> int:
    """Run one random transaction, and return how many shared rows it changed."""
    number = chance.randint(1, 60)
    other = chance.randint(1, 60)
    guest = str(uuid.UUID(int=number))
    statements = chance.sample(
        [
            f"INSERT INTO voucher VALUES ({number}, 'c{other}', {other}, true, repeat('q', 4000))",
            f"UPDATE voucher SET minutes = {other}, used = NOT used WHERE id = {number}",
            f"UPDATE voucher SET code = 'c{other}' WHERE id = {number}",
            f"UPDATE voucher SET id = {other} WHERE id = {number}",
            f"DELETE FROM voucher WHERE id BETWEEN {number} AND {number + 2}",
            f"INSERT INTO guest (id, name, local_note) VALUES ('{guest}', 'n{other}', '{gateway.name}')",
            f"UPDATE guest SET name = 'n{other}' WHERE id = '{guest}'",
            f"DELETE FROM guest WHERE id = '{guest}'",
            f"INSERT INTO room VALUES ('east', {number}, '{guest}')",
            f"UPDATE room SET number = {other} WHERE number = {number}",
            f"UPDATE room SET guest = '{guest}' WHERE number = {other}",
            f"INSERT INTO stay (guest, voucher, nights) VALUES (NULL, {number}, '[1,{number + 1}]')",
            f"DELETE FROM stay WHERE voucher = {number}",
            f"INSERT INTO setting VALUES ('shared', 's{number}', '{other}')",
            f"UPDATE setting SET value = '{other}' WHERE scope = 'shared' AND name < 's{number}'",
            f"DELETE FROM setting WHERE scope = 'shared' AND name = 's{number}'",
            f"INSERT INTO link VALUES ('l{number}', '10.1.0.{number}', '10.2.0.{other}')",
            f"UPDATE link SET peer_ip = '10.3.0.{other}' WHERE name <> 'l{number}'",
            f"INSERT INTO log VALUES ({number + 100}, 'r'), ({other + 200}, 's')",
            f"DELETE FROM log WHERE id > {number + 100}",
        ],
        chance.randint(1, 3),
    )
    try:
        with gateway.connection.transaction():
            gateway.connection.execute("SET LOCAL search_path = public")
            return sum(max(gateway.connection.execute(statement.encode()).rowcount, 0) for statement in statements)
    except psycopg.IntegrityError:
        return 0


def test_rejoin_stops_a_restarted_apply_worker_before_it_replaces_rows(gateways: TwoGateways) -> None:
    """A restarted passive gateway has a running apply worker, which holds the replication origin."""
    fork = diverge(gateways)
    gateways.rejoin(gateways.a, gateways.b, fork)
    gateways.settle(gateways.b, gateways.a)
    gateways.b.execute("INSERT INTO voucher SELECT n, 'n' || n FROM generate_series(1000, 3000) n")
    rejoined = gateways.rejoin(gateways.a, gateways.b, fork, most_applied=-1)
    assert set(rejoined["ways"].values()) == {"replace"}
    assert not rejoined["kept"]
    assert_in_sync(gateways)
