"""A restore writes exactly the rows whose text differs from the backup's, in whichever way it compares them."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from flask_hsmx_cluster.backup import rows
from flask_hsmx_cluster.backup.archive import write_backup
from flask_hsmx_cluster.backup.login import Login
from flask_hsmx_cluster.backup.owners import Owners
from flask_hsmx_cluster.backup.restore import restore_backup
from flask_hsmx_cluster.replication.postgres.catalog import describe_tables
from flask_hsmx_cluster.replication.postgres.connections import Connection
from flask_hsmx_cluster.replication.prepare.table_checks import build_table_specs
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from sample_app.lab.postgres import PostgresServer, binaries

from .conftest import DATABASE, OWNER

ITEM = TableScope("public", "item", "shared")
TYPES = """
CREATE DOMAIN amount AS numeric CHECK (VALUE >= 0);
CREATE DOMAIN document AS json;
CREATE TYPE mood AS ENUM ('good', 'bad');
CREATE TYPE remark AS (at point, gone int, text text);
CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
"""
LONG = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 3000) AS n)"
#: For each type: a value, and one with another text. Most of these pairs are equal for PostgreSQL, or have no equality.
DIFFERENT = (
    ("numeric", "1.0", "1.00"),
    ("amount", "1.0", "1.00"),
    ("float8", "'0'", "'-0'"),
    ("float4", "'NaN'", "'Infinity'"),
    ("interval", "'1 day'", "'24 hours'"),
    ("json", """'{"a":1}'""", """'{"a": 1}'"""),
    ("document", """'{"a":1,"b":2}'""", """'{"b":2,"a":1}'"""),
    ("jsonb", "'[1.0]'", "'[1.00]'"),
    ("jsonb", "'null'", "NULL"),
    ("text", "NULL", "''"),
    ("text COLLATE caseless", "'a'", "'A'"),
    ('bpchar COLLATE "C"', "'a'", "'a '"),
    ("int[]", "'{1,2}'", "'[0:1]={1,2}'"),
    ("int[]", "'{NULL}'", "'{}'"),
    ("json[]", "ARRAY['1'::json]", "ARRAY[' 1'::json]"),
    ("point", "'(0,0)'", "'(0,1e-9)'"),
    ("box", "'(0,0),(1,4)'", "'(0,0),(2,2)'"),
    ("xml", "'<a/>'", "'<a></a>'"),
    ("numrange", "'[1.0,2)'", "'[1.00,2)'"),
    ("mood", "'good'", "'bad'"),
    ("remark", "ROW(NULL, NULL, NULL)", "NULL"),
    ("text", LONG, f"{LONG} || '.'"),
    ("bytea", "repeat('a', 99999)::bytea", "(repeat('a', 99998) || 'b')::bytea"),
)


class Database:
    """A single gateway's database, with the table ``item``."""

    def __init__(self, server: PostgresServer, connection: Connection, file: Path) -> None:
        self.connection = connection
        self.url = f"postgresql+psycopg://{OWNER}@/{DATABASE}?host={server.directory}&port={server.port}"
        self.file = file

    def execute(self, statement: str) -> None:
        self.connection.execute(statement.encode())

    def read(self) -> list[tuple[str]]:
        return self.connection.execute("SELECT md5(item::text) FROM item ORDER BY 1").fetchall()

    def back_up(self) -> None:
        with closing(Login(self.url)) as login:
            write_backup(login, self.file, Scope((ITEM,)))

    def restore(self) -> int:
        """Return how many rows were written."""
        with closing(Login(self.url)) as login:
            return sum(restore_backup(login, self.file, Scope((ITEM,))).written.values())


@pytest.fixture
def database(server: PostgresServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Database]:
    monkeypatch.setenv("PATH", f"{binaries()}:{os.environ['PATH']}")
    with server.connect(user=OWNER) as connection:
        connection.execute(TYPES)
        yield Database(server, connection, tmp_path / "hotel.dump")


@pytest.fixture(params=["bytes", "bytes before the lock", "digests", "digests before the lock"])
def any_comparison(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows, "MAX_JOINED_ROW_BYTES", 2**30 if "bytes" in request.param else 0)
    monkeypatch.setattr(rows, "MIN_MATCHED_BYTES", 0 if "lock" in request.param else 2**30)


@pytest.mark.usefixtures("any_comparison")
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""], ids=["key", "no key"])
def test_each_change_of_a_value_is_undone_and_no_other_row_is_written(database: Database, key: str) -> None:
    columns = ", ".join(f"c{n} {kind} DEFAULT NULL" for n, (kind, _, _) in enumerate(DIFFERENT))
    database.execute(f"CREATE TABLE item (id int {key}, dropped int, {columns}); ALTER TABLE item DROP dropped")
    for n, (_, value, _) in enumerate(DIFFERENT):
        database.execute(f"INSERT INTO item (id, c{n}) VALUES ({n}, {value}), ({n + 100}, {value})")
    database.back_up()
    before = database.read()
    for n, (_, _, other) in enumerate(DIFFERENT):
        database.execute(f"UPDATE item SET c{n} = {other} WHERE id = {n}")

    assert database.restore() == len(DIFFERENT) * (1 if key else 2)
    assert database.read() == before
    assert database.restore() == 0


