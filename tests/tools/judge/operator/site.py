"""The lab's pair, and what an operator can do at it. The judge stands in for systemd."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

import psycopg

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, Lab, LabError
from sample_app.lab.forming import create, ends, join
from sample_app.lab.gateway import lose_memory
from sample_app.lab.namespace import run
from sample_app.lab.privileges import GROUP, REPOSITORY, WEB_UID
from tests.compatibility.installation import Installation

from . import portal
from .audit import Sight
from .hotel import DOOR_LOG, MONTH_NAMES, Hotel, number_rows
from .schema import define_schema

KEY = "HSMX_CLUSTER_SHARED_TABLES"
#: A command, a start or a takeover gets this long, in seconds.
TIMEOUT_S = 240.0
POLL_S = 0.3
#: What a gateway raises while it starts, stops or changes its role.
TROUBLE = (ClusterError, LabError, psycopg.Error)
#: Slow heartbeats let a busy machine keep its roles.
_TIMING = ("--heartbeat-ms", "400", "--lease-s", "6")
_SET_ASIDE = """SELECT format('SELECT name FROM %I.%I', table_schema, table_name) FROM information_schema.columns
WHERE table_schema ^@ 'hsmx_cluster_aside' AND column_name = 'name'"""
_QUARANTINE = "SELECT new_row ->> 'name' FROM hsmx_cluster.quarantine WHERE new_row ->> 'name' IS NOT NULL"
_PUBLISHED = """SELECT DISTINCT relname FROM pg_publication_rel JOIN pg_class ON pg_class.oid = prrelid
WHERE relnamespace = 'public'::regnamespace"""
_TABLES = """SELECT relname, coalesce(inhparent::regclass::text, '') FROM pg_class
LEFT JOIN pg_inherits ON inhrelid = oid WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p')"""


