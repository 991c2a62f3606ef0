"""A backup by the firmware's own database user, and its way back on a running pair. As docs/operating.md has it."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.storage import archived_copies
from sample_app.lab.postgres import PostgresServer, binaries

from .conftest import DATABASE, OWNER, Pair
from .gateways import SCOPE, TwoGateways

PAGE = Path(__file__).parents[2] / "docs" / "operating.md"
AS_OWNER = f"runuser -u {OWNER} --"
TABLES = ("voucher", "room", "guest", "stay", "setting", "link", "log", "licence")


@pytest.fixture
def gateways(pair: Pair) -> Iterator[TwoGateways]:
    """Two gateways with tables owned by the host. The active one may write, and the passive one is fenced."""
    both = TwoGateways(pair)
    for gateway in (both.a, both.b):
        for name in TABLES:
            gateway.execute(f"ALTER TABLE {name} OWNER TO {OWNER}")
        write_fence.arm(gateway.connection, SCOPE)
        archived_copies.archive_tables(gateway.connection, [("public", "voucher")])
    write_fence.grant_lease(both.a.connection, 1, time.clock_gettime(time.CLOCK_BOOTTIME) + 1000)
    yield both
    both.close()


def _run(server: PostgresServer, command: str, directory: Path) -> None:
    """Run a command as root would: PostgreSQL has no role of that name, and ``runuser`` switches the system user."""
    programs = directory / "programs"
    programs.mkdir(exist_ok=True)
    (programs / "runuser").write_text('#!/bin/sh\nexport PGUSER="$2"\nshift 3\nexec "$@"\n')
    (programs / "runuser").chmod(0o755)
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", command],
        cwd=directory,
        capture_output=True,
        text=True,
        check=False,
        env={
            "PATH": f"{programs}:{binaries()}:/usr/bin:/bin",
            "PGUSER": "root",
            "PGHOST": str(server.directory),
            "PGPORT": str(server.port),
        },
    )
    assert done.returncode == 0, done.stderr


def _commands(heading: str) -> list[str]:
    """Return the commands below a heading of the manual page."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [each.replace("firmware", DATABASE) for each in re.findall(r"```sh\n(.*?)```", section, re.DOTALL)]


def test_host_can_still_back_up_its_database_in_a_cluster(gateways: TwoGateways, tmp_path: Path) -> None:
    """The host's backup is unaware of the cluster's schemas, and may run on either gateway."""
    for gateway in (gateways.a, gateways.b):
        _run(gateway.server, f"{AS_OWNER} pg_dump {DATABASE} >all.sql", tmp_path)
    with gateways.a.server.connect() as connection:
        connection.execute(f"CREATE DATABASE elsewhere OWNER {OWNER}")
    psql = f"{AS_OWNER} psql --dbname=elsewhere"
    clean = f"{psql} --set=ON_ERROR_STOP=1 --command="
    _run(gateways.a.server, f"{psql} <all.sql", tmp_path)
    _run(gateways.a.server, f"{clean}'DROP SCHEMA hsmx_cluster CASCADE'", tmp_path)
    _run(gateways.a.server, f"{clean}'INSERT INTO voucher (id) VALUES (1)'", tmp_path)


def test_rows_restored_from_a_backup_end_up_on_both_gateways(gateways: TwoGateways, tmp_path: Path) -> None:
    a = gateways.a
    b = gateways.b
    backup, restore = _commands("Backup and restore")
    a.execute("""
        INSERT INTO voucher (id, code) VALUES (1, 'of the backup');
        INSERT INTO guest VALUES ('00000000-0000-0000-0000-000000000001', 'Ann');
        INSERT INTO stay (guest, voucher) SELECT id, 1 FROM guest;
        INSERT INTO setting VALUES ('shared', 'colour', 'blue'), ('local', 'colour', 'red');
        INSERT INTO licence VALUES (1, 'of gateway a')""")
    b.execute("INSERT INTO licence VALUES (1, 'of gateway b')")
    _run(a.server, backup, tmp_path)
    a.execute("""
        UPDATE voucher SET code = 'later';
        INSERT INTO voucher (id, code) VALUES (2, 'later still');
        UPDATE setting SET value = 'green';
        DELETE FROM stay""")
    gateways.settle(a, b)
    _run(a.server, restore, tmp_path)
    gateways.settle(a, b)
    for gateway in (a, b):
        assert gateway.execute("SELECT id, code FROM voucher") == [(1, "of the backup")]
        assert gateway.execute("SELECT voucher FROM stay") == [(1,)]
        assert ("shared", "colour", "blue") in gateway.execute("SELECT * FROM setting")
    assert b.execute("SELECT text FROM licence") == [("of gateway b",)]
    with pytest.raises(AssertionError, match="not the active one"):
        _run(b.server, restore, tmp_path)
    assert b.execute("SELECT text FROM licence") == [("of gateway b",)]
