"""``flask cluster database backup`` and ``restore``, as the app's own role on a running pair."""

import gzip
import json
import os
import resource
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import psycopg
import pytest
import sqlalchemy as sa
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.backup import archive, cli, rows
from flask_hsmx_cluster.backup import restore as restoring
from flask_hsmx_cluster.backup.archive import write_backup
from flask_hsmx_cluster.backup.login import Login
from flask_hsmx_cluster.backup.report import RestoreReport
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import archived_copies, publication_checks
from sample_app.lab.postgres import PostgresServer, binaries
from tests.compatibility.installation import extract_release, read_releases
from tests.support.waiting import wait_until

from .conftest import BY_PASSWORD, DATABASE, OWNER, Pair
from .gateways import Gateway, TwoGateways

TABLES = """
CREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY);
INSERT INTO alembic_version VALUES ('r1');
CREATE FUNCTION shortest() RETURNS int IMMUTABLE RETURN 1;
CREATE FUNCTION is_long(code text) RETURNS boolean IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN length(code) >= shortest(); END';
CREATE TABLE voucher (
    id serial PRIMARY KEY, code text UNIQUE CHECK (is_long(code)), photo bytea, price float, room int);
CREATE TABLE room (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, position int UNIQUE, twice int GENERATED ALWAYS AS (id * 2) STORED,
    voucher int REFERENCES voucher ON DELETE RESTRICT, seen text NOT NULL DEFAULT 'never');
ALTER TABLE voucher ADD CONSTRAINT its_room FOREIGN KEY (room) REFERENCES room ON DELETE CASCADE;
COMMENT ON CONSTRAINT its_room ON voucher IS 'a cycle';
CREATE TABLE setting (scope text, name text, value text, PRIMARY KEY (scope, name));
CREATE TABLE link (name text PRIMARY KEY, own_ip inet, peer_ip inet);
CREATE SCHEMA "Shop";
CREATE TABLE "Shop"."it's ""100%"" {x}" ("a, b" json, place int);
CREATE TABLE log (id bigint, day int, line text, voucher int REFERENCES voucher DEFERRABLE INITIALLY DEFERRED,
    PRIMARY KEY (id, day), UNIQUE (line, day) DEFERRABLE INITIALLY DEFERRED) PARTITION BY RANGE (day);
CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM (1) TO (2);
CREATE TABLE log_2 PARTITION OF log FOR VALUES FROM (2) TO (3);
CREATE TABLE note (id int PRIMARY KEY, text text);
CREATE TABLE old_note (PRIMARY KEY (id)) INHERITS (note);
CREATE TABLE licence (id serial PRIMARY KEY, text text, room int REFERENCES room ON DELETE CASCADE);
CREATE TABLE undeclared (line text);
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO undeclared VALUES (TG_OP); RETURN coalesce(NEW, OLD); END';
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE OR DELETE ON log FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER stamp AFTER INSERT OR UPDATE OR DELETE ON voucher EXECUTE FUNCTION stamp();
CREATE TRIGGER unused AFTER INSERT ON voucher EXECUTE FUNCTION stamp();
ALTER TABLE voucher DISABLE TRIGGER unused;
CREATE RULE stamp AS ON DELETE TO note DO ALSO INSERT INTO undeclared VALUES ('rule');
GRANT SELECT ON voucher TO PUBLIC;
"""
ODD = '''"Shop"."it's ""100%"" {x}"'''
SCOPE = Scope(
    (
        TableScope("public", "voucher", "shared"),
        TableScope("public", "room", "shared", columns=("id", "position", "voucher"), local=("seen",)),
        TableScope("public", "setting", "shared", rows="scope = 'shared'", key=("scope", "name")),
        TableScope("public", "link", "shared", mirrored=(("own_ip", "peer_ip"),)),
        TableScope("Shop", """it's "100%" {x}""", "shared"),
        TableScope("public", "log", "bulk"),
        TableScope("public", "note", "shared"),
        TableScope("public", "licence", "local"),
    )
)
ROWS = rf"""
INSERT INTO voucher (code, photo, price) VALUES ('one', NULL, 0.1), (E'\\.\ntwö', repeat('long', 500000)::bytea, 1e-7);
INSERT INTO room (position, voucher) VALUES (1, 1), (2, 2), (3, NULL);
UPDATE voucher SET room = id;
INSERT INTO setting VALUES ('shared', 'colour', 'blue');
INSERT INTO link VALUES ('wan', '10.0.0.1', '10.0.0.2');
INSERT INTO {ODD} VALUES ('[1]', 1), ('[1]', 1), ('[1]', 1), (NULL, NULL);
INSERT INTO log VALUES (1, 1, 'first', 1), (2, 1, 'second', 1), (3, 2, 'third', 2);
INSERT INTO note VALUES (1, 'new');
INSERT INTO old_note VALUES (1, 'old');
"""
CHANGES = rf"""
DELETE FROM log WHERE id = 3;
UPDATE log SET line = CASE id WHEN 1 THEN 'second' ELSE 'first' END;
UPDATE room SET voucher = NULL;
DELETE FROM voucher WHERE id = 2;
INSERT INTO voucher (code) VALUES (E'\\.\ntwö');
UPDATE voucher SET price = 0.10000000000000002 WHERE id = 1;
DELETE FROM room WHERE id = 3;
UPDATE setting SET value = 'green' WHERE scope = 'shared';
INSERT INTO setting VALUES ('shared', 'size', 'large');
UPDATE link SET own_ip = '10.0.0.9';
DELETE FROM {ODD} WHERE ctid = '(0,1)';
INSERT INTO {ODD} VALUES (NULL, NULL);
INSERT INTO note VALUES (2, 'newer');
DELETE FROM old_note;
"""
SHARED = (
    "voucher",
    "(SELECT id, position, twice, voucher FROM room)",
    "(SELECT * FROM setting WHERE scope = 'shared')",
    "link",
    ODD,
    "log",
    "ONLY note",
    "old_note",
)
LOCAL = ("licence", "undeclared", "(SELECT * FROM setting WHERE scope <> 'shared')")


