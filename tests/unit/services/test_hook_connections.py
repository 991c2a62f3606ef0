"""The forks that call hooks and checks don't share the app's database connections."""

import subprocess
import sys
from pathlib import Path

APP = """
import json, os, socket, sys
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import create_engine
from flask_hsmx_cluster import HSMXCluster, extension
from flask_hsmx_cluster.hooks import HookRunner

url = sys.argv[1]
app = Flask("firmware")
app.config.update(
    SECRET_KEY="key", HSMX_CLUSTER_FIRMWARE_VERSION="6.0", SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_BINDS={"log": url}
)
db = SQLAlchemy(app)
plain = create_engine(url)
cluster = HSMXCluster(app, plain, allow_unprotected=True)

def use_connections():
    for engine in (plain, *db.engines.values()):
        with engine.connect() as connection:
            assert connection.info.setdefault("opened by", os.getpid()) == os.getpid()

cluster.health_check("database", use_connections)
agent, runner = socket.socketpair(type=socket.SOCK_SEQPACKET)
if os.fork():
    runner.close()
    agent.recv(4096)
    agent.send(json.dumps({"id": 1, "number": 0, "limit_s": 60, "told": None}).encode())
    sys.exit(json.loads(agent.recv(4096))["error"] or 0)
agent.close()
with app.app_context():
    use_connections()
    HookRunner(app, extension.state().hooks, runner).serve()
"""


def test_a_call_does_not_get_a_connection_that_the_app_opened_at_its_start(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", APP, f"sqlite:///{tmp_path}/db"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
