"""A quarantined transaction is applied whole or not at all, and each of its effects happens once."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from flask_hsmx_cluster.errors import DataConflict, RequestRefused
from flask_hsmx_cluster.quarantine import bulk, source, worker_api
from flask_hsmx_cluster.replication.failover import commit_mode
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import schema
from flask_hsmx_cluster.replication.storage.quarantine_filter import RETENTION_DAYS
from flask_hsmx_cluster.replication.streams import slots

from ..support.waiting import within
from .conftest import OWNER, Pair
from .hosted import HostSchemaPair
from .quarantines import Quarantine

TABLES = """
CREATE TABLE room (id int PRIMARY KEY, cents int NOT NULL DEFAULT 0, version int NOT NULL DEFAULT 0, photo text);
ALTER TABLE room ALTER photo SET STORAGE EXTERNAL;
CREATE TABLE voucher (code text PRIMARY KEY, room int REFERENCES room ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE charge (room int, cents int);
CREATE TABLE journal (line text);
CREATE TABLE cache (room int REFERENCES room ON DELETE CASCADE);
CREATE TABLE booking (code text PRIMARY KEY, guest text NOT NULL);
CREATE TABLE guest (name text PRIMARY KEY, booking text NOT NULL REFERENCES booking);
ALTER TABLE booking ADD FOREIGN KEY (guest) REFERENCES guest;
CREATE TABLE seat (id int PRIMARY KEY DEFERRABLE, name text UNIQUE DEFERRABLE);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN INSERT INTO charge VALUES (NEW.room, 950); RETURN NULL; END $$;
CREATE TRIGGER book AFTER INSERT ON voucher FOR EACH ROW EXECUTE FUNCTION book();
CREATE FUNCTION count_up() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN NEW.version := OLD.version + 1; RETURN NEW; END $$;
CREATE TRIGGER count_up BEFORE UPDATE ON room FOR EACH ROW EXECUTE FUNCTION count_up();
CREATE FUNCTION at_most_two() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT count(*) FROM voucher WHERE room = NEW.room) > 2 THEN
        RAISE 'too many, says %', current_user USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER at_most_two AFTER INSERT ON voucher INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION at_most_two();