@pytest.fixture
def gateways(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Iterator[TwoGateways]:
    """Two gateways with rows, in tables that the host owns. The active one may write, and the passive one is fenced."""
    monkeypatch.setenv("PATH", f"{binaries()}:{os.environ['PATH']}")
    monkeypatch.setattr(archive, "LOOK_INTERVAL_S", 0.2)
    both = TwoGateways(pair, f"SET ROLE {OWNER}; {TABLES}; RESET ROLE", SCOPE)
    for gateway in (both.a, both.b):
        write_fence.arm(gateway.connection, both.scope)
        access.grant_peer_privileges(gateway.connection)
        archived_copies.archive_tables(gateway.connection, [("public", "voucher")])
    write_fence.grant_lease(both.a.connection, 1, time.clock_gettime(time.CLOCK_BOOTTIME) + 1000)
    both.a.execute(ROWS)
    both.settle(both.a, both.b)
    for gateway in (both.a, both.b):
        gateway.execute(f"""
            INSERT INTO licence (text, room) VALUES ('of {gateway.name}', 1);
            INSERT INTO setting VALUES ('local', 'colour', 'of {gateway.name}');
            UPDATE room SET seen = 'by {gateway.name}'""")
    yield both
    both.close()


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups" / "hotel.dump"


def get_url(server: PostgresServer, database: str = DATABASE, login: str = OWNER) -> str:
    return f"postgresql+psycopg://{login}@/{database}?host={server.directory}&port={server.port}"


def back_up(gateway: Gateway, file: Path) -> list[str]:
    with closing(Login(get_url(gateway.server))) as login:
        return write_backup(login, file, SCOPE)


def restore(
    gateway: Gateway,
    file: Path,
    local: bool = False,
    database: str = DATABASE,
    scope: Scope = SCOPE,
    as_root: bool = False,
    **options: Any,
) -> RestoreReport:
    with closing(Login(get_url(gateway.server, database))) as login:
        return restoring.restore_backup(
            login, file, scope, local, (lambda: gateway.server.connect(dbname=database)) if as_root else None, **options
        )


def read(gateway: Gateway, sources: tuple[str, ...] = SHARED, database: str = DATABASE) -> list[list[tuple[str]]]:
    """Return the rows of tables. Long ones are cut, and end with their hash."""
    query = "SELECT left(t::text, 60) || md5(t::text) FROM {} AS t ORDER BY 1"
    with gateway.server.connect(dbname=database) as connection:
        return [connection.execute(query.format(source)).fetchall() for source in sources]


def run_program(gateway: Gateway, name: str, *arguments: object) -> str:
    server = gateway.server
    login = {"PGHOST": str(server.directory), "PGPORT": str(server.port), "PGUSER": OWNER, "PGDATABASE": DATABASE}
    done = subprocess.run([name, *map(str, arguments)], env={**os.environ, **login}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def read_definitions(gateway: Gateway) -> list[str]:
    lines = run_program(gateway, "pg_dump", "--schema-only", "--create", "--username=postgres").splitlines()
    return [line for line in lines if not line.startswith("\\")]  # a random key


def make_command(url: str) -> Callable[..., Result]:
    app = Flask("host")
    app.config["HSMX_CLUSTER_FIRMWARE_VERSION"] = "1"
    scope = {"voucher": "shared", "room": "shared", "log": "bulk"}
    HSMXCluster(app, sa.create_engine(url), allow_unprotected=True, scope=scope)
    return lambda *words, **options: app.test_cli_runner().invoke(
        args=["cluster", "database", *map(str, words)], **options
    )


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stand in for the agent, which a restore in a pair asks what is shared."""
    monkeypatch.setattr(cli, "send", lambda _: {"scope": SCOPE.to_json(), "is_paired": True})


@pytest.fixture(params=["small tables", "large tables"])
def any_size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rows of large tables are matched before the lock. They fill their pages, so they count as narrow."""
    if request.param == "large tables":
        monkeypatch.setattr(rows, "MIN_MATCHED_BYTES", 0)
        monkeypatch.setattr(rows, "MAX_JOINED_ROW_BYTES", 2**30)


@pytest.mark.usefixtures("any_size")
@pytest.mark.parametrize("source", ["a", "b"])
def test_restore_brings_shared_rows_back_on_both_gateways_and_leaves_local_data_alone(
    gateways: TwoGateways, file: Path, source: str
) -> None:
    a, b = gateways.a, gateways.b
    a.execute(f"ALTER DATABASE {DATABASE} SET extra_float_digits = 0")
    back_up(getattr(gateways, source), file)
    a.execute(f"ALTER DATABASE {DATABASE} SET extra_float_digits = 1")
    shared = read(a), read(b)
    a.execute(CHANGES)
    gateways.settle(a, b)
    local = read(a, LOCAL), read(b, LOCAL)
    definitions = read_definitions(a)

    a.execute(f"ALTER ROLE {OWNER} SET extra_float_digits = 0")
    written = restore(a, file).written
    gateways.settle(a, b)

    assert (read(a), read(b)) == shared
    assert (read(a, LOCAL), read(b, LOCAL)) == local
    for gateway in (a, b):
        seen = f"by {gateway.name}"
        assert gateway.execute("SELECT seen FROM room ORDER BY id") == [(seen,), (seen,), ("never",)]
    assert written["voucher"] == 3
    assert read_definitions(a) == definitions
    assert not publication_checks.find_altered_publications(a.connection)
    assert a.execute("INSERT INTO voucher (code) VALUES ('next') RETURNING id") == [(4,)]
    a.execute("DELETE FROM voucher WHERE id = 4")
    assert restore(a, file).written == {}


def test_restore_undoes_the_writes_between_matching_and_locking(
    gateways: TwoGateways, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "MIN_MATCHED_BYTES", 0)
    monkeypatch.setattr(rows, "MAX_JOINED_ROW_BYTES", 2**30)
    a, b = gateways.a, gateways.b
    back_up(a, file)
    shared = read(a), read(b)
    a.execute("UPDATE log SET voucher = NULL WHERE id = 1; UPDATE link SET peer_ip = '10.0.0.8'")

    @contextmanager
    def write_meanwhile() -> Iterator[None]:
        older.commit()
        a.execute("VACUUM (INDEX_CLEANUP on, TRUNCATE off) note")
        a.execute("INSERT INTO note VALUES (1, 'in the place of the matched row')")
        a.execute(f"{CHANGES}; UPDATE link SET (own_ip, peer_ip) = ('10.0.0.1', '10.0.0.2')")
        a.execute("UPDATE log SET day = 2 WHERE id = 2")
        yield

    with a.server.connect(autocommit=False) as older, closing(Login(get_url(a.server))) as login:
        older.execute("DELETE FROM ONLY note")  # VACUUM can free only what a transaction before the restore deletes
        written = restoring.restore_backup(login, file, SCOPE, while_locking=write_meanwhile).written
    gateways.settle(a, b)

    assert (read(a), read(b)) == shared
    assert "link" not in written


def test_restore_does_not_scan_once_for_each_row_if_the_statistics_are_old(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    a.execute("ALTER TABLE note SET (autovacuum_enabled = off); DELETE FROM ONLY note")
    a.execute("ANALYZE note")
    a.execute("INSERT INTO note SELECT n, 'old' FROM generate_series(1, 6000) n")
    back_up(a, file)
    a.execute("INSERT INTO note SELECT n, 'new' FROM generate_series(6001, 6500) n")
    scans = []

    @contextmanager
    def count_scans() -> Iterator[None]:
        yield
        query = "SELECT max(seq_scan) FROM pg_stat_xact_all_tables WHERE relname ^@ 'hsmx_unmatched'"
        scans.extend(login.connection.execute(query).fetchone())

    with closing(Login(get_url(a.server))) as login:
        assert restoring.restore_backup(login, file, SCOPE, while_locking=count_scans).written == {"note": 500}
    assert scans[0] < 10


@pytest.mark.parametrize("version", list(read_releases())[3:])  # 0.4.0 is the first with the command
def test_backup_of_a_released_version_is_restored(gateways: TwoGateways, file: Path, version: str) -> None:
    program = """import sys, flask, sqlalchemy, flask_hsmx_cluster
version, url, file = sys.argv[1:]
assert flask_hsmx_cluster.__version__ == version
app = flask.Flask("host")
flask_hsmx_cluster.HSMXCluster(
    app, sqlalchemy.create_engine(url), allow_unprotected=True, firmware_version="1", scope={"voucher": "shared"}
)
result = app.test_cli_runner().invoke(args=["cluster", "database", "backup", file])
assert result.exit_code == 0, result.output
"""
    a, b = gateways.a, gateways.b
    released = extract_release(read_releases()[version], file.with_name("released"))
    subprocess.run([sys.executable, "-c", program, version, get_url(a.server), file], cwd=released, check=True)
    before = read(a), read(b)
    a.execute(CHANGES)
    restore(a, file)
    gateways.settle(a, b)
    assert (read(a), read(b)) == before


def test_rows_that_have_exchanged_unique_values_keep_their_local_columns_and_children(
    gateways: TwoGateways, file: Path
) -> None:
    a = gateways.a
    back_up(a, file)
    before = read(a, ("room", "voucher", "licence")), read(gateways.b)
    a.execute("UPDATE room SET position = -position; UPDATE room SET position = 4 + position")
    assert restore(a, file).written == {"room": 2}
    gateways.settle(a, gateways.b)
    assert (read(a, ("room", "voucher", "licence")), read(gateways.b)) == before


@pytest.mark.usefixtures("agent")
def test_local_row_that_loses_its_parent_is_kept_and_named_unless_local_data_is_restored_too(
    gateways: TwoGateways, file: Path
) -> None:
    a, b = gateways.a, gateways.b
    everything = (*SHARED, *LOCAL, "room")
    back_up(a, file)
    before = read(a, everything), read(b, everything)
    a.execute("""
        INSERT INTO room (position) VALUES (4); UPDATE licence SET room = 4; UPDATE room SET seen = 'later';
        UPDATE setting SET value = 'later'; INSERT INTO undeclared VALUES ('later')""")
    a.execute("CREATE FUNCTION public.json_build_array(numeric, text[]) RETURNS json RETURN json '[0, []]'")
    local = read(a, LOCAL)
    said = make_command(get_url(a.server))("restore", file, "--yes").stdout
    assert "licence: 1 kept that refer to no row of room, by (room)=(4)" in said
    assert "ALTER TABLE licence VALIDATE CONSTRAINT licence_room_fkey" in said
    assert read(a, LOCAL) == local
    with pytest.raises(psycopg.errors.ForeignKeyViolation):
        a.execute("INSERT INTO licence (room) VALUES (4)")

    restore(a, file, local=True)
    gateways.settle(a, b)
    assert (read(a, everything), read(b, everything)) == before


def test_backup_loads_on_a_plain_server_and_has_nothing_of_the_cluster(gateways: TwoGateways, file: Path) -> None:
    b = gateways.b
    back_up(b, file)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    script = run_program(b, "pg_restore", "--file=-", file)
    assert "hsmx_cluster" not in script
    for own in ("CREATE TRIGGER stamp", "GRANT SELECT ON TABLE public.voucher TO PUBLIC", "CONSTRAINT its_room"):
        assert own in script
    b.execute(f"CREATE DATABASE developer OWNER {OWNER}")
    run_program(b, "pg_restore", "--dbname=developer", file)
    assert read(b, (*SHARED, *LOCAL), "developer") == read(b, (*SHARED, *LOCAL))


def test_fresh_gateway_gets_the_rows_and_continues_their_numbers(gateways: TwoGateways, file: Path) -> None:
    b = gateways.b
    back_up(b, file)  # its sequences have never issued a number
    b.execute(f"CREATE DATABASE fresh OWNER {OWNER}")
    with b.server.connect(user=OWNER, dbname="fresh") as fresh:
        fresh.execute(TABLES)
        fresh.execute("CREATE TABLE log_rest PARTITION OF log DEFAULT")
        restore(b, file, database="fresh")
        assert read(b, SHARED, "fresh") == read(b)
        assert read(b, LOCAL, "fresh") == [[], [], []]
        assert fresh.execute("SELECT is_called FROM licence_id_seq").fetchall() == [(False,)]
        restore(b, file, local=True, database="fresh")
        assert read(b, LOCAL, "fresh") == read(b, LOCAL)
        for table, number in (("voucher", 3), ("room", 4), ("licence", 2)):
            assert fresh.execute(f"INSERT INTO {table} DEFAULT VALUES RETURNING id").fetchall() == [(number,)]


def test_restore_moves_sequences_past_the_drawn_numbers_but_not_into_imported_ones(
    server: PostgresServer, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{binaries()}:{os.environ['PATH']}")
    with closing((gateway := Gateway("a", server)).connection):
        gateway.execute(f"""SET ROLE {OWNER};
            CREATE TABLE lagging (id serial PRIMARY KEY, mine text);
            INSERT INTO lagging VALUES (1), (99000), (199000), (199001), (299002), (1000000);
            CREATE TABLE unused (id serial PRIMARY KEY);
            INSERT INTO unused VALUES (1000000);
            CREATE TABLE falling (id int GENERATED BY DEFAULT AS IDENTITY (INCREMENT -2) PRIMARY KEY);
            INSERT INTO falling VALUES (7), (-1), (-150001), (-1000001);
            CREATE SEQUENCE modelled_id_seq; CREATE TABLE modelled (id int PRIMARY KEY);
            INSERT INTO modelled VALUES (nextval('modelled_id_seq')), (1000000); RESET ROLE""")
        tables = [TableScope("public", name, "shared") for name in ("unused", "falling")]
        tables.append(TableScope("public", "lagging", "shared", columns=("id",), local=("mine",)))
        tables.append(TableScope("public", "modelled", "shared", sequences=("modelled_id_seq",)))
        back_up(gateway, file)
        gateway.execute("ALTER SEQUENCE modelled_id_seq RESTART")
        restore(gateway, file, scope=Scope(tuple(tables)))
        drawn = {each.table: gateway.execute(f"SELECT nextval('{each.table}_id_seq')")[0][0] for each in tables}
    assert drawn == {"lagging": 199002, "unused": 1, "falling": -150003, "modelled": 2}


def dump(gateway: Gateway, file: Path, *options: str) -> Path:
    run_program(gateway, "pg_dump", f"--file={file}", *options)
    return file


def test_database_from_a_plain_dump_says_how_to_make_it_writable(gateways: TwoGateways, file: Path) -> None:
    def read_hint(gateway: Gateway, database: str, statement: str) -> str:
        with gateway.server.connect(dbname=database, user=OWNER) as app, pytest.raises(psycopg.Error) as refused:
            app.execute(statement)
        return refused.value.diag.message_hint or ""

    a = gateways.a
    writes = (
        "UPDATE voucher SET price = 7",
        "UPDATE setting SET value = 'x'",
        "ALTER TABLE note ALTER text TYPE int USING length(text)",
    )
    assert "virtual IP" in read_hint(gateways.b, DATABASE, writes[0])
    # A dump has the write lease too. A real one lasts seconds, so it has ended when the dump is loaded.
    write_fence.grant_lease(a.connection, 1, time.clock_gettime(time.CLOCK_BOOTTIME) - 1)
    for source, loader in product((a, gateways.b), ("postgres", OWNER)):
        dump(source, file)
        a.execute(f"CREATE DATABASE copy OWNER {OWNER}")
        try:
            run_program(a, "psql", "--no-psqlrc", f"--username={loader}", "--dbname=copy", f"--file={file}")
            with a.server.connect(dbname="copy", user=OWNER) as app:
                assert app.execute("SELECT hsmx_cluster.writable()").fetchone() == (False,)
            # Only a superuser can load the event triggers, which refuse a migration.
            [hint] = {read_hint(a, "copy", each) for each in (writes if loader == "postgres" else writes[:2])}
            statements = hint.partition("superuser: ")[2]
            assert statements and statements in (Path(__file__).parents[2] / "docs/reference/backup.md").read_text()
            run_program(a, "psql", "--username=postgres", "--dbname=copy", f"--command={statements}")
            run_program(a, "psql", "--dbname=copy", f"--command={'; '.join(writes)}")
        finally:
            a.execute("DROP DATABASE copy WITH (FORCE)")


def test_dump_of_any_format_restores_and_none_of_its_sql_runs(gateways: TwoGateways, file: Path) -> None:
    a, b = gateways.a, gateways.b
    lookalike = "\nINSERT INTO note VALUES (7);\nCOPY public.note (id, text) FROM stdin;\n8\tit's $$\n\\.\n"
    b.execute(f"COMMENT ON TABLE note IS $x${lookalike}$x$")
    b.execute(f"CREATE FUNCTION quoting() RETURNS void LANGUAGE sql AS $x$ /*;{lookalike}*/ $x$")
    before = read(a, (*SHARED, "licence"))
    for form in ("custom", "tar", "directory", "plain"):
        gateways.settle(a, b)
        path = dump(b, file.with_name(form), f"--format={form}", "--clean", "--encoding=LATIN1")
        if form == "plain":
            path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n") + b"DELETE FROM public.licence;\n")
        a.execute(CHANGES)
        assert not restore(a, path).notes
        assert read(a, (*SHARED, "licence")) == before
        if path.is_file():
            file.write_bytes(gzip.compress(path.read_bytes()))
            assert not restore(a, file).written


def test_dump_that_is_incomplete_or_has_inserts_changes_nothing(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    plain, custom, tar = (dump(a, file, f"--format={form}").read_bytes() for form in "pct")
    refused = [
        *((whole[:-300], "cut off|pg_restore has failed") for whole in (plain, custom)),
        (tar[:-3000], "cut off"),
        (plain[: plain.index(b"\tsecond")], "cut off"),
        (plain[: plain.index(b"SELECT pg_catalog.setval('public")], "cut off"),
        (gzip.compress(plain)[:-4], "cut off"),
        (plain * 2, "several dumps"),
        (plain[: plain.index(b"\n\\.\n", plain.index(b"\tsecond")) + 3], "cut off"),
        (b"PGDMP\x01\x63" + custom[7:], "newer pg_dump"),
    ]
    for options, reason in (
        ("--inserts", "--inserts"),
        ("--column-inserts --format=custom", "--inserts"),
        ("--schema-only", "lacks the table"),
        ("--exclude-table-data=link", "lacks the table link"),
        ("--exclude-table-data=log_2", "lacks the table public.log_2"),
        ("--exclude-table-data=log_2 --exclude-table=log", "lacks the table public.log_2"),
        ("--exclude-table-data=log_2 --load-via-partition-root", "lacks the table log"),
        ("--exclude-table=log_*", "lacks the table log"),
    ):
        refused.append((dump(a, file, *options.split()).read_bytes(), reason))
    directory = dump(a, file.with_name("directory"), "--format=directory")
    os.truncate(max(directory.glob("*.gz")), 15)
    a.execute(CHANGES)
    changed = read(a)
    for content, reason in refused:
        file.write_bytes(content)
        with pytest.raises(RequestRefused, match=reason):
            restore(a, file)
    with pytest.raises(RequestRefused, match="cut off"):
        restore(a, directory)
    assert read(a) == changed


def test_partitions_need_not_be_named_in_a_complete_dump(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    assert not restore(a, dump(a, file, "--load-via-partition-root")).written
    a.execute("DROP TABLE log_1, log_2")
    back_up(a, file)
    a.execute(f"SET ROLE {OWNER}; CREATE TABLE later PARTITION OF log DEFAULT; RESET ROLE")
    [note] = restore(a, file).notes
    assert "later: the backup lacks this partition" in note


@pytest.mark.usefixtures("any_size")
def test_dump_of_unknown_origin_leaves_the_mirrored_columns_of_existing_rows(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    a.execute("INSERT INTO link VALUES ('pms', '10.1.0.1', '10.1.0.2')")
    dump(a, file, "--data-only", "--exclude-schema=hsmx_cluster*", "--exclude-table=alembic_version")
    a.execute("DELETE FROM link WHERE name = 'pms'; UPDATE link SET own_ip = '10.0.0.9'")
    own = "SELECT host(own_ip) FROM link ORDER BY name"
    revision, mirrored = restore(a, file).notes
    assert "revision was not compared" in revision
    assert "link: existing rows keep the mirrored columns own_ip, peer_ip" in mirrored
    assert a.execute(own) == [("10.1.0.1",), ("10.0.0.9",)]
    assert mirrored not in restore(a, file, local=True).notes
    assert a.execute(own) == [("10.1.0.1",), ("10.0.0.1",)]
    assert a.execute("TABLE alembic_version") == [("r1",)]


def test_orphaned_bulk_rows_are_skipped_and_other_orphans_are_kept(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    a.execute(f"""SET ROLE {OWNER};
        CREATE TABLE detail (id int PRIMARY KEY, log bigint, day int, former int REFERENCES detail, scope text,
            name text COLLATE "C", FOREIGN KEY (log, day) REFERENCES log, FOREIGN KEY (scope, name) REFERENCES setting);
        CREATE TABLE bill (detail int REFERENCES detail) PARTITION BY LIST (detail);
        CREATE TABLE bills PARTITION OF bill DEFAULT;
        RESET ROLE; SET session_replication_role = replica;
        INSERT INTO log VALUES (4, 1, 'ahead of its voucher', 9), (5, 1, 'without one', NULL);
        INSERT INTO detail VALUES (1, 4, 1, NULL), (2, 5, 1, 1), (3, 5, 1, 2);
        INSERT INTO detail VALUES (4, 4, NULL, NULL, 'local', 'colour');
        INSERT INTO bill VALUES (3), (4); RESET session_replication_role""")
    more = TableScope("public", "detail", "bulk"), TableScope("public", "bill", "shared")
    back_up(a, file)
    a.execute("DELETE FROM bill; DELETE FROM detail; DELETE FROM log")

    report = restore(a, file, scope=replace(SCOPE, tables=SCOPE.tables + more))

    assert report.skipped == {"log": 1, "detail": 3}
    assert a.execute("SELECT id FROM log ORDER BY 1") == [(1,), (2,), (3,), (5,)]
    assert a.execute("TABLE bill ORDER BY 1") == [(3,), (4,)]
    [kept] = report.dangling
    assert (kept.table, kept.rows, kept.keys) == ("bill", 1, ["(detail)=(3)"])
    with pytest.raises(psycopg.errors.ForeignKeyViolation):
        a.execute("INSERT INTO bill VALUES (3)")
    a.execute(f"DELETE FROM bill WHERE detail = 3; {kept.repair}")


def test_backup_leaves_out_the_local_tables_that_it_cannot_read(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    a.execute(f"""CREATE TABLE "Old*" (id serial, number int GENERATED ALWAYS AS IDENTITY);
        CREATE SCHEMA closed; CREATE TABLE closed.copy AS TABLE note; GRANT SELECT ON closed.copy TO {OWNER};
        CREATE TABLE hidden AS TABLE note; GRANT SELECT ON hidden TO {OWNER};
        ALTER TABLE hidden ENABLE ROW LEVEL SECURITY;
        SET ROLE {OWNER}; CREATE TABLE "Older" AS TABLE note; CREATE TABLE days (day int) PARTITION BY LIST (day);
        CREATE TABLE day_1 PARTITION OF days FOR VALUES IN (1); RESET ROLE;
        CREATE TABLE day_2 PARTITION OF days FOR VALUES IN (2); INSERT INTO days VALUES (1), (2)""")
    done = make_command(get_url(a.server))("backup", file)
    assert done.exit_code == 0, done.output
    for name in ("public.Old*", "closed.copy", "public.hidden", "public.days"):
        assert f"{name}: left out" in done.stderr
    before = read(a, (*SHARED, "days", '"Older"'))
    a.execute(f'{CHANGES}; DELETE FROM "Older"')
    assert "days: left as it is, because the backup lacks it" in restore(a, file, local=True).notes
    assert read(a, (*SHARED, "days", '"Older"')) == before


def test_table_that_was_shared_after_a_backup_is_left_as_it_is(gateways: TwoGateways, file: Path) -> None:
    a, b = gateways.a, gateways.b
    back_up(b, file)
    plain = dump(a, file.with_name("plain"))
    a.execute(f"SET ROLE {OWNER}; CREATE TABLE spa AS SELECT 1 AS id; RESET ROLE")
    kept = [each for each in SCOPE.tables if each.kind != "local"]
    scope = Scope((*kept, *(TableScope("public", name, "shared") for name in ("spa", "licence"))))
    before = read(a, (*SHARED, "spa", "licence"))
    a.execute(CHANGES)
    for backup, has_model in ((file, True), (plain, False)):
        with pytest.raises(RequestRefused, match="lacks the table spa") as refusal:
            restore(a, backup, scope=scope, has_model=lambda _table, answer=has_model: answer)
        assert "--skip-missing" in refusal.value.remedy
    assert restore(a, file, scope=scope, has_model=lambda _table: False).notes == [
        "licence: left as it is, because the backup has the other gateway's local rows",
        "spa: left as it is, because the backup lacks it",
    ]
    assert read(a, (*SHARED, "spa", "licence")) == before
    assert restore(a, plain, scope=scope, skip_missing=True).notes == [
        "spa: left as it is, because the backup lacks it"
    ]


@pytest.mark.parametrize("is_empty", [False, True])
def test_restore_needs_each_table_that_was_shared_even_if_nothing_declares_it(
    gateways: TwoGateways, file: Path, is_empty: bool
) -> None:
    a = gateways.a
    if is_empty:
        a.execute(f"DELETE FROM {ODD}")
    back_up(a, file)
    a.execute(f"CREATE DATABASE fresh OWNER {OWNER}")
    with a.server.connect(user=OWNER, dbname="fresh") as fresh:
        fresh.execute(f"{TABLES}; DROP TABLE {ODD}")
    command = make_command(get_url(a.server, "fresh"))
    for backup in (file, dump(a, file.with_name("plain"))):
        refused = command("restore", backup, "--yes")
        assert refused.exit_code == 1
        assert 'Shop.it\'s "100%" {x}, which this database lacks' in refused.stderr
        assert "--skip-missing" in refused.stderr
    assert read(a, ("voucher",), "fresh") == [[]]
    said = command("restore", file, "--yes", "--skip-missing").stdout
    assert "not restored, because this database lacks it" in said
    assert "link: left as it is, because it is local now" in said
    assert read(a, ("voucher", "link"), "fresh") == [*read(a, ("voucher",)), []]


def test_spare_copies_and_dropped_empty_partitions_do_not_stop_a_restore(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    a.execute(f"""SET ROLE {OWNER}; CREATE TABLE former_copy AS TABLE log;
        CREATE TABLE log_3 PARTITION OF log FOR VALUES FROM (3) TO (4); RESET ROLE""")
    back_up(a, file)
    only_rows = dump(a, file.with_name("rows"), "--data-only", "--exclude-table=former_copy")
    before = read(a)
    a.execute(f"{CHANGES}; DROP TABLE former_copy, log_3; CREATE TABLE later_copy AS TABLE voucher")
    assert restore(a, file).notes == ["public.former_copy: not restored, because this database lacks it"]
    assert "later_copy: left as it is, because the backup lacks it" in restore(a, only_rows, local=True).notes
    assert read(a) == before
    a.execute("DROP TABLE log_2")
    for backup in (file, only_rows):
        with pytest.raises(RequestRefused, match="log_2, which this database lacks"):
            restore(a, backup)


@pytest.mark.usefixtures("any_size")
@pytest.mark.parametrize(
    ("owner", "writer"), [("migrator", "migrator"), pytest.param("postgres", OWNER, marks=pytest.mark.thorough)]
)
def test_root_restores_as_the_owner_and_runs_none_of_the_hosts_code_as_superuser(
    gateways: TwoGateways, file: Path, owner: str, writer: str
) -> None:
    a, b = gateways.a, gateways.b
    a.execute(f"""CREATE ROLE migrator; REASSIGN OWNED BY {OWNER} TO {owner}; DROP OWNED BY {OWNER};
        CREATE ROLE licenser; ALTER TABLE licence OWNER TO licenser; REVOKE TEMP ON DATABASE {DATABASE} FROM PUBLIC;
        GRANT USAGE ON SCHEMA "Shop" TO {OWNER}; GRANT SELECT ON ALL SEQUENCES IN SCHEMA public TO {OWNER};
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public, "Shop" TO {OWNER}""")
    back_up(a, file)
    before = read(a), read(b)
    a.execute(f"{CHANGES}; ALTER SEQUENCE voucher_id_seq RESTART")
    a.execute("INSERT INTO room (position) VALUES (4); ALTER TABLE room ALTER seen SET DEFAULT current_user")
    a.execute("""
        CREATE FUNCTION public.trap(numeric, int) RETURNS numeric LANGUAGE plpgsql
            AS 'BEGIN ASSERT current_user = session_user; RETURN $1 - $2::numeric; END';
        CREATE OPERATOR public.- (FUNCTION = trap, LEFTARG = numeric, RIGHTARG = int);
        CREATE FUNCTION public.trap(bigint, tid) RETURNS bigint LANGUAGE plpgsql
            AS 'BEGIN ASSERT current_user = session_user; RETURN $1 + 1; END';
        CREATE AGGREGATE public.count(tid) (SFUNC = trap, STYPE = bigint, INITCOND = 0)""")
    definitions = read_definitions(a)
    with pytest.raises(RequestRefused, match="lacks a right") as refusal:
        restore(a, file)
    assert "as root" in refusal.value.remedy

    restore(a, file, as_root=True)
    gateways.settle(a, b)

    assert (read(a), read(b)) == before
    assert a.execute("SELECT seen FROM room WHERE id = 3") == [(writer,)]
    assert a.execute("SELECT nextval('voucher_id_seq')") == [(3,)]
    assert read_definitions(a) == definitions
    wait_until(lambda: not a.execute("SELECT 1 FROM pg_proc WHERE proname ^@ 'hsmx_restore'"))


@pytest.mark.usefixtures("any_size")
def test_ordinary_role_writes_the_tables_that_only_a_superuser_could(gateways: TwoGateways, file: Path) -> None:
    a, b = gateways.a, gateways.b
    back_up(a, file)
    before = read(a, (*SHARED, *LOCAL)), read(b)
    a.execute(f"""{CHANGES}; DELETE FROM licence; REASSIGN OWNED BY {OWNER} TO postgres;
        ALTER TABLE licence ENABLE ROW LEVEL SECURITY, ADD CHECK (current_user <> 'postgres')""")
    definitions = read_definitions(a), a.execute("TABLE pg_roles")
    a.execute("""
        CREATE FUNCTION public.audit() RETURNS event_trigger LANGUAGE plpgsql
            AS $$ BEGIN ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user); END $$;
        CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION public.audit();
        CREATE EVENT TRIGGER rewrites ON table_rewrite EXECUTE FUNCTION public.audit();
        ALTER EVENT TRIGGER rewrites ENABLE ALWAYS""")

    restore(a, file, local=True, as_root=True)
    enabled = dict(a.execute("SELECT evtname, evtenabled FROM pg_event_trigger"))
    assert (enabled["audit"], enabled["rewrites"]) == ("O", "A")
    a.execute("DROP EVENT TRIGGER audit; DROP FUNCTION public.audit CASCADE")
    gateways.settle(a, b)

    assert (read(a, (*SHARED, *LOCAL)), read(b)) == before
    assert (read_definitions(a), a.execute("TABLE pg_roles")) == definitions


@pytest.mark.parametrize("awaited", ["undeclared", "alembic_version"], ids=["after its lock", "before its lock"])
def test_backup_gives_way_to_a_replicated_truncate_and_begins_again(
    gateways: TwoGateways, file: Path, awaited: str
) -> None:
    a, b = gateways.a, gateways.b
    with ThreadPoolExecutor(1) as pool, b.server.connect(autocommit=False) as delay:
        delay.execute(f"LOCK {awaited}")  # pg_dump waits here, and has locked the older tables
        backup = pool.submit(back_up, b, file)
        wait_until(lambda: bool(b.execute("SELECT 1 FROM pg_locks WHERE NOT granted")))
        a.execute("TRUNCATE ONLY note; INSERT INTO note VALUES (2, 'refilled')")
        gateways.settle(a, b)
    backup.result()
    assert not restore(a, file).written


def test_backup_travels_through_pipes_although_the_app_prints(gateways: TwoGateways, tmp_path: Path) -> None:
    a = gateways.a
    (tmp_path / "talking.py").write_text(f"""if True:
        import atexit, flask, sqlalchemy
        from flask_hsmx_cluster import HSMXCluster
        print("Starting", flush=True); print("Started"); atexit.register(print, "Ended")
        app = flask.Flask("host")
        engine = sqlalchemy.create_engine({get_url(a.server)!r})
        HSMXCluster(app, engine, permission=bool, firmware_version="1", scope={{"note": "shared"}})""")
    command = [sys.executable, "-m", "flask", "--app", tmp_path / "talking.py", "cluster", "database"]
    taken = subprocess.run([*command, "backup", "-"], capture_output=True, check=True)
    assert b"The backup is in the standard output" in taken.stderr
    before = read(a)
    a.execute("DELETE FROM note")
    assert "Add --yes" in make_command(get_url(a.server))("restore", "-", input=taken.stdout).stderr
    a.execute("UPDATE hsmx_cluster.node SET peer_id = ''")  # in a pair, the command would ask the agent
    subprocess.run([*command, "restore", "-", "--yes"], input=gzip.compress(taken.stdout), check=True)
    assert read(a) == before


@pytest.mark.usefixtures("agent")
def test_commands_work_under_an_sql_commenter_and_with_a_date_as_name(
    gateways: TwoGateways, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Commenting(psycopg.Cursor):
        """Like OpenTelemetry's cursor, it takes every statement for a text."""

        def execute(self, query: Any, *arguments: Any, **options: Any) -> Any:
            return super().execute(f"{query} /*db_driver='psycopg'*/", *arguments, **options)

    monkeypatch.setattr(psycopg, "connect", partial(psycopg.connect, cursor_factory=Commenting))
    monkeypatch.chdir(tmp_path)
    command = make_command(get_url(gateways.a.server))
    assert f"of the database {DATABASE}." in command("backup", "20261230").stdout
    restored = command("restore", "20261230", "--yes").stdout
    assert f"In the database {DATABASE}:" in restored
    assert "those of the backup already" in restored
    connect(gateways.a.server.dsn).close()  # as `database prepare` does


def test_backup_that_is_damaged_or_does_not_fit_changes_nothing(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    back_up(a, file)
    a.execute(CHANGES)
    changed = read(a)
    whole = file.read_bytes()
    for damaged, reason in (
        (whole[:-1], "checksum"),
        (whole.replace(b"a cycle", b"a cyclo"), "checksum"),
        (whole[:60], "pg_restore has failed"),
        (b"", "is empty"),
        (b"DELETE FROM voucher;\n" * 50, "not a dump"),
    ):
        file.write_bytes(damaged)
        with pytest.raises(RequestRefused, match=reason):
            restore(a, file)
    file.write_bytes(whole)
    for change, undo, reason in (
        ("CREATE TABLE more () INHERITS (note)", "DROP TABLE more", "lacks the table more"),
        ("ALTER TABLE licence RENAME TO key", "ALTER TABLE key RENAME TO licence", "has the table public.licence"),
        ("ALTER TABLE licence ADD more int", "ALTER TABLE licence DROP more", "^The backup lacks .* licence: more.$"),
        (
            "ALTER TABLE licence RENAME id TO number",
            "ALTER TABLE licence RENAME number TO id",
            "backup lacks these columns of the table licence: number. This database lacks .* licence: id.$",
        ),
        ("UPDATE alembic_version SET version_num = 'r2'", "SELECT", "revision r1, but this database has r2"),
    ):
        a.execute(change)
        with pytest.raises(RequestRefused, match=reason):
            restore(a, file, local=True)
        a.execute(undo)
    with pytest.raises(RequestRefused, match="does not accept writes"):
        restore(gateways.b, file, local=True)
    assert read(a) == changed


def test_restore_gives_up_on_a_lock_and_at_the_end_of_the_lease(
    gateways: TwoGateways, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = gateways.a
    back_up(a, file)
    a.execute(f"{CHANGES}; ALTER SEQUENCE voucher_id_seq RESTART")
    changed = read(a, (*SHARED, "(SELECT last_value, is_called FROM voucher_id_seq)"))
    definitions = read_definitions(a)
    monkeypatch.setattr(restoring, "LOCK_TIMEOUTS", ("100ms",) * 2)
    monkeypatch.setattr(restoring, "LOCK_PAUSE_S", 0)
    with a.server.connect(autocommit=False) as reader:
        reader.execute("SELECT FROM voucher")
        with pytest.raises(RequestRefused, match="keeps the tables locked"):
            restore(a, file)

    write = restoring.BackupDifference.write

    def write_and_lose_the_lease(difference: restoring.BackupDifference) -> None:
        write(difference)
        if str(difference.table) == "voucher":  # the last one
            write_fence.revoke_lease(a.connection)

    monkeypatch.setattr(restoring.BackupDifference, "write", write_and_lose_the_lease)
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        restore(a, file)
    assert read(a, (*SHARED, "(SELECT last_value, is_called FROM voucher_id_seq)")) == changed
    assert read_definitions(a) == definitions


def test_killed_restore_changes_nothing_and_frees_its_locks(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    back_up(a, file)
    a.execute(CHANGES)
    # The restore gets stuck in its last table, when the others are written.
    a.execute("""
        ALTER TABLE voucher ADD CHECK (current_setting('application_name') !~ '^flask' OR pg_sleep(600)::text = '')""")
    changed = read(a)
    definitions = read_definitions(a)
    code = f"from {__name__} import *; restoring.restore_backup(Login(sys.argv[1]), Path(sys.argv[2]), SCOPE)"
    sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    with subprocess.Popen([sys.executable, "-c", code, get_url(a.server), file]) as process:
        try:
            wait_until(lambda: bool(a.connection.execute(sleeping).rowcount))
        finally:
            process.kill()
    wait_until(lambda: not a.connection.execute(sleeping).rowcount)
    assert read(a) == changed
    assert read_definitions(a) == definitions


def test_passive_gateway_takes_no_backup_while_a_new_table_is_not_copied(gateways: TwoGateways, file: Path) -> None:
    a, b = gateways.a, gateways.b
    a.execute("CREATE TABLE tip (id int); INSERT INTO tip VALUES (1); ALTER PUBLICATION hsmx_cluster ADD TABLE tip")
    b.execute("CREATE TABLE tip (id int CHECK (id > 1))")  # the copy keeps failing
    b.execute("ALTER SUBSCRIPTION hsmx_cluster REFRESH PUBLICATION")
    assert "still copying" in make_command(get_url(b.server))("backup", file).stderr


@pytest.mark.parametrize(
    "stop",
    [
        "ALTER TABLE note ADD CHECK (id < 2)",
        pytest.param("ALTER SUBSCRIPTION hsmx_cluster_bulk DISABLE", marks=pytest.mark.thorough),
        pytest.param("BEGIN; LOCK note IN SHARE MODE", marks=pytest.mark.thorough),
    ],
)
def test_passive_gateway_takes_no_backup_while_a_stream_is_stopped(
    gateways: TwoGateways, file: Path, stop: str
) -> None:
    a, b = gateways.a, gateways.b
    with b.server.connect() as session:
        session.execute(stop)
        a.execute("INSERT INTO note VALUES (2, 'newer')")
        wait_until(lambda: not archive._has_present_rows(b.connection))
        assert "does not receive" in make_command(get_url(b.server))("backup", file).stderr
        assert not file.exists()
        assert make_command(get_url(b.server))("backup", file, "--force").exit_code == 0
    back_up(a, file)


def test_old_rows_come_back_despite_checks_that_they_never_had_to_pass(gateways: TwoGateways, file: Path) -> None:
    a, b = gateways.a, gateways.b
    for gateway in (a, b):
        gateway.execute("ALTER TABLE log ADD CONSTRAINT recent CHECK (id > 1) NOT VALID")
    back_up(a, file)
    before = read(a), read(b)
    a.execute("DELETE FROM log; DELETE FROM ONLY note")
    gateways.settle(a, b)
    a.execute("ALTER TABLE note ADD CONSTRAINT steady CHECK (text <> 'new')")
    with pytest.raises(psycopg.errors.CheckViolation, match="steady"):
        restore(a, file)
    a.execute("ALTER TABLE note DROP CONSTRAINT steady")
    definitions = read_definitions(a)

    restore(a, file)
    gateways.rejoin(b, a, ForkPoint(1, "0/0", "0/0"), stalled={"hsmx_cluster_bulk"})  # as the agent does
    gateways.settle(a, b)

    assert (read(a), read(b)) == before
    assert read_definitions(a) == definitions


def test_failed_backup_keeps_the_former_file(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    command = make_command(get_url(a.server))
    file.write_text("of yesterday")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    assert signal.getsignal(signal.SIGXFSZ) == signal.SIG_IGN
    resource.setrlimit(resource.RLIMIT_FSIZE, (5000, limits[1]))  # writes fail as on a full disk
    try:
        assert "hotel.dump cannot be written" in command("backup", file).stderr
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert "not a regular file" in command("backup", file.parent).stderr
    a.execute(f"REVOKE SELECT ON log_2, voucher_id_seq FROM {OWNER}")
    cure = f"GRANT SELECT ON log_2 TO {OWNER}; GRANT SELECT ON voucher_id_seq TO {OWNER}"
    assert cure in command("backup", file).stderr
    a.execute("UPDATE hsmx_cluster.node SET copying = true")
    assert "still copying" in command("backup", file).stderr
    assert [path.read_text() for path in file.parent.iterdir()] == ["of yesterday"]


@pytest.mark.usefixtures("agent")
def test_commands_log_in_with_the_apps_password_and_keep_it_out_of_arguments(
    gateways: TwoGateways, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = gateways.a
    a.execute(f"ALTER ROLE {OWNER} PASSWORD 'p@ss word'; GRANT {BY_PASSWORD} TO {OWNER}")
    started = []
    popen = subprocess.Popen
    monkeypatch.setattr(subprocess, "Popen", lambda words, **options: started.append(words) or popen(words, **options))
    assert "as the app's system user" in make_command(get_url(a.server))("backup", file).stderr
    command = make_command(get_url(a.server, login=f"{OWNER}:p%40ss%20word"))
    reply = json.loads(command("backup", file, "--json").stdout)
    assert reply == {"file": str(file), "bytes": file.stat().st_size, "database": DATABASE}
    a.execute("UPDATE voucher SET price = 2")

    assert command("restore", file, input="n\n").exit_code == 1
    assert "does not exist" in command("restore", file.with_name("other"), "--yes").stderr
    for wrong in ((file, 1), (file, file), (file, "--all"), (file, "--on", "b"), (1, "--local")):
        assert command("restore", *wrong, "--yes").exit_code == 2
    assert "voucher: 2 inserted, updated or deleted" in command("restore", file, input="y\n").stdout
    assert [Path(words[0]).name for words in started] == ["pg_dump", "pg_restore"]
    assert "p@ss" not in str(started)
