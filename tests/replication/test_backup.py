"""``flask cluster database backup`` and ``restore``, as the app's own role on a running pair."""

from __future__ import annotations

import json
import os
import resource
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.backup import archive
from flask_hsmx_cluster.replication.backup import restore as restoring
from flask_hsmx_cluster.replication.backup.archive import write_backup
from flask_hsmx_cluster.replication.backup.login import Login
from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.failover.promotion import DivergencePoint
from flask_hsmx_cluster.replication.prepare import access
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import archived_copies, publication_checks
from sample_app.lab.postgres import PostgresServer, binaries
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


def back_up(gateway: Gateway, file: Path) -> None:
    with closing(Login(get_url(gateway.server))) as login:
        write_backup(login, file)


def restore(gateway: Gateway, file: Path, local: bool = False, database: str = DATABASE) -> dict[str, int]:
    with closing(Login(get_url(gateway.server, database))) as login:
        return restoring.restore_backup(login, file, SCOPE, local)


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
    lines = run_program(gateway, "pg_dump", "--schema-only").splitlines()
    return [line for line in lines if not line.startswith("\\")]  # a random key


def make_command(url: str) -> Callable[..., Result]:
    app = Flask("host")
    app.config["HSMX_CLUSTER_FIRMWARE_VERSION"] = "1"
    scope = {"voucher": "shared", "room": "shared", "log": "bulk"}
    HSMXCluster(app, sa.create_engine(url), allow_unprotected=True, scope=scope)
    return lambda *words, **options: app.test_cli_runner().invoke(
        args=["cluster", "database", *map(str, words)], **options
    )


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
    written = restore(a, file)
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
    assert restore(a, file) == {}


def test_rows_that_have_exchanged_unique_values_keep_their_local_columns_and_children(
    gateways: TwoGateways, file: Path
) -> None:
    a = gateways.a
    back_up(a, file)
    before = read(a, ("room", "voucher", "licence")), read(gateways.b)
    a.execute("UPDATE room SET position = -position; UPDATE room SET position = 4 + position")
    assert restore(a, file) == {"room": 2}
    gateways.settle(a, gateways.b)
    assert (read(a, ("room", "voucher", "licence")), read(gateways.b)) == before


def test_local_row_that_would_lose_its_parent_stops_the_restore_unless_local_data_is_restored_too(
    gateways: TwoGateways, file: Path
) -> None:
    a, b = gateways.a, gateways.b
    everything = (*SHARED, *LOCAL, "room")
    back_up(a, file)
    before = read(a, everything), read(b, everything)
    a.execute("""
        INSERT INTO room (position) VALUES (4); UPDATE licence SET room = 4; UPDATE room SET seen = 'later';
        UPDATE setting SET value = 'later'; INSERT INTO undeclared VALUES ('later')""")
    changed = read(a, everything)
    refused = make_command(get_url(a.server))("restore", file, "--yes")
    assert refused.exit_code == 1
    assert "rows of licence would refer to nothing. Key (room)=(4)" in refused.stderr
    assert read(a, everything) == changed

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


def test_plain_dump_of_a_gateway_can_be_taken_and_restored(gateways: TwoGateways, file: Path) -> None:
    a = gateways.a
    run_program(gateways.b, "pg_dump", "--format=custom", f"--file={file}")
    run_program(a, "pg_dump", "--format=custom", f"--file={file}")
    before = read(a)
    a.execute(CHANGES)
    changed = read(a)
    cut = file.with_name("cut")
    cut.write_bytes(file.read_bytes()[:-300])
    with pytest.raises(RequestRefused, match="pg_restore has failed"):
        restore(a, cut)
    assert read(a) == changed
    restore(a, file)
    assert read(a) == before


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
        (b"", "pg_restore has failed"),
        (b"DELETE FROM voucher;\n" * 50, "pg_restore has failed"),
    ):
        file.write_bytes(damaged)
        with pytest.raises(RequestRefused, match=reason):
            restore(a, file)
    file.write_bytes(whole)
    for change, undo, reason in (
        ("CREATE TABLE more (id int)", "DROP TABLE more", "lacks the table more"),
        ("ALTER TABLE licence RENAME TO key", "ALTER TABLE key RENAME TO licence", "has the table public.licence"),
        ("ALTER TABLE licence ADD more int", "ALTER TABLE licence DROP more", "other columns in the table licence"),
        ("UPDATE alembic_version SET version_num = 'r2'", "SELECT", "revision r1, but this database has r2"),
    ):
        a.execute(change)
        with pytest.raises(RequestRefused, match=reason):
            restore(a, file)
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

    write = restoring.Difference.write

    def write_and_lose_the_lease(difference: restoring.Difference) -> None:
        write(difference)
        if str(difference.table) == "voucher":  # the last one
            write_fence.revoke_lease(a.connection)

    monkeypatch.setattr(restoring.Difference, "write", write_and_lose_the_lease)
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
    gateways.rejoin(b, a, DivergencePoint(1, "0/0", "0/0"), stalled={"hsmx_cluster_bulk"})  # as the agent does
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
    a.execute("CREATE TABLE secret (id int)")
    assert "permission denied for table secret" in command("backup", file).stderr
    a.execute("UPDATE hsmx_cluster.node SET copying = true")
    assert "still copying" in command("backup", file).stderr
    assert [path.read_text() for path in file.parent.iterdir()] == ["of yesterday"]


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
    assert json.loads(command("backup", file, "--json").stdout) == {"file": str(file), "bytes": file.stat().st_size}
    a.execute("UPDATE voucher SET price = 2")

    assert command("restore", file, input="n\n").exit_code == 1
    assert "does not exist" in command("restore", file.with_name("other"), "--yes").stderr
    for wrong in ((file, 1), (file, file), (file, "--all"), (file, "--on", "b"), (1, "--local")):
        assert command("restore", *wrong, "--yes").exit_code == 2
    assert "voucher: 2 inserted, updated or deleted" in command("restore", file, input="y\n").stdout
    assert [Path(words[0]).name for words in started] == ["pg_dump", "pg_restore"]
    assert "p@ss" not in str(started)