def until(condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> bool:
    """Wait for a condition, and return whether it came true. A gateway that does not answer is asked again."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(*TROUBLE):
            if condition():
                return True
        time.sleep(POLL_S)
    return False


@contextlib.contextmanager
def open_site(hotel: Hotel, source: Path) -> Iterator[Site]:
    """Give two gateways that have the hotel's firmware and tables, and are not started.

    :param source: the tree whose package they run.
    """
    with tempfile.TemporaryDirectory(prefix="operator-") as name:
        directory = Path(name)
        directory.chmod(0o755)  # the gateways' users read it
        programs = shutil.copytree(Path(__file__).with_name("programs"), directory / "programs")
        lab = Lab(app="shop:create_app", postgres=True)
        site = Site(lab, hotel, directory)
        for gateway in lab.gateways:
            package = source if source == REPOSITORY else directory / f"package-{gateway.name}"
            if package != source:
                gateway.environment["PYTHONPATH"] = str(package)
                Installation(gateway).begin(source)
            release = site.home(gateway) / "app" / "release.json"
            release.parent.mkdir(parents=True)
            path = f"{package}{os.pathsep}{programs}"
            gateway.environment |= {"PYTHONPATH": path, "RELEASE": str(release), "FLASK_APP": lab.a.app}
            site.unpack(gateway)
        site.backups.mkdir()
        os.chown(site.backups, WEB_UID, GROUP)
        with lab:
            for gateway in lab.gateways:
                site.create_tables(gateway)
                gateway.declare_files(**{portal.NAME: []})
                portal.Portal(gateway).create()
            yield site


class Site:
    """Two gateways. They get their firmware and their tables from what the hotel is at that moment."""

    def __init__(self, lab: Lab, hotel: Hotel, directory: Path) -> None:
        self.lab = lab
        self.backups = directory / "backups"
        self._hotel = hotel
        self._directory = directory

    def home(self, gateway: Gateway) -> Path:
        return self._directory / gateway.name

    def find(self, role: str) -> Gateway:
        """Return the ``active`` or the ``passive`` gateway."""
        found: list[Gateway] = []

        def has_one_active() -> bool:
            found[:] = [gateway for gateway in self.lab.gateways if gateway.role() == "active"]
            return len(found) == 1

        if not until(has_one_active):
            raise LabError(f"the active gateways are {found}")
        return found[0] if role == "active" else self.lab.other(found[0])

    # The databases

    def connect(self, gateway: Gateway, user: str = "hsmx") -> psycopg.Connection[Any]:
        return gateway.postgres_in_place().connect(user=user, options="-c statement_timeout=30s")

    def execute(self, gateway: Gateway, statements: str) -> None:
        """Run statements as the app's user, in one transaction."""
        with self.connect(gateway) as connection:
            connection.execute(statements)

    def create_tables(self, gateway: Gateway) -> None:
        gateway.postgres_in_place().start()
        self.execute(gateway, "".join(define_schema(self._hotel, gateway.name)))

    def read_rows(self, gateway: Gateway, tables: Collection[str] = ()) -> dict[str, set[str]]:
        """A table that the gateway lacks has no rows."""
        with self.connect(gateway, "postgres") as connection:
            present = dict(connection.execute(_TABLES).fetchall())
            return {
                name: _select(connection, f"SELECT name FROM {name}") if name in present else set()
                for name in tables or self._hotel.tables
            }

    def read_checks(self, gateway: Gateway, table: str) -> tuple[str, ...]:
        query = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = %s::regclass AND contype = 'c'"
        with self.connect(gateway) as connection:
            return tuple(check for (check,) in connection.execute(query, [table]))

    def is_ready(self) -> bool:
        """Return whether a failover would work. That costs far less than a look."""
        return all(gateway.call("status")["readiness"]["ready"] for gateway in self.lab.gateways)

    def is_protected(self, gateway: Gateway) -> bool:
        return bool(gateway.call("status")["verdict"]["state"] == "protected")

    def look(self) -> Sight:
        """Read the spare first, so that it has no sale that the active gateway lacks."""
        statuses = {gateway: gateway.call("status") for gateway in self.lab.gateways}
        by_role = {status["node"]["role"]: gateway for gateway, status in statuses.items()}
        if by_role.keys() != {"active", "passive"}:
            raise LabError(f"the roles are {', '.join(status['node']['role'] for status in statuses.values())}")
        questions = by_role["active"].call("sharing_questions", is_fresh=False)
        spare, served = self.read_rows(by_role["passive"]), self.read_rows(by_role["active"])
        set_aside: set[str] = set()
        published: set[str] = set()
        obstacles, months = [], {}
        for gateway, status in statuses.items():
            with self.connect(gateway, "postgres") as connection:
                for query in (_QUARANTINE, *_select(connection, _SET_ASIDE)):
                    set_aside |= _select(connection, query)
                months[gateway.name] = {name: log for name, log in connection.execute(_TABLES) if name in MONTH_NAMES}
                published |= _select(connection, _PUBLISHED)
            if not status["readiness"]["ready"]:
                failed = [each["text"] for each in status["readiness"]["proofs"] if each["state"] == "failed"]
                obstacles.append(f"{gateway.node_name} is not ready: {' '.join(failed)}")
        return Sight(
            served,
            spare,
            statuses[by_role["active"]]["verdict"]["state"] == "protected",
            set_aside,
            frozenset(published),
            *(
                frozenset(each["name"].removeprefix("public.") for each in questions[kind])
                for kind in ("kept_local", "undecided")
            ),
            obstacles,
            by_role["active"].name,
            months,
            " ".join(sorted({alarm["text"] for status in statuses.values() for alarm in status["alarms"]})),
            {gateway.name: portal.Portal(gateway).read() for gateway in statuses},
        )

    # Releases

    def unpack(self, gateway: Gateway, path: Path | None = None) -> None:
        """Give a gateway the hotel's release and key, or write them to another file."""
        release = self._hotel.release
        config = {"HSMX_CLUSTER_FIRMWARE_VERSION": f"hotel-{release.number}.0", KEY: " ".join(sorted(self._hotel.key))}
        content = {"config": config, "models": sorted(release.models), "scope": dict(sorted(release.scope.items()))}
        (path or Path(gateway.environment["RELEASE"])).write_text(json.dumps(content))

    def restart_web(self, gateway: Gateway) -> None:
        gateway.stop_web()
        gateway.start_web()

    def restart_agent(self, gateway: Gateway, keeps_role: bool = True) -> None:
        """Do what ``flask cluster agent restart`` does, or else ``systemctl restart``."""
        agent = gateway.agent
        assert agent is not None
        if keeps_role:
            if not until(lambda: gateway.call("restart", within_s=60)):
                raise LabError(f"the agent of {gateway.node_name} refuses to restart")
        else:
            agent.terminate()
        agent.wait(TIMEOUT_S)
        gateway.start_agent()
        gateway.wait_until_ready(TIMEOUT_S)

    def upgrade(self, gateway: Gateway, migration: str = "", lead: bool = False) -> tuple[bool, str]:
        """Install the hotel's release with ``hsmx-cluster upgrade``. Return whether that worked, and its last line."""
        home, wheel = self.home(gateway), self._directory / "wheel.json"
        self.unpack(gateway, wheel)
        dsn = f"host={gateway.postgres_in_place().directory} user=hsmx dbname=hsmx"
        arguments = {
            "home": str(home),
            "uid": WEB_UID,
            "group": GROUP,
            "installer": ["cp", str(wheel), gateway.environment["RELEASE"]],
            "migrate": ["psql", "-X", dsn, "-c", migration] if migration else [],
            "lead": lead,
        }
        command = [sys.executable, "-m", "upgrade_turn", json.dumps(arguments)]
        with (gateway.directory / "upgrade.log").open("ab") as log, gateway.namespace.entered():
            turn = subprocess.Popen(
                command,
                cwd=home / "app",
                env=gateway._environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def serve() -> bool:
            if gateway.agent is not None and gateway.agent.poll() is not None:
                gateway.start_agent()
            for unit, restart in (("web", self.restart_web), ("agent", self.restart_agent)):
                if (request := home / f"restart-{unit}").exists():
                    restart(gateway)
                    request.unlink()
            return turn.poll() is not None

        if not until(serve):
            os.killpg(turn.pid, signal.SIGKILL)
        return turn.wait() == 0, gateway.log("upgrade").splitlines()[-1]

    # Machines

    def form(self, first: Gateway) -> None:
        created = create(first, "--virtual-ip", f"{Lab.virtual_ip}/24@lan0", *ends(self.lab, first), *_TIMING)
        join(self.lab, self.lab.other(first), created["code"])

    def power_on(self, gateway: Gateway) -> None:
        self.lab.faults.power_on(gateway)
        gateway.wait_until_ready(TIMEOUT_S)

    def renew(self, gateway: Gateway) -> None:
        """Put a new machine in the place of one that is off, and start it."""
        gateway.remove_postgres()
        lose_memory(gateway.state)
        run(["find", str(gateway.state), "-mindepth", "1", "-delete"])
        shutil.rmtree(self.home(gateway) / "upgrade", ignore_errors=True)
        (gateway.state / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        self.lab.faults.power_on(gateway, start=False)
        gateway.install_postgres()
        self.create_tables(gateway)
        portal.Portal(gateway).create()
        self._name_sequences_like(gateway, self.lab.other(gateway))
        gateway.start()
        gateway.wait_until_ready(TIMEOUT_S)

    def _name_sequences_like(self, gateway: Gateway, model: Gateway) -> None:
        """A renamed table keeps its sequence's name, also where a new machine runs the same migrations."""
        query = "SELECT (parse_ident(pg_get_serial_sequence(%s, 'id')))[2]"
        tables = self._hotel.tables.keys() - {DOOR_LOG, *MONTH_NAMES}
        with self.connect(model) as connection:
            names = {table: connection.execute(query, (table,)).fetchall()[0][0] for table in tables}
        aside = (f"ALTER SEQUENCE {table}_id_seq RENAME TO of_{table};" for table in names)
        back = (f"ALTER SEQUENCE of_{table} RENAME TO {name};" for table, name in names.items())
        self.execute(gateway, "".join((*aside, *back)))

    def take_snapshot(self, gateway: Gateway) -> None:
        """Copy a gateway's database and state while its processes stand still."""
        snapshot = self._directory / "snapshot"
        shutil.rmtree(snapshot, ignore_errors=True)
        snapshot.mkdir()
        stopped: set[int] = set()
        try:
            while running := set(gateway.namespace.pids()) - stopped:
                stopped |= running
                _signal(running, signal.SIGSTOP)
            run(["cp", "-a", str(gateway.state), str(gateway.postgres_in_place().data), str(snapshot)])
        finally:
            _signal(stopped, signal.SIGCONT)

    def restore_snapshot(self, gateway: Gateway) -> None:
        """Put the snapshot back into a gateway that is off."""
        lose_memory(gateway.state)
        server = gateway.postgres_in_place()
        for path in (gateway.state, server.data):
            shutil.rmtree(path)
            shutil.move(self._directory / "snapshot" / path.name, path)
        server.reap()

    def read_logs(self) -> Iterator[tuple[str, str]]:
        """Yield the name and the text of each log."""
        for gateway in self.lab.gateways:
            for name in ("agent", "web", "upgrade"):
                yield f"{gateway.name}-{name}.log", gateway.log(name)
            with contextlib.suppress(*TROUBLE):
                yield f"{gateway.name}-postgres.log", gateway.postgres_in_place().log()
                for request in ("status", "sharing_questions", "events"):
                    yield f"{gateway.name}-{request}.json", json.dumps(gateway.call(request), indent=1)
            with contextlib.suppress(OSError):
                yield f"{gateway.name}-sharing.json", (gateway.state / "sharing.json").read_text()


def _select(connection: psycopg.Connection[Any], query: str) -> set[str]:
    return number_rows(value for (value,) in connection.execute(query))


def _signal(pids: Collection[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
