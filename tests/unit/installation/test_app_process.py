"""The host's jobs run neither in the hook runner nor in a command, and the host's code never runs as root."""

import fcntl
import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster, extension
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.firewall.host_app import HostFirewall
from flask_hsmx_cluster.history.support_file import find_app_secrets
from flask_hsmx_cluster.installation.app_process import AppProcess
from flask_hsmx_cluster.installation.app_proxy import Answers, make_proxy_app
from flask_hsmx_cluster.replication.scope.host_app import host_database
from flask_hsmx_cluster.services.config import RUNNER_FD
from tests.support.waiting import within

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
#: ``flask`` on a machine whose web server runs as nobody.
PROGRAM = """
import atexit, fcntl, os, pathlib, click, flask.cli
import gzip  # while this is root, because Python may lie in root's home
from concurrent.futures import ThreadPoolExecutor
from flask_hsmx_cluster import HSMXCluster, signals
from flask_hsmx_cluster.core.web.event_feed import EventFeed
from flask_hsmx_cluster.installation import unit, web_app

unit.SYSTEMD = pathlib.Path("/")
web_app.read_installed = lambda: web_app.WebApp(65534, (65534,), "/")
EventFeed.read = lambda *_: ([{"at": "now", "kind": "active", "text": "Active"}], 1)
HSMXCluster.role = lambda _: "active"
pool = ThreadPoolExecutor(1)

def report(*_, **__):
    print("users", *set(os.getresuid() + os.getresgid()), "direct", job(), "scheduled", pool.submit(job).result())

def create_app():
    global job
    assert os.environ["FLASK_RUN_FROM_CLI"], "the manual tells hosts to elect no scheduler where this is set"
    app = flask.Flask("site")
    app.cli.add_command(click.Group("cluster", [click.Command("own", callback=report)]))
    cluster = HSMXCluster(app, permission=bool, firmware_version="6.0")
    job = cluster.on_active_gateway(lambda: True)
    cluster.health_check("own thread", lambda: ThreadPoolExecutor().submit(job).result() is True)
    signals.became_active.connect(report, app)
    pool.submit(print, "loaded").result()
    os.write(2, f"loaded by {os.getuid()}.".encode())
    atexit.register(print, "exit handler")
    if "LOCK" in os.environ:
        fcntl.flock(os.open(os.environ["LOCK"], os.O_RDONLY), fcntl.LOCK_EX)
    return app

flask.cli.FlaskGroup(create_app=create_app).main()
"""
CLUSTER = [sys.executable, "-c", PROGRAM, "cluster"]


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(
    ("command", "seen"),
    [("watch --once", "users 65534 direct True scheduled None"), ("own", "users 0 direct True scheduled True")],
)
def test_only_the_hosts_own_command_runs_its_code_as_root_and_its_scheduled_jobs(command: str, seen: str) -> None:
    lines = subprocess.check_output([*CLUSTER, *command.split()], text=True, timeout=120).splitlines()
    assert [lines.count(line) for line in ("loaded", seen, "exit handler")] == [1, 1, 1], lines


@pytest.mark.slow
@needs_root
def test_root_writes_its_own_files_and_the_app_stays_out_of_the_output(tmp_path: Path) -> None:
    printed = subprocess.check_output([*CLUSTER, "support", "--json", "--output", "file"], cwd=tmp_path, timeout=120)
    assert (tmp_path / json.loads(printed)["file"]).stat().st_uid == 0


