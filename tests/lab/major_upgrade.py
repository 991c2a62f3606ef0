"""Runs Debian's ``pg_upgradecluster`` on a gateway of the lab, with this machine's own clusters out of its sight."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from sample_app.lab import Gateway
from sample_app.lab.postgres import binaries
from sample_app.lab.privileges import GROUP, POSTGRES_UID

OLDER = binaries()
NEWER = os.environ.get("HSMX_NEWER_POSTGRES", "")
needs_newer_postgres = pytest.mark.skipif(
    not NEWER or not shutil.which("pg_upgradecluster"),
    reason="HSMX_NEWER_POSTGRES must name the bin directory of a newer PostgreSQL",
)
# The lab's server becomes Debian's cluster "main", is upgraded, and gets its configuration back into its directory.
_SCRIPT = r"""
major() { "$1/postgres" -V | sed -E 's/[^0-9]*([0-9]+).*/\1/'; }
from=$(major "$OLDER") to=$(major "$NEWER")
sed -E "s/^postgres:x:[0-9]+:[0-9]+/postgres:x:$OWNER/" /etc/passwd >passwd
sed -E "s/^postgres:x:[0-9]+/postgres:x:${OWNER#*:}/" /etc/group >group
mount --bind passwd /etc/passwd
mount --bind group /etc/group
mkdir -p programs/$from
mount --bind "$OLDER/.." programs/$from
ln -sfn "$NEWER/.." programs/$to
mount --rbind programs /usr/lib/postgresql
mount -t tmpfs none /run
mkdir /run/postgresql
for directory in /etc/postgresql /var/lib/postgresql /var/log/postgresql /run/postgresql; do
    mount -t tmpfs none $directory
    chown $OWNER $directory
done
trap 'for version in $from $to; do pg_ctlcluster $version main stop 2>/dev/null || true; done' EXIT
mv data old
# PostgreSQL 18 has checksums by default, and Debian 12's tool cannot turn them off.
setpriv --reuid ${OWNER%:*} --regid ${OWNER#*:} --clear-groups "$OLDER/pg_checksums" --enable --no-sync old || true
pg_createcluster --datadir "$PWD/old" --socketdir "$PWD" --port 5432 $from main
pg_upgradecluster --method $METHOD -v $to --no-start $from main "$PWD/data" || { rm -rf data; mv old data; exit 1; }
cp -p /etc/postgresql/$to/main/*.conf data
sed -i -E '/^(data_directory|hba_file|ident_file|external_pid_file|include_dir)/d' data/postgresql.conf
"""


def upgrade_postgres(gateway: Gateway, method: str) -> None:
    """Upgrade a gateway's server, and start the new one."""
    server = gateway.postgres_in_place()
    server.stop()
    environment = {
        "OLDER": str(OLDER),
        "NEWER": NEWER,
        "METHOD": method,
        "OWNER": f"{POSTGRES_UID}:{GROUP}",
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
        "LANG": "C.UTF-8",
    }
    log = Path(server.directory, "upgrade.log")
    with log.open("w") as output:  # not a pipe, which the servers would inherit
        command = gateway.namespace.command("unshare", "--mount", "sh", "-euc", _SCRIPT)
        done = subprocess.run(command, cwd=server.directory, env=environment, stdout=output, stderr=output, timeout=300)
    assert done.returncode == 0, log.read_text()
    assert "ERROR" not in log.read_text()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HSMX_LAB_POSTGRES", NEWER)
        server.start()
