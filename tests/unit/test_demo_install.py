"""The demo's script keeps the servers that it installs off, and says how to turn them on."""

import subprocess
from pathlib import Path

from tests.support.marks import needs_a_kernel

SCRIPT = """
mount -t tmpfs none /etc
install -D /dev/null /etc/postgresql-common/createcluster.conf
apt-get() { :; }
source sample_app/install.sh
install_packages absent:openssh-server absent:postgresql absent:rsync
readlink /etc/systemd/system/*
cat /etc/postgresql-common/createcluster.d/hsmx-lab.conf
"""


@needs_a_kernel
def test_each_server_that_is_kept_off_is_named_with_the_way_to_turn_it_on() -> None:
    command = ["unshare", "--mount", "--net", "--propagation=private", "bash", "-ec", SCRIPT]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=True)
    assert done.stdout == "/dev/null\ncreate_main_cluster = false\n"
    assert "systemctl unmask ssh.service; systemctl enable --now ssh.service" in done.stderr
    assert "rm /etc/postgresql-common/createcluster.d/hsmx-lab.conf; pg_createcluster --start" in done.stderr
