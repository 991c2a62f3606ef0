"""The manual's one command installs two releases, while guests buy vouchers. Then an older backup is restored."""

import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.machines.firmware import USE_WHEEL, build_firmware
from tests.machines.guides import guided
from tests.machines.observation import no_sale_lost
from tests.machines.page import with_values
from tests.machines.pair import Gateway, Pair
from tests.support.waiting import within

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
BARE_ROOT = "env -i PATH=/usr/bin:/bin"
#: As an update button of the app does it. The restart of that unit ends the shell.
IN_APP = "echo 0 >/sys/fs/cgroup/system.slice/firmware.service/cgroup.procs; "
BACKUP = "/var/backups/firmware/hotel.dump"
LOG = "/var/lib/hsmx-cluster-upgrade/log"
COMPLETE = "the pair is upgraded and protected.\n"
#: The app takes its database from its unit, as most do.
USE_VARIABLE = """set -e
cd /opt/firmware
echo 'import os; SQLALCHEMY_DATABASE_URI = os.getenv("DATABASE_URL", SQLALCHEMY_DATABASE_URI)' >>settings.py
sed -i '/^User=/a Environment=DATABASE_URL=postgresql+psycopg://firmware@/firmware?host=/run/postgresql' \\
    /etc/systemd/system/firmware.service
systemctl daemon-reload
"""


def query(gateway: Gateway, statement: str) -> str:
    return gateway.run(f"runuser -u firmware -- psql -Atqd firmware -c {shlex.quote(statement)}").stdout.strip()


def run_loop(pair: Pair, wheel: str) -> str:
    """Run the manual's loop, with the machines' shells in place of ssh. Return what the commands have logged."""
    values, loop = pair.upgrade_cases.blocks("From a script")
    shells = (
        f'*-{name}) {shlex.join(each.shell(*BARE_ROOT.split()))} sh -c "$*";;' for name, each in pair.gateways.items()
    )
    ssh = f"ssh() {{ host=$1; shift; case $host in {' '.join(shells)} esac; }}\n"
    script = ssh + with_values(values, {"WHEEL": wheel}) + loop.text
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


def restore_older_backup(pair: Pair, sold: set[str]) -> None:
    """Follow the manual's recipe for the backup that has these vouchers, and lacks the migration."""
    _backup, restore = pair.recovery.blocks("Backup and restore")
    [recipe] = pair.backup_rules.blocks("An older backup")
    active = pair.active
    assert "For an older backup" in active.run(restore.text, check=False).stderr
    for caller in ("", "runuser -u firmware --"):
        for command in ("backup /tmp/scratch.dump", f"restore {BACKUP} --yes"):
            typed = f"DATABASE_URL=postgresql:///scratch {caller} flask cluster database {command}"
            refused = active.run(f"cd /opt/firmware; {typed}", check=False)
            assert refused.returncode and "DATABASE_URL names the database scratch" in refused.stderr, refused
    assert active.sold() != sold
    assert "In the database firmware:" in active.run(recipe.text, timeout=300).stdout
    assert active.sold() == sold
    assert within(5, lambda: pair.passive.sold() == sold)


def test_one_command_installs_a_migration_and_then_a_release_that_shares_more(
    pair: Pair, tmp_path: Path, report: Callable[[str], None]
) -> None:
    migrating, wheel = (
        pair.copy_to_gateways(build_firmware(tmp_path, version, MODELS.format(kind=kind), {"one": MIGRATION}))
        for version, kind in ((2, "local"), (3, "shared"))
    )
    sharing = pair.build_upgrade_command(wheel)
    pair.wait_until_whole()
    query(pair.active, "INSERT INTO voucher (code, seller_id) SELECT 'before the release', min(id) FROM operator")
    backed_up = pair.active.sold()
    pair.active.run(pair.recovery.blocks("Backup and restore")[0].text)  # that gateway is active again in the end

    with guided(pair, "firmware"):
        for gateway in pair.gateways.values():
            gateway.run(USE_VARIABLE + USE_WHEEL)
        first, second = pair.passive, pair.active
        for title, pauses in (("upgrade with a migration", 1), ("the same upgrade again", 0)):
            with no_sale_lost(pair, title, report):
                assert run_loop(pair, migrating).count("pauses its writes") == pauses
            revisions = {query(gateway, "TABLE alembic_version") for gateway in (first, second)}
            assert (pair.active, revisions) == (first, {"one"})

    first, second = second, first
    query(first, "INSERT INTO locker VALUES (1), (2); UPDATE voucher SET colour = 'blue'")
    query(second, "INSERT INTO locker VALUES (7), (8), (9)")
    read = "SELECT (SELECT sum(id) FROM locker), count(colour) FROM voucher"
    hotels = query(first, read)
    with no_sale_lost(pair, "upgrade that shares more", report):
        question = first.run(sharing, check=False, timeout=300)
        assert (question.returncode, pair.active) == (1, second)
        assert all(f"{name} (" in question.stderr for name in ("locker", "voucher.colour")), question.stderr
        first.run(IN_APP + question.stderr.splitlines()[-1].rpartition(": ")[2], check=False, timeout=300)
        log = first.run(f"flock {LOG} cat {LOG}", timeout=300).stdout
        assert log.endswith(f"Run the command on gateway-{second.name}: {sharing}"), log
        assert second.run(sharing, timeout=300).stdout.endswith(COMPLETE)
    assert (pair.active, query(first, read), query(second, read)) == (first, hotels, hotels)
    restore_older_backup(pair, backed_up)
