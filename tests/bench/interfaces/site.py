"""A real pair of a chosen size, and the ways to use it: commands, SQL and the agents' sockets."""

import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, Lab, LabError
from sample_app.lab.privileges import GROUP, NO_CAPABILITIES, WEB_UID

from .. import former
from ..seller import Seller
from .sizes import Size

FIRMWARE = "firmware"
TREE = "portal"
SALE_INTERVAL_S = 0.1
_COLUMNS = "id serial PRIMARY KEY, name text, cents int, at timestamptz DEFAULT now()"
_PROGRAMS = {
    "python": (sys.executable,),
    "flask": (sys.executable, "-m", "flask"),
    "hsmx-cluster": (sys.executable, "-m", "flask_hsmx_cluster.cli"),
    "patronictl": (str(Path(sys.executable).with_name("patronictl")),),
}


class Site:
    """Two gateways whose processes run.

    :param timeout_s: for each command and each wait.
    """

    def __init__(self, lab: Lab, size: Size, timeout_s: float) -> None:
        self.lab = lab
        self.size = size
        self.timeout_s = timeout_s
        #: A directory that all users may write to.
        self.scratch = lab.directory / "scratch"
        self.scratch.mkdir()
        self.scratch.chmod(0o777)

    def find_roles(self) -> tuple[Gateway, Gateway]:
        """Return the active gateway, and the other one."""
        active = self.wait(lambda: next((each for each in self.lab.gateways if each.role() == "active"), None))
        return active, self.lab.other(active)

    def wait(self, condition: Callable[[], Any], pause_s: float = 0.25) -> Any:
        """Return the condition's first true result. A busy agent or database may fail to answer meanwhile."""
        deadline = time.monotonic() + self.timeout_s
        while time.monotonic() < deadline:
            with contextlib.suppress(ClusterError, psycopg.OperationalError):
                if result := condition():
                    return result
            time.sleep(pause_s)
        raise LabError(f"the wait ran out. {self._describe_trouble()}")

    def wait_until_protected(self) -> None:
        """Wait until commits wait for the passive gateway, and that could take over."""

        def is_protected() -> bool:
            status = self.find_roles()[0].call("status")
            return status["data"]["synchronous"] and status["readiness"]["ready"]

        self.wait(is_protected)

    def run(
        self, gateway: Gateway, line: str, *more: object, uid: int = WEB_UID, capabilities: str = NO_CAPABILITIES
    ) -> subprocess.CompletedProcess[str]:
        """Run a line's words and more arguments as a program of the gateway."""
        program, *words = line.split()
        argv = (*_PROGRAMS.get(program, (program,)), *words, *map(str, more))
        return gateway.run(*argv, uid=uid, capabilities=capabilities, timeout_s=self.timeout_s)

    def require(self, gateway: Gateway, line: str, *more: object, uid: int = WEB_UID) -> str:
        """Run a program that must succeed, and return its output."""
        done = self.run(gateway, line, *more, uid=uid)
        if done.returncode:
            raise LabError(f"exit status {done.returncode}: {done.stdout[-300:]} {done.stderr[-600:]}")
        return done.stdout

    def sql(self, gateway: Gateway, statement: str, user: str = "hsmx") -> list[tuple[Any, ...]]:
        with gateway.postgres_in_place().connect(user=user) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description is not None else []

    def selling(self) -> Seller:
        """Return a client that sells on whichever gateway accepts it."""
        dsns = {each: make_conninfo(each.postgres_in_place().dsn, user="hsmx") for each in self.lab.gateways}
        return Seller(dsns, "INSERT INTO sale (cents) VALUES (%s)", SALE_INTERVAL_S, self.timeout_s)

    def _describe_trouble(self) -> str:
        texts = []
        for gateway in self.lab.gateways:
            with contextlib.suppress(ClusterError):
                status = gateway.call("status")
                found = [*status["readiness"]["reasons"], *(alarm["text"] for alarm in status["alarms"])]
                texts.append(f"{gateway.node_name} is {status['node']['role']}: {' '.join(found)}")
        return " ".join(texts)


@contextlib.contextmanager
def build_site(size: Size, commit: str, timeout_s: float) -> Iterator[Site]:
    """Start two single gateways. The first has the rows and files.

    :param commit: whose package they run; empty for this tree.
    """
    tables = ["sale", "voucher", *(f"item_{number}" for number in range(size.tables - 2))]
    with Lab(sync="switch", backup="switch", app=f"{FIRMWARE}:create_app", lans=1 + size.vlans) as lab:
        if commit:
            former.COMMIT = commit
            former.install(lab)
        site = Site(lab, size, timeout_s)
        for gateway in lab.gateways:
            shutil.copy(Path(__file__).with_name(f"{FIRMWARE}.py"), gateway.directory)
            gateway.environment |= {"FLASK_APP": gateway.app, "FIRMWARE_TABLES": " ".join(tables)}
            gateway.install_postgres()
            server = gateway.postgres_in_place()
            gateway.environment |= {"PGHOST": str(server.directory), "PGUSER": "hsmx"}
            server.start()
            with server.connect(user="hsmx", options="-c synchronous_commit=off") as connection:
                for statement in _build_statements(size, tables, has_rows=gateway is lab.a):
                    connection.execute(statement.encode())
            site.sql(gateway, "ANALYZE", user="postgres")
            if size.files or size.file_mb:
                gateway.declare_files(**{TREE: []})
        for number in range(size.files):
            write_file(locate_file(lab.a, number), os.urandom(1000))
        lab.start()
        yield site


def _build_statements(size: Size, tables: list[str], has_rows: bool) -> Iterator[str]:
    partitioned = tables[-1] if size.partitions else None
    for table in tables:
        yield f"CREATE TABLE {table} ({_COLUMNS}) {'PARTITION BY RANGE (id)' if table == partitioned else ''}"
    for number in range(size.partitions):
        bounds = f"FROM ({number * 10}) TO ({number * 10 + 10})"
        yield f"CREATE TABLE {partitioned}_{number} PARTITION OF {partitioned} FOR VALUES {bounds}"
    for table in tables if has_rows else ():
        rows = {"voucher": size.rows, partitioned: size.partitions * 9}.get(table, 5)
        yield f"INSERT INTO {table} (name, cents) SELECT repeat(md5(n::text), 3), n FROM generate_series(1, {rows}) n"


def locate_file(gateway: Gateway, number: int) -> Path:
    return gateway.files / TREE / f"{number // 100:04}" / f"{number:06}.jpg"


def write_file(path: Path, content: bytes) -> None:
    """Write a file as the app's user would."""
    if not path.parent.exists():
        path.parent.mkdir()
        os.chown(path.parent, WEB_UID, GROUP)
        path.parent.chmod(0o2775)
    path.write_bytes(content)
    os.chown(path, WEB_UID, GROUP)