@pytest.mark.slow
def test_the_hook_runner_keeps_neither_the_apps_threads_nor_its_locks(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    ours.settimeout(120)
    variables = {**os.environ, RUNNER_FD: str(theirs.fileno()), "LOCK": f"{tmp_path}/lock"}
    with (
        (tmp_path / "lock").open("w") as lock,
        subprocess.Popen([*CLUSTER, "hooks"], pass_fds=[theirs.fileno()], env=variables) as loader,
        ours,
    ):
        theirs.close()
        runner = json.loads(ours.recv(4096))["pid"]
        assert within(60, lambda: all(len(os.listdir(f"/proc/{pid}/task")) == 1 for pid in (loader.pid, runner)))
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        ours.send(json.dumps({"id": 1, "number": 0, "limit_s": 60, "told": None}).encode())
        assert json.loads(ours.recv(4096))["error"] == ""
        os.kill(runner, signal.SIGKILL)
        loader.wait(60)


@pytest.mark.own_process
def test_a_command_gets_the_same_from_the_proxy_as_from_the_app() -> None:
    def describe() -> list[object]:
        state, database = extension.state(), host_database()
        return [
            replace(state.config, firmware_version=state.config.firmware()),
            state.agent_config(),
            (database.url(), database.declared().scope, database.coverage()),
            [rules() for rules in state.part(HostFirewall).rule_functions],
            {"a-session-key", "a-password"} & find_app_secrets(),
        ]

    app = Flask("site")
    app.config.update(
        SECRET_KEY="a-session-key",
        HSMX_CLUSTER_DATABASE_URL="postgresql://web:a-password@localhost/hotel",
        HSMX_CLUSTER_DHCP_UPLINK="eth3",
        HSMX_CLUSTER_SERVICES=[{"name": "DHCP", "unit": "kea.service"}],
        HSMX_CLUSTER_HOOKS=[{"name": "relay", "step": "after_active", "command": ["/bin/true"]}],
        HSMX_CLUSTER_FILES=[{"name": "portal", "path": "/srv/portal"}],
    )
    cluster = HSMXCluster(app, permission=bool, firmware_version=lambda: "6.0", scope={"voucher": "shared"})
    cluster.firewall_rules(lambda: [{"protocol": "tcp", "port": 80}])
    with app.app_context():
        expected = describe()
        child = AppProcess(Answers(lambda: os._exit(1)), prints=False, is_program=False)
    with closing(child), make_proxy_app(child).app_context():
        assert describe() == expected
        with pytest.raises(ConfigError, match="ended without an answer"):
            child.ask(Answers.load)


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("command", ["", "stauts", "--json status"])
def test_a_mistake_does_not_load_the_app_as_root(command: str) -> None:
    result = subprocess.run([*CLUSTER, *command.split()], capture_output=True, text=True, timeout=120, check=False)
    assert "Usage:" in result.stdout + result.stderr
    assert "loaded by 65534." in result.stderr
    assert "loaded by 0." not in result.stderr


ELECTED = """
import fcntl, os, socket, threading
from flask_hsmx_cluster import hooks
from flask_hsmx_cluster.host import scheduled_jobs

bound = socket.create_server(("127.0.0.1", 0))
address, pair = bound.getsockname(), socket.socketpair()
files = [open(name, "w") for name in "abc"]
for lock, file in zip((fcntl.flock, fcntl.lockf, fcntl.flock), files):
    lock(file, fcntl.LOCK_EX)
os.set_inheritable(files[2].fileno(), True)
hooks.START_UP_TIMEOUT_S = 60
scheduled_jobs.guarded.add("charge")
scheduled_jobs.skip_in_background(logs=True)
(warming := threading.Lock()).acquire()
threading.Timer(0.1, lambda: ([scheduled_jobs.is_skipped("charge") for _ in range(2)], warming.release())).start()
%s()
socket.create_server(address)
pair[0].send(b"still connected")
print(warming.acquire(timeout=30), *("lock:" in open(f"/proc/self/fdinfo/{file.fileno()}").read() for file in files))
"""


@pytest.mark.slow
@pytest.mark.parametrize("call", ["hooks.leave_threads_behind", "scheduled_jobs.resign_if_skipping"])
def test_the_election_is_released_and_start_up_work_finishes(tmp_path: Path, call: str) -> None:
    command = [sys.executable, "-c", ELECTED % call]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert result.stdout == "True False False True\n", result.stderr
    assert result.stderr.count("charge is skipped") == 1


@pytest.mark.own_process
def test_a_command_ends_an_app_with_lasting_threads_in_silence(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(f"{AppProcess.__module__}._serve", lambda *_: time.sleep(120))
    monkeypatch.delattr("os.pidfd_open", raising=False)  # as in conda-forge's Python
    with closing(AppProcess(None, prints=False, is_program=False)) as child:
        child.exit_timeout_s = 0
    child.close()
    with pytest.raises(ChildProcessError):
        os.waitpid(child._pid, os.WNOHANG)
    assert (caplog.text, capfd.readouterr().err) == ("", "")
