"""What checks a guest's write also checks a write that is applied again, and guests keep writing meanwhile."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import psycopg
import pytest

from flask_hsmx_cluster.quarantine.receipts import AppliedChangeReceipts
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import OWNER, Pair
from .hosted import HostSchemaPair
from .quarantines import Quarantine

SALES = """
CREATE TABLE room (id int PRIMARY KEY);
CREATE TABLE sale (id int PRIMARY KEY, room int REFERENCES room ON DELETE CASCADE, seat int UNIQUE DEFERRABLE);
CREATE FUNCTION positive() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ASSERT NEW.id > 0; RETURN NEW; END $$;
CREATE TRIGGER positive BEFORE INSERT ON sale FOR EACH ROW EXECUTE FUNCTION positive();
INSERT INTO room VALUES (1), (2)"""

Split = Callable[..., tuple[HostSchemaPair, Quarantine]]


@pytest.fixture
def split(pair: Pair) -> Iterator[Split]:
    """Return a function that commits ``lost`` on gateway ``a`` and ``written`` on ``b``, and then rejoins ``a``."""
    with ExitStack() as stack:

        def run(tables: str, shared: list[str], lost: list[str], written: str = "", before: str = "") -> object:
            scope = Scope(tuple(TableScope("public", name, "shared") for name in shared))
            two = stack.enter_context(closing(HostSchemaPair(pair, tables, scope, before)))
            two.settle(two.a, two.b)
            fork = two.promote(two.b, two.a)
            for transaction in lost:
                two.app(two.a, transaction)
            two.app(two.b, written)
            two.rejoin(two.a, two.b, fork)
            return two, Quarantine(two)

        yield run


def list_outcomes(quarantine: Quarantine) -> list[str]:
    """Apply each transaction, and return the kinds of the conflicts, with "" for success."""
    ids = [row["id"] for row in quarantine.list_changes()["rows"]]
    reply = quarantine.reapply_changes(ids, wait_s=None)
    kinds = {rejection["id"]: rejection["kind"] for rejection in reply["unfit"]}
    return [kinds.get(row_id, "") for row_id in ids]


def test_checking_triggers_see_what_postgresql_shows_them(split: Split) -> None:
    tables = r"""
        CREATE TABLE "a {b}" (id int PRIMARY KEY, t text, "new" int DEFAULT 7) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF "a {b}" FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF "a {b}" DEFAULT;
        CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET work_mem = 77 AS $$ BEGIN
            RAISE LOG 'told: %', ROW(TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_SCHEMA, TG_TABLE_NAME,
                TG_RELID::regclass, TG_NARGS, TG_ARGV[0], TG_ARGV[1], CASE TG_LEVEL WHEN 'ROW' THEN ROW(OLD, NEW) END,
                current_user, current_setting('work_mem'), (SELECT count(*) FROM "a {b}"));
            RETURN coalesce(NEW, OLD);
        END $$;
        CREATE TRIGGER a BEFORE INSERT OR UPDATE OR DELETE ON "a {b}" FOR EACH ROW EXECUTE FUNCTION tell('é''\', 2);
        CREATE TRIGGER b AFTER INSERT ON high FOR EACH ROW EXECUTE FUNCTION tell();
        CREATE TRIGGER c AFTER UPDATE OF t ON "a {b}" FOR EACH ROW WHEN (OLD.* <> NEW.* AND NEW.t <> 'quiet')
            EXECUTE FUNCTION tell();
        CREATE TRIGGER d AFTER DELETE ON "a {b}" EXECUTE FUNCTION tell();
        CREATE TRIGGER e AFTER INSERT ON "a {b}" REFERENCING NEW TABLE AS added EXECUTE FUNCTION tell();
        CREATE CONSTRAINT TRIGGER f AFTER INSERT ON low INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tell()"""
    lost = [
        'INSERT INTO "a {b}" VALUES (1); INSERT INTO "a {b}" VALUES (11)',
        *(f'UPDATE "a {{b}}" SET {change} WHERE id = 1' for change in ("t = 'loud'", "t = 'quiet'", '"new" = 8')),
        'DELETE FROM "a {b}" WHERE id = 11',
    ]
    two, quarantine = split(tables, ["a {b}"], lost)
    assert set(list_outcomes(quarantine)) == {""}
    first, again = (
        [line.partition("LOG:  told: ")[2] for line in gateway.server.log().splitlines() if "LOG:  told: " in line]
        for gateway in (two.a, two.b)
    )
    assert len(first) == 12
    assert set(again) == set(first)


def test_constraints_reject_exactly_what_they_would_reject_from_a_guest(split: Split) -> None:
    tables = """
        CREATE TYPE wing AS ENUM ('east', 'west');
        CREATE TABLE room (wing wing, name citext, PRIMARY KEY (wing, name)) PARTITION BY LIST (wing);
        CREATE TABLE rooms PARTITION OF room DEFAULT;
        CREATE TABLE stay (id int PRIMARY KEY, wing wing, room citext, nights int4range, code varchar(9),
            FOREIGN KEY (wing, room) REFERENCES room, UNIQUE NULLS NOT DISTINCT (code) DEFERRABLE,
            EXCLUDE USING gist (lower(room::text) WITH =, nights WITH &&) WHERE (id < 100) DEFERRABLE);
        CREATE TABLE key (wing wing, room citext, FOREIGN KEY (wing, room) REFERENCES room);
        INSERT INTO room SELECT 'east', unnest('{a,b,c,d}'::text[])"""
    stays = {
        "1, 'east', 'A', '[1,3)', 'fits'": "",
        "2, 'east', 'b', '[1,3)', 'no room'": "reference",
        "3, NULL, 'nowhere', '[1,3)', 'no wing'": "",
        "4, 'east', 'A', '[5,7)', 'overlaps'": "rule",
        "104, 'east', 'a', '[5,7)', 'exempt'": "",
        "5, NULL, NULL, NULL, 'taken'": "unique",
        "6, NULL, NULL, NULL, NULL": "unique",
    }
    lost = [f"INSERT INTO stay VALUES ({stay})" for stay in stays]
    lost += [f"DELETE FROM room WHERE name = '{name}'" for name in "cd"]
    written = """DELETE FROM room WHERE name = 'b'; INSERT INTO key VALUES ('east', 'D');
        INSERT INTO stay VALUES (20, 'east', 'a', '[6,9)', 'taken'), (21, 'east', 'C', NULL, NULL)"""
    _, quarantine = split(
        tables, ["room", "stay"], lost, written, "CREATE EXTENSION citext; CREATE EXTENSION btree_gist"
    )
    assert list_outcomes(quarantine) == [*stays.values(), "reference", "reference"]


def test_actions_of_foreign_keys_reach_local_tables_and_their_triggers(split: Split) -> None:
    tables = """
        CREATE TABLE room (id int PRIMARY KEY, name text);
        CREATE TABLE cache (id int PRIMARY KEY, room int REFERENCES room ON DELETE CASCADE ON UPDATE CASCADE);
        CREATE TABLE page (cache int REFERENCES cache ON DELETE CASCADE);
        CREATE TABLE seen (room int DEFAULT 9 REFERENCES room ON DELETE SET NULL ON UPDATE SET DEFAULT);
        CREATE TABLE counted (room int);
        CREATE RULE counting AS ON DELETE TO room DO ALSO INSERT INTO counted VALUES (OLD.id);
        INSERT INTO room VALUES (1), (2), (3), (9);
        INSERT INTO cache VALUES (1, 1), (2, 2), (3, 3); INSERT INTO page VALUES (1), (2);
        INSERT INTO seen VALUES (1), (2), (3)"""
    lost = ["DELETE FROM room WHERE id = 1; UPDATE room SET id = 1 WHERE id = 2; UPDATE room SET name = 'x'"]
    two, quarantine = split(tables, ["room"], lost)
    two.b.execute("ALTER TABLE room ENABLE ALWAYS RULE counting")
    assert set(list_outcomes(quarantine)) == {""}
    rows = [two.b.execute(f"TABLE {name} ORDER BY 1") for name in ("cache", "page", "seen", "counted")]
    assert rows == [[(2, 1), (3, 3)], [(2,)], [(3,), (9,), (None,)], []]
    assert two.b.execute("SELECT ev_enabled::text FROM pg_rewrite WHERE rulename = 'counting'") == [("A",)]


def test_guests_write_meanwhile_but_cannot_break_a_constraint(split: Split, monkeypatch: pytest.MonkeyPatch) -> None:
    two, quarantine = split(SALES, ["room", "sale"], ["INSERT INTO sale VALUES (1, 1, 1)"])
    with two.b.server.connect(user=OWNER) as guest:
        guest.execute("SET lock_timeout = '100ms'")
        with guest.transaction(force_rollback=True):
            guest.execute("INSERT INTO sale VALUES (2, 2, 1)")
            with pytest.raises(DatabaseFailure, match="stays open"):
                quarantine.apply(1)

        def write_before_the_commit(*_arguments: object) -> None:
            guest.execute("INSERT INTO sale VALUES (3, 1, 3); INSERT INTO room VALUES (3)")
            for statement in ("DELETE FROM room WHERE id = 1", "INSERT INTO sale VALUES (4, 2, 1)"):
                with pytest.raises(psycopg.errors.LockNotAvailable):
                    guest.execute(statement)

        monkeypatch.setattr(AppliedChangeReceipts, "add", write_before_the_commit)
        quarantine.apply(1)
    assert two.b.execute("SELECT id FROM sale ORDER BY 1") == [(1,), (3,)]


def test_temporal_foreign_key_is_checked(pair: Pair, split: Split) -> None:
    with pair.a.connect() as connection:
        if connection.info.server_version < 180000:
            pytest.skip("PostgreSQL has temporal keys from version 18 on")
    tables = """
        CREATE TABLE rate (id int4range, days int4range, UNIQUE (id, days WITHOUT OVERLAPS));
        CREATE TABLE stay (id int PRIMARY KEY, rate int4range, days int4range,
            FOREIGN KEY (rate, PERIOD days) REFERENCES rate (id, PERIOD days));
        INSERT INTO rate VALUES ('[1,2)', '[1,9)')"""
    lost = [f"INSERT INTO stay VALUES ({day}, '[1,2)', '[1,{day})')" for day in (3, 8)]
    _, quarantine = split(tables, ["rate", "stay"], lost, "UPDATE rate SET days = '[1,5)'")
    assert list_outcomes(quarantine) == ["", "reference"]