CREATE FUNCTION note() RETURNS int BEGIN ATOMIC INSERT INTO journal VALUES ('booked') RETURNING 1; END;
CREATE FUNCTION wrapped() RETURNS int STABLE RETURN note();
CREATE FUNCTION noting() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM wrapped(); RETURN NULL; END $$;
CREATE TRIGGER noting AFTER INSERT ON booking FOR EACH ROW EXECUTE FUNCTION noting();
CREATE RULE noted AS ON DELETE TO charge DO ALSO INSERT INTO journal VALUES ('refund');
"""
ROWS = """
INSERT INTO room (id, photo) SELECT n, repeat('p', 5000) FROM generate_series(1, 9) n;
INSERT INTO seat VALUES (1, 'Ann'), (2, 'Bob'), (3, 'Cy'), (4, 'Di');
INSERT INTO voucher VALUES ('old', 9)"""
SHARED = ("room", "voucher", "charge", "booking", "guest", "seat")
SCOPE = Scope((*(TableScope("public", name, "shared") for name in SHARED), TableScope("public", "journal", "bulk")))
TOP_UP = "UPDATE room SET cents = cents + 10 WHERE id = 1"
CATALOG = "SELECT t::text FROM pg_trigger t UNION ALL SELECT concat(oid, ev_enabled) FROM pg_rewrite ORDER BY 1"

Split = Callable[..., tuple[HostSchemaPair, Quarantine]]


def contents(two: HostSchemaPair, name: str) -> dict[str, list[tuple[str]]]:
    gateway = getattr(two, name)
    return {table: gateway.execute(f"SELECT t::text FROM {table} t ORDER BY 1") for table in (*SHARED, "journal")}


@pytest.fixture
def split(pair: Pair) -> Iterator[Split]:
    """Return a function that commits transactions on both gateways, and then rejoins ``a`` to ``b``."""
    with ExitStack() as stack:
        two = stack.enter_context(closing(HostSchemaPair(pair, TABLES, SCOPE)))
        two.app(two.a, ROWS)
        two.settle(two.a, two.b)

        def run(lost: list[str], written: list[str], before_resync: Callable[[HostSchemaPair], object] = id) -> object:
            fork = two.promote(two.b, two.a)
            for gateway, transactions in ((two.a, lost), (two.b, written)):
                for transaction in transactions:
                    two.app(gateway, transaction)
            before_resync(two)
            two.rejoin(two.a, two.b, fork)
            return two, Quarantine(two)

        yield run


def expect_conflict(quarantine: Quarantine, row_id: int, **consent: object) -> DataConflict:
    with pytest.raises(DataConflict) as caught:
        quarantine.apply(row_id, **consent)
    return caught.value


@pytest.mark.parametrize("chunk_rows", [1000, pytest.param(1, marks=pytest.mark.thorough)])
def test_reapply_restores_rows_despite_triggers_rules_cascades_cycles_and_swaps(
    split: Split, chunk_rows: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "CHUNK_ROWS", chunk_rows)
    lost = [
        "INSERT INTO voucher VALUES ('A', 2)",
        *["INSERT INTO charge VALUES (3, 100)"] * 3,
        "UPDATE charge SET cents = 5 WHERE room = 3; UPDATE charge SET cents = 6 WHERE room = 3",
        "DELETE FROM charge WHERE room = 9",
        "UPDATE journal SET line = 'read'; UPDATE room SET id = 20 WHERE id = 2",
        "UPDATE room SET cents = 1 WHERE id = 20",
        "UPDATE room SET photo = 'it''s \\ \"new\" $$ %s é' WHERE id = 20",
        "DELETE FROM room WHERE id = 9",
        "WITH made AS (INSERT INTO booking VALUES ('B', 'Ann')) INSERT INTO guest VALUES ('Ann', 'B')",
        "UPDATE seat SET id = 3 - id WHERE id < 3",
        "UPDATE seat SET name = CASE id WHEN 3 THEN 'Di' ELSE 'Cy' END WHERE id > 2",
    ]
    wanted = {}
    two, quarantine = split(lost, ["INSERT INTO cache VALUES (9)"], lambda two: wanted.update(contents(two, "a")))
    catalog = two.b.execute(CATALOG)
    state = quarantine.do("reapply")
    assert (state["error"], state["reasons"], state["done"]) == ("", [], state["total"])
    assert contents(two, "b") == wanted
    assert two.b.execute("TABLE cache") == []
    assert two.b.execute(CATALOG) == catalog
    assert two.b.execute("SELECT name FROM hsmx_cluster.sequence_position WHERE name ~ '^reapplied'") == []
    two.settle(two.b, two.a)
    assert contents(two, "a") == wanted


def test_quarantined_change_that_cannot_be_verified_conflicts_and_modifies_no_row(split: Split) -> None:
    lost = [
        f"INSERT INTO charge VALUES (1, 10); {TOP_UP}",
        TOP_UP,
        "INSERT INTO room (id) VALUES (10)",
        "DELETE FROM room WHERE id = 2",
        "INSERT INTO voucher VALUES ('A', 3)",
        "DELETE FROM room WHERE id = 4; INSERT INTO charge VALUES (4, -10)",
        "INSERT INTO journal VALUES ('sold'); INSERT INTO voucher VALUES ('B', 5)",
    ]
    written = [
        TOP_UP,
        "INSERT INTO room (id) VALUES (10)",
        "INSERT INTO voucher VALUES ('X', 2), ('Y', 3), ('Z', 3)",
        "DELETE FROM room WHERE id IN (4, 5)",
    ]
    two, quarantine = split(lost, written)
    before = contents(two, "b")
    state = quarantine.do("reapply")
    rows = {reason["kind"]: reason["rows"] for reason in state["reasons"]}
    assert rows == {"changed": 4, "order": 1, "exists": 1, "reference": 4, "trigger": 2}
    assert (state["done"], contents(two, "b")) == (0, before)

    sale = next(row.id for row in two.a.quarantine() if row.key == {"code": "A"})
    rejected = expect_conflict(quarantine, sale, overwrite=True)
    assert rejected.message.endswith(f"too many, says {OWNER}")
    quarantine.apply(sale, overwrite=True, seen=rejected.seen)
    assert two.b.execute("SELECT count(*) FROM charge WHERE room = 3") == [(3,)]


@pytest.mark.thorough
def test_reapplying_a_transaction_shows_each_conflicting_row_before_overwriting_it(split: Split) -> None:
    two, quarantine = split(["UPDATE room SET cents = 7 WHERE id < 3"], ["UPDATE room SET cents = id WHERE id < 3"])
    first = expect_conflict(quarantine, 1)
    second = expect_conflict(quarantine, 1, overwrite=True, seen=first.seen)
    assert [error.present["cents"] for error in (first, second)] == ["1", "2"]
    two.app(two.b, TOP_UP)
    first = expect_conflict(quarantine, 1, overwrite=True, seen=second.seen)
    assert first.present["cents"] == "11"
    second = expect_conflict(quarantine, 1, overwrite=True, seen=first.seen)
    assert two.b.execute("SELECT cents FROM room WHERE id < 3 ORDER BY id") == [(11,), (2,)]
    quarantine.apply(1, overwrite=True, seen=second.seen)
    assert two.b.execute("SELECT cents FROM room WHERE id < 3") == [(7,), (7,)]


def test_reapply_can_be_retried_without_conflict_after_a_lost_reply_or_an_expired_lease(split: Split) -> None:
    two, quarantine = split(["INSERT INTO charge VALUES (1, 1), (1, 1)", "INSERT INTO charge VALUES (2, 2)"], [])
    first, second, third = (row.id for row in two.a.quarantine())
    for row_id in (first, first, second):
        assert quarantine.reapply_changes([row_id], wait_s=None) == {"made": [row_id], "unfit": []}
        quarantine.end_reapply()
    assert two.b.execute("SELECT count(*) FROM charge WHERE room = 1") == [(2,)]
    assert quarantine.send(worker_api.WorkerListUnrecordedAppliedChanges(there=True)) == {"ids": [first, second]}
    two.b.execute("SELECT setval('hsmx_cluster.lease_until_cs', 1)")
    with pytest.raises(DatabaseFailure, match="not the active one"):
        quarantine.reapply_changes([third], wait_s=None)
    assert two.b.execute("SELECT count(*) FROM charge WHERE room = 2") == [(0,)]
    two.a.execute("INSERT INTO hsmx_cluster.dirty_key SELECT batch, '', '' FROM hsmx_cluster.quarantine")
    with pytest.raises(RequestRefused, match="has not finished"):
        quarantine.reapply_changes([third], wait_s=None)


def test_a_change_counts_as_applied_only_when_both_gateways_have_it(split: Split) -> None:
    two, quarantine = split([TOP_UP], [])
    commit_mode.set_standby_name(two.b.connection, "absent")
    try:
        assert within(30, lambda: two.b.execute("SHOW synchronous_standby_names") == [("absent",)])
        two.b.execute("CHECKPOINT")  # the checkpointer applies the standby name
        assert quarantine.reapply_unmarked(1, wait_s=0) == {"made": False}
        waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name ~ 'agent'"
        assert within(30, lambda: two.b.execute(waiting))
    finally:
        commit_mode.set_standby_name(two.b.connection, "")
    assert quarantine.reapply_unmarked(1) == {"made": True}


def test_deleting_earlier_changes_of_a_row_does_not_affect_reapplying_later_ones(
    split: Split, monkeypatch: pytest.MonkeyPatch
) -> None:
    moved = ["UPDATE room SET id = 20 WHERE id = 2", "UPDATE room SET cents = 5 WHERE id = 20"]
    photos = [f"UPDATE room SET {change} WHERE id = 3" for change in ("cents = 1", "cents = 2", "photo = 'new'")]
    two, quarantine = split([*[TOP_UP] * 4, *moved, *photos], [])
    assert quarantine.do("reapply", ids=[1, 2, 5, 7, 8])["done"] == 5
    quarantine.do("discard", ids=[3])
    quarantine.do("delete", ids=[3, 5, 7, 8])
    two.app(two.b, "UPDATE room SET photo = 'other' WHERE id = 3")
    assert expect_conflict(quarantine, 4).base["cents"] == "30"  # else the discarded top-up would count after all
    assert expect_conflict(quarantine, 9).kind == "changed"
    quarantine.apply(6)

    monkeypatch.setattr(bulk, "MARK_BATCH_ROWS", 1)
    assert quarantine.do("delete", row=1)["done"] == 2


@pytest.mark.thorough
@pytest.mark.parametrize(("without_slots", "applied"), [("a", 1), ("b", 0), ("ab", 0)])
def test_reapply_conflicts_if_both_gateways_raised_a_balance_and_the_slot_was_lost(
    split: Split, without_slots: str, applied: int
) -> None:
    def lose_slots(two: HostSchemaPair) -> None:
        for name in without_slots:
            slots.drop_all_slots(getattr(two, name).connection)

    two, quarantine = split([TOP_UP, "UPDATE room SET cents = 5 WHERE id = 2"], [TOP_UP, TOP_UP], lose_slots)
    state = quarantine.do("reapply")
    assert (state["done"], state["unfit"]) == (applied, 2 - applied)
    assert two.b.execute("SELECT cents FROM room WHERE id = 1") == [(20,)]


@pytest.mark.thorough
def test_rows_with_cyclic_foreign_keys_quarantined_by_a_comparison_can_be_reapplied(split: Split) -> None:
    cycle = "WITH made AS (INSERT INTO booking VALUES ('B', 'Ann')) INSERT INTO guest VALUES ('Ann', 'B')"
    two, quarantine = split([cycle], [], lambda two: slots.drop_all_slots(two.a.connection))
    assert quarantine.do("reapply")["done"] == 3  # including the row in the journal table
    assert two.b.execute("TABLE guest") == [("Ann", "B")]


def test_quarantined_changes_can_be_grouped_discarded_and_deleted_and_they_expire(split: Split) -> None:
    two, quarantine = split([*[TOP_UP] * 5, "INSERT INTO voucher VALUES ('A', 2)", "UPDATE seat SET id = id + 9"], [])
    page = quarantine.list_changes(grouped=True, limit=4)
    entries = [(row["table_name"], row["row_changes"], row["transaction_changes"]) for row in page["rows"]]
    assert entries == [("room", 5, 1), ("voucher", 1, 2), ("charge", 1, 2), ("seat", 1, 4)]
    assert len(quarantine.list_changes(grouped=True, after=page["after"])["rows"]) == 3
    counter, voucher, _charge, seat = (row["id"] for row in page["rows"])
    assert quarantine.list_changes(transaction=voucher)["total"] == 2
    listed = quarantine.list_changes(table="voucher")
    assert (listed["total"], listed["affected"]) == (1, 2)

    assert quarantine.do("discard", table="voucher")["done"] == 2
    assert quarantine.do("reapply", row=counter)["done"] == 5
    with pytest.raises(RequestRefused, match="no such change"):
        quarantine.do("delete", ids=[seat])
    assert quarantine.do("delete", state="discarded")["done"] == 2
    assert quarantine.states() == {"kept": 4, "reapplied": 5}

    # Simulate old rows left by version 0.2.0.
    two.a.execute("UPDATE hsmx_cluster.quarantine SET kept_at = '2001-01-01'")
    two.a.execute("ALTER TABLE hsmx_cluster.quarantine DROP decided_at; DROP INDEX hsmx_cluster.quarantine_transaction")
    schema.install(two.a.connection, two.a.id, two.b.id)
    for days, deleted in ((0, 0), (RETENTION_DAYS - 1, 0), (2, 5)):
        two.a.execute("UPDATE hsmx_cluster.quarantine SET decided_at = decided_at - %s * interval '1 day'", days)
        assert quarantine.own.expire_changes() == {"deleted": deleted, "more": False}
    assert quarantine.states() == {"kept": 4}

    two.a.execute("ALTER TABLE hsmx_cluster.quarantine DROP decided_at; DROP INDEX hsmx_cluster.quarantine_transaction")
    assert quarantine.reapply_unmarked(seat) == {"made": True}
    assert two.b.execute("SELECT min(id) FROM seat") == [(10,)]
