"""The host's app under gevent, and on an imitated macOS or Windows. Each test needs a process of its own."""

import subprocess
import sys
from pathlib import Path

import pytest

from .real_agent import RealAgent

APP = """
import sys
from flask import Flask
from flask_hsmx_cluster import HSMXCluster

app = Flask("firmware")
app.config.update(SECRET_KEY="x", TESTING=True, HSMX_CLUSTER_FIRMWARE_VERSION="5", HSMX_CLUSTER_STATE_DIR=sys.argv[1])
cluster = HSMXCluster(app, permission=lambda action: True)
"""
WITHOUT_AGENT = """
assert cluster.role() == "unknown"
for path in ("", "api/status", "health", "metrics"):
    assert app.test_client().get("/network/cluster/" + path).status_code == 503, path
assert app.test_cli_runner().invoke(args="cluster --help", catch_exceptions=False).exit_code == 0
assert "not running" in app.test_cli_runner().invoke(args="cluster status", catch_exceptions=False).output
"""
#: What Python has only on Linux, and what Windows lacks besides.
MACOS = {
    "time": "CLOCK_BOOTTIME",
    "select": "epoll EPOLLIN",
    "os": "EFD_NONBLOCK O_PATH eventfd eventfd_read eventfd_write memfd_create pidfd_open pipe2",
    "socket": "AF_NETLINK AF_PACKET IP_TRANSPARENT NETLINK_ROUTE PACKET_HOST PACKET_OUTGOING SOCK_CLOEXEC "
    "SOCK_NONBLOCK SO_BINDTODEVICE SO_PEERCRED SO_PRIORITY",
}
WINDOWS = {
    "time": "clock_gettime",
    "select": "poll POLLIN",
    "os": "O_CLOEXEC O_DIRECTORY O_NOCTTY O_NOFOLLOW O_NONBLOCK WNOHANG chown fchown fork geteuid getuid killpg setsid",
    "socket": "AF_UNIX MSG_DONTWAIT",
    "signal": "SIGALRM SIGCONT SIGHUP SIGKILL SIGPIPE SIGSTOP SIGUSR1 SIGXFSZ pthread_sigmask setitimer",
}


def hide(names: dict[str, str]) -> str:
    """Return code that removes names from the standard library, also for the libraries that are loaded later."""
    return "".join(
        f"import {module}\nvars({module}).pop({name!r}, None)\n" for module in names for name in names[module].split()
    )


def run(code: str, state_dir: Path) -> None:
    done = subprocess.run([sys.executable, "-c", code, state_dir], capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_the_app_and_the_simulated_pair_work_on_macos(tmp_path: Path) -> None:
    pair = """
from flask_hsmx_cluster.testing import SimulatedPair
with SimulatedPair(app, backup_link=True) as pair:
    assert not pair.a.status()["alarms"]
    pair.fail_over()
    pair.b.power_off()
    assert cluster.role() == "active"
    pair.reset()
    for path in ("", "events", "history", "history/support"):
        assert app.test_client().get("/network/cluster/" + path).status_code == 200, path
"""
    run(hide(MACOS) + APP + WITHOUT_AGENT + pair, tmp_path)


@pytest.mark.slow
def test_the_app_works_on_windows_even_if_it_calls_simulate(tmp_path: Path) -> None:
    modules = """
import sys
os.environ["USERNAME"] = "anna"
sys.modules.update(dict.fromkeys(("fcntl", "pwd", "grp", "resource", "termios")))
"""
    libraries = "import asyncio, random, psycopg\n"  # these find out otherwise on which system they run
    simulate = "from flask_hsmx_cluster.testing import simulate\nassert simulate(app) is None\n"
    run(hide(MACOS) + libraries + hide(WINDOWS) + modules + APP + simulate + WITHOUT_AGENT, tmp_path)


def test_greenlets_ask_the_agent_at_once_in_an_app_that_was_loaded_before_gevent(
    tmp_path: Path, paired: RealAgent
) -> None:
    visitors = """
app.test_client().get("/network/cluster/static/cluster.css")
import gevent.monkey
gevent.monkey.patch_all()
roles = [gevent.spawn(cluster.role) for _ in range(6)]
pages = [gevent.spawn(app.test_client().get, "/network/cluster/role") for _ in range(6)]
assert {role.get() for role in roles} | {page.get().text.strip() for page in pages} == {"active"}
"""
    patient = "from flask_hsmx_cluster.host import role_cache; role_cache.TIMEOUT_S = 60"  # for a busy machine
    run(patient + APP + visitors, tmp_path)
