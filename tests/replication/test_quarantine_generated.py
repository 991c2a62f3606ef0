"""Generated transactions, written during a split and applied again, against one database that ran them in order."""

import os
from contextlib import closing
from random import Random
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import OWNER, Pair
from .hosted import HostSchemaPair
from .quarantines import Quarantine

SEEDS = int(os.environ.get("HSMX_QUARANTINE_SEEDS", "10"))
#: Number of transactions that each gateway attempts.
LOST = 300
WRITTEN = 40
ROOMS = 60

TABLES = """
CREATE TABLE room (id int PRIMARY KEY, cents int NOT NULL DEFAULT 0 CHECK (cents < 5000), version int DEFAULT 0);
CREATE TABLE voucher (code int PRIMARY KEY, room int REFERENCES room ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE charge (room int, cents int);
CREATE TABLE purchase (room int, item text);
CREATE TABLE booking (code int PRIMARY KEY, guest int NOT NULL);
CREATE TABLE guest (id int PRIMARY KEY, booking int NOT NULL REFERENCES booking INITIALLY DEFERRED);
ALTER TABLE booking ADD FOREIGN KEY (guest) REFERENCES guest INITIALLY DEFERRED;
CREATE TABLE seat (id int PRIMARY KEY, number int UNIQUE INITIALLY DEFERRED);
CREATE TABLE locker (id int PRIMARY KEY DEFERRABLE, owner int);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO charge VALUES (NEW.room, 950);
    UPDATE room SET cents = cents + 950 WHERE id = NEW.room;
    RETURN NULL;
END $$;
CREATE TRIGGER book AFTER INSERT ON voucher FOR EACH ROW EXECUTE FUNCTION book();
CREATE FUNCTION refund() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN INSERT INTO charge VALUES (OLD.room, -950); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER refund AFTER DELETE ON voucher INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refund();
CREATE FUNCTION count_up() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN NEW.version := OLD.version + 1; RETURN NEW; END $$;
CREATE TRIGGER count_up BEFORE UPDATE ON room FOR EACH ROW EXECUTE FUNCTION count_up();
CREATE FUNCTION at_most_three() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF (SELECT count(*) FROM purchase WHERE room = NEW.room) >= 3 THEN RAISE 'too many'; END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER at_most_three BEFORE INSERT ON purchase FOR EACH ROW EXECUTE FUNCTION at_most_three();
"""
ROWS = f"""
INSERT INTO room SELECT generate_series(1, {ROOMS});
INSERT INTO voucher SELECT n, n FROM generate_series(1, {ROOMS}, 3) n;
INSERT INTO purchase SELECT n, 'tea' FROM generate_series(1, {ROOMS}) n;
INSERT INTO seat SELECT n, n FROM generate_series(1, {ROOMS}) n;
INSERT INTO locker SELECT n, n FROM generate_series(1, {ROOMS}) n"""
NAMES = ("room", "voucher", "charge", "purchase", "booking", "guest", "seat", "locker")
SCOPE = Scope(tuple(TableScope("public", name, "bulk" if name == "charge" else "shared") for name in NAMES))
_ONE_TEA = "ctid = (SELECT ctid FROM purchase WHERE room = {x} AND item = 'tea' LIMIT 1)"
#: Each statement writes the rows that it reads. The WAL cannot show what it would have done to other rows.
STEPS = (
    ["UPDATE room SET cents = cents + 10 WHERE id = {x}"],
    ["INSERT INTO room VALUES ({x}, 10) ON CONFLICT (id) DO UPDATE SET cents = room.cents + 10"],
    ["DELETE FROM room WHERE id = {x}"],
    ["UPDATE room SET id = {y} WHERE id = {x}"],
    ["INSERT INTO voucher VALUES ({x}, {y})"],
    ["DELETE FROM voucher WHERE code = {x}"],
    ["INSERT INTO purchase VALUES ({x}, 'tea')"],
    ["INSERT INTO purchase VALUES ({x}, 'tea'), ({x}, 'tea')"],
    [f"UPDATE purchase SET item = 'cake' WHERE {_ONE_TEA}"],
    [f"DELETE FROM purchase WHERE {_ONE_TEA}"],
    ["INSERT INTO booking VALUES ({x}, {y})", "INSERT INTO guest VALUES ({y}, {x})"],
    ["DELETE FROM guest WHERE booking = {x}", "DELETE FROM booking WHERE code = {x}"],
    ["UPDATE seat SET number = (SELECT sum(number) FROM seat WHERE id IN ({x}, {y})) - number WHERE id IN ({x}, {y})"],
    ["UPDATE locker SET id = {x} + {y} - id WHERE id IN ({x}, {y})"],
)
Connection = psycopg.Connection[Any]


def write(connection: Connection, random: Random, count: int) -> dict[int, list[str]]:
    """Run random transactions. Return by xid those that committed, and in which each statement wrote a row."""
    committed = {}
    for _ in range(count):
        statements = []
        for step in random.choices(STEPS, k=random.choice((1, 1, 2, 3))):
            x, y = random.sample(range(1, ROOMS + 1), 2)
            statements += [statement.format(x=x, y=y) for statement in step]
        try:
            with connection.transaction():
                if not all(connection.execute(statement).rowcount for statement in statements):
                    raise LookupError
                xid = connection.execute("SELECT pg_current_xact_id()::text::bigint").fetchone()[0]
        except LookupError, psycopg.IntegrityError, psycopg.errors.RaiseException:
            continue
        committed[xid] = statements
    return committed


def contents(connection: Connection) -> dict[str, list[Any]]:
    return {name: connection.execute(f"SELECT t::text FROM {name} t ORDER BY 1").fetchall() for name in NAMES}


@pytest.mark.usefixtures("no_catalog_writes")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, SEEDS))])
def test_reapplied_transactions_match_a_reference_database(pair: Pair, seed: int) -> None:
    random = Random(seed)
    with pair.b.connect() as admin:
        admin.execute("CREATE DATABASE reference")
    with (
        closing(HostSchemaPair(pair, TABLES, SCOPE)) as two,
        pair.a.connect(user=OWNER) as a,
        pair.b.connect(user=OWNER) as b,
        pair.b.connect(dbname="reference") as reference,
    ):
        a.execute(ROWS)
        two.settle(two.a, two.b)
        fork = two.promote(two.b, two.a)
        lost = write(a, random, LOST)
        written = write(b, random, WRITTEN * (seed % 5 != 4))
        two.rejoin(two.a, two.b, fork)
        quarantine = Quarantine(two)
        state = quarantine.do("reapply")
        xids = dict(two.a.execute("SELECT id, xid FROM hsmx_cluster.quarantine"))
        applied = [xids[row_id] for row_id in quarantine.applied]

        reference.execute(TABLES + ROWS)
        for statements in (*written.values(), *(lost[xid] for xid in applied)):
            reference.execute(";".join(statements))
        assert state["error"] == ""
        assert contents(b) == contents(reference)
        states = two.a.execute("SELECT DISTINCT xid, state FROM hsmx_cluster.quarantine WHERE schema_name = 'public'")
        assert sorted(states) == [(xid, "reapplied" if xid in applied else "kept") for xid in lost]
        assert applied if written else applied == list(lost)
        print(f"seed {seed}: {len(lost)} transactions, {len(applied)} applied, {len(lost) - len(applied)} conflicts")
