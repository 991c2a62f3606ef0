"""The manual's one command installs two releases, while guests buy vouchers."""

import shlex
from collections.abc import Callable
from pathlib import Path

from tests.machines.firmware import USE_WHEEL, build_firmware
from tests.machines.observation import no_sale_lost
from tests.machines.pair import Gateway, Pair

MIGRATION = """
def upgrade():
    op.add_column("voucher", sa.Column("colour", sa.Text))
    op.create_table("locker", sa.Column("id", sa.Integer, primary_key=True))
"""
MODELS = """
db.Table("locker", db.Column("id", db.Integer, primary_key=True), info={{"cluster": "{kind}"}})
db.metadata.tables["voucher"].append_column(db.Column("colour", db.Text, info={{"cluster": "{kind}"}}))
"""
#: As under cron, neither the app nor its programs can be found.
BARE_ROOT = "env -i PATH=/usr/bin:/bin /opt/firmware/venv/bin/"
COMPLETE = "the pair is upgraded and protected.\n"


def query(gateway: Gateway, statement: str) -> str:
    return gateway.run(f"runuser -u firmware -- psql -Atqd firmware -c {shlex.quote(statement)}").stdout.strip()


def test_one_command_installs_a_migration_and_then_a_release_that_shares_more(
    pair: Pair, tmp_path: Path, report: Callable[[str], None]
) -> None:
    migrating, sharing = (
        pair.build_upgrade_command(
            pair.copy_to_gateways(build_firmware(tmp_path, version, MODELS.format(kind=kind), {"one": MIGRATION}))
        )
        for version, kind in ((2, "local"), (3, "shared"))
    )
    for gateway in pair.gateways.values():
        gateway.run(USE_WHEEL)

    with no_sale_lost(pair, "upgrade with a migration", report):
        first, second = pair.passive, pair.active
        last_line = first.run(BARE_ROOT + migrating, timeout=300).stdout
        assert last_line.endswith(f"Run the command on gateway-{second.name}: {migrating}")
        assert second.run(BARE_ROOT + migrating, timeout=300).stdout.endswith(COMPLETE)
    assert (pair.active, {query(gateway, "TABLE alembic_version") for gateway in (first, second)}) == (first, {"one"})

    first, second = second, first
    query(first, "INSERT INTO locker VALUES (1), (2); UPDATE voucher SET colour = 'blue'")
    query(second, "INSERT INTO locker VALUES (7), (8), (9)")  # more rows, which would bar an ordinary failover
    read = "SELECT (SELECT sum(id) FROM locker), count(colour) FROM voucher"
    hotels = query(first, read)
    with no_sale_lost(pair, "upgrade that shares more", report):
        question = first.run(sharing, check=False, timeout=300)
        assert (question.returncode, pair.active) == (1, second)
        assert "the table public.locker, the column colour of public.voucher" in question.stderr
        first.run(question.stderr.splitlines()[-1].rpartition(": ")[2], timeout=300)
        assert second.run(sharing, timeout=300).stdout.endswith(COMPLETE)
    assert (pair.active, query(first, read), query(second, read)) == (first, hotels, hotels)
    second.run("hsmx-cluster database discard --all --yes")