@pytest.mark.usefixtures("any_comparison")
def test_value_that_is_only_stored_in_another_way_is_not_written(database: Database) -> None:
    database.execute(f"""
        CREATE TABLE item (id int PRIMARY KEY, number float8, list int[], remark remark, text text);
        INSERT INTO item (id, number) VALUES (1, -'NaN'::float8), (2, 'Infinity'::float8 - 'Infinity');
        INSERT INTO item (id, list) VALUES (3, '{{1,NULL}}');
        UPDATE item SET list[2] = 2 WHERE id = 3;
        INSERT INTO item (id, remark) VALUES (4, ROW('(1,1)', 1, repeat('a', 9999)));
        ALTER TYPE remark DROP ATTRIBUTE gone, ADD ATTRIBUTE added int;
        INSERT INTO item (id, text) VALUES (5, repeat('a', 9999)), (6, repeat({LONG}, 2));
        ALTER TABLE item ALTER text SET COMPRESSION lz4;
        INSERT INTO item (id, text) VALUES (7, repeat('a', 9999));
        ALTER TABLE item ALTER text SET STORAGE EXTERNAL;
        INSERT INTO item (id, text) VALUES (8, repeat('a', 9999));
        ALTER TABLE item ADD later text DEFAULT 'in no stored row'""")
    database.back_up()
    assert database.restore() == 0


@pytest.mark.usefixtures("any_comparison")
def test_columns_are_compared_by_name_and_keys_by_their_text(database: Database) -> None:
    database.execute("""CREATE TABLE item (id numeric PRIMARY KEY, value_0 text, key text, place int);
        INSERT INTO item VALUES (1.0, 'a', 'b', 1), (2, 'a', 'b', 2), (3, 'a', 'b', 3)""")
    database.back_up()
    database.execute("""DROP TABLE item;
        CREATE TABLE item (place int, key text, value_0 text, id numeric PRIMARY KEY) PARTITION BY HASH (id);
        CREATE TABLE part (key text, id numeric NOT NULL, place int, value_0 text);
        ALTER TABLE item ATTACH PARTITION part FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        INSERT INTO item VALUES (1, 'b', 'a', 1.00), (2, 'a', 'b', 2), (3, 'b', 'a', 3)""")
    assert database.restore() == 3
    restored = database.connection.execute("SELECT item::text FROM item ORDER BY id").fetchall()
    assert restored == [("(1,b,a,1.0)",), ("(2,b,a,2)",), ("(3,b,a,3)",)]


@pytest.mark.usefixtures("any_comparison")
def test_table_with_the_most_columns_is_restored(database: Database) -> None:
    database.execute(f"CREATE TABLE item (id int PRIMARY KEY, {', '.join(f'c{n} int' for n in range(1599))})")
    database.execute("INSERT INTO item VALUES (1), (2)")
    database.back_up()
    database.execute("UPDATE item SET c1598 = 1 WHERE id = 1")
    assert database.restore() == 1


@pytest.mark.usefixtures("any_comparison")
def test_mirrored_columns_of_different_types_are_compared(database: Database) -> None:
    database.execute("""CREATE TABLE item (id int PRIMARY KEY, own text, peer varchar);
        INSERT INTO item VALUES (1, 'a', 'b'), (2, 'a', 'b');
        CREATE TEMP TABLE swapped AS SELECT id, peer::text AS own, own::varchar AS peer FROM item;
        UPDATE item SET own = 'c' WHERE id = 2""")
    mirrored = Scope((TableScope("public", "item", "shared", mirrored=(("own", "peer"),)),))
    [table] = describe_tables(database.connection, build_table_specs(mirrored)).values()
    with database.connection.transaction():
        database.execute(f"ALTER TABLE swapped RENAME TO hsmx_backup_{table.oid}; ANALYZE hsmx_backup_{table.oid}")
        difference = rows.BackupDifference(Owners(database.connection), table, swapped=True, kept=())
        difference.compare()
    assert difference.size == 1


@pytest.mark.parametrize("digests", [47, 300], ids=["in the row", "in TOAST"])
def test_large_values_take_no_room_in_temporary_files(database: Database, server: PostgresServer, digests: int) -> None:
    database.execute(f"""CREATE TABLE item (id int PRIMARY KEY, text text);
        INSERT INTO item SELECT id, string_agg(md5((id * 1000 + n)::text), '')
        FROM generate_series(1, 1000) AS id, generate_series(1, {digests}) AS n GROUP BY id""")
    database.back_up()
    database.execute("UPDATE item SET text = text || '.' WHERE id % 2 = 0")
    with server.connect() as superuser:
        superuser.execute(f"ALTER DATABASE {DATABASE} SET work_mem = '64kB'")
        superuser.execute(f"ALTER DATABASE {DATABASE} SET temp_file_limit = '500kB'")
    assert database.restore() == 500
