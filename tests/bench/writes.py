"""What a write costs: pgbench on this product, on plain logical replication and on a physical standby.

All three commit synchronously, run on the same two gateways, and replicate over the same sync cable. The plain servers
use TLS too, and otherwise PostgreSQL's default settings. The three take short turns in a changing order, and each ratio
compares the turns of one run.

In the cases ``bulk_...``, the firmware has a bulk table, and plain logical replication has a second stream too. They
get a lab of their own, as does ``--former``. So compare only the ratios between labs.

*cpu*: the processor time of all of PostgreSQL's processes on the active or the passive gateway, for each transaction.
"""

import contextlib
import itertools
import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from sample_app.lab import Gateway, Lab, LabError, form
from sample_app.lab.namespace import run
from sample_app.lab.postgres import PostgresServer, binaries
from sample_app.lab.privileges import NO_CAPABILITIES, POSTGRES_UID
from tests.support.waiting import wait_until

from . import former, pgbench_firmware
from .pgbench_firmware import BULK_TABLE, TABLES
from .results import Results
from .stages import Figures

APP = "pgbench_firmware:create_app"
CONTENDERS = ("this", "logical", "physical")
CLIENTS = (1, 4)
#: The length of a turn, s. It includes what the agents do once a second.
TURN_S = 2
#: pgbench's scale. Four clients need four branches, or they wait for each other's commits.
SCALE = 4
_FIGURES = {
    **{f"{clients}_tps_{name}": "1/s" for clients in CLIENTS for name in CONTENDERS},
    **{f"{clients}_this_by_{name}": "ratio" for clients in CLIENTS for name in CONTENDERS[1:]},
    **{f"{n}_cpu_{role}_{name}": "us" for n in CLIENTS for role in ("active", "passive") for name in CONTENDERS},
}
#: What the cases of each lab begin with.
_PREFIXES = ("", former.case(""), "bulk_", former.case("bulk_"))
UNITS = {prefix + name: unit for prefix in _PREFIXES for name, unit in _FIGURES.items()}
_CREATE_BULK_TABLE = f"CREATE TABLE {BULK_TABLE} (id integer PRIMARY KEY)"
_STREAMS = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'"
_STANDBY = "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'"


class Servers(NamedTuple):
    active: PostgresServer
    passive: PostgresServer


def _run_program(name: str, *arguments: object) -> str:
    return run([f"{binaries()}/{name}", *map(str, arguments)], timeout_s=300)


def pgbench(server: PostgresServer, *options: object) -> str:
    """Run pgbench as the firmware's user, and return what it has printed."""
    return _run_program("pgbench", "-h", server.directory, "-p", server.port, "-U", "hsmx", *options, "hsmx")


def _execute(server: PostgresServer, *statements: str, **login: str) -> list[tuple[object, ...]]:
    """Return the rows of the last statement."""
    with server.connect(**login) as connection:
        cursor = [connection.execute(statement.encode()) for statement in statements][-1]
        return cursor.fetchall() if cursor.description is not None else []


def _sync_address(gateway: Gateway) -> str:
    return gateway.address("sync0").partition("/")[0]


def _create_certificate(server: PostgresServer) -> None:
    key, certificate = (str(server.data / name) for name in ("server.key", "server.crt"))
    run(["openssl", "req", "-x509", "-noenc", "-subj", "/CN=plain", "-keyout", key, "-out", certificate])
    for path in (key, certificate):
        os.chown(path, POSTGRES_UID, -1)


@contextlib.contextmanager
def _plain_servers(lab: Lab, name: str, port: int, **settings: str) -> Iterator[Servers]:
    """Give one more server on each gateway. The first one runs, and has the firmware's database."""
    with contextlib.ExitStack() as undo:
        servers = Servers(
            *(
                PostgresServer(
                    gateway.directory / name,
                    addresses=[_sync_address(gateway)],
                    port=port,
                    settings={**settings, "ssl": "on"},
                    own_ipc=True,
                    command=partial(gateway._command, POSTGRES_UID, NO_CAPABILITIES),
                )
                for gateway in lab.gateways
            )
        )
        for server in servers:
            undo.callback(server.remove)
            server.create()
            _create_certificate(server)
        with (servers.active.data / "pg_hba.conf").open("a") as rules:
            rules.write(f"hostssl all,replication postgres {_sync_address(lab.b)}/32 trust\n")
        servers.active.start()
        _execute(servers.active, "CREATE ROLE hsmx LOGIN", "CREATE DATABASE hsmx OWNER hsmx")
        servers.active.database = servers.passive.database = "hsmx"
        yield servers


def _copy_server(servers: Servers) -> None:
    """Fill the first server, and give the second one a copy of its files."""
    pgbench(servers.active, "--initialize", "--quiet", "--scale", SCALE)
    servers.active.stop()
    configuration = (servers.passive.data / "postgresql.conf").read_text()
    shutil.rmtree(servers.passive.data)
    run(["cp", "-a", str(servers.active.data), str(servers.passive.data)])
    (servers.passive.data / "postgresql.conf").write_text(configuration)
    servers.active.start()


def _wait_for_standby(active: PostgresServer, name: str) -> None:
    _execute(active, f"ALTER SYSTEM SET synchronous_standby_names = '{name}'", "SELECT pg_reload_conf()")
    wait_until(lambda: _execute(active, _STANDBY))


def _subscribe(lab: Lab, servers: Servers, name: str, tables: Sequence[str], synchronous: bool) -> None:
    _execute(servers.active, f"CREATE PUBLICATION {name} FOR TABLE {', '.join(tables)}")
    _execute(
        servers.passive,
        f"CREATE SUBSCRIPTION {name} CONNECTION 'host={_sync_address(lab.a)} port=5433 user=postgres dbname=hsmx' "
        f"PUBLICATION {name} WITH (copy_data = false, synchronous_commit = {'on' if synchronous else 'off'})",
    )


@contextlib.contextmanager
def _logical(lab: Lab, has_bulk_table: bool) -> Iterator[Servers]:
    with _plain_servers(lab, "logical", 5433, wal_level="logical") as servers:
        _copy_server(servers)
        servers.passive.start()
        _subscribe(lab, servers, "plain", TABLES, synchronous=True)
        if has_bulk_table:
            for server in servers:
                _execute(server, _CREATE_BULK_TABLE)
            _subscribe(lab, servers, "bulk", [BULK_TABLE], synchronous=False)
        _wait_for_standby(servers.active, "plain")
        yield servers


@contextlib.contextmanager
def _physical(lab: Lab) -> Iterator[Servers]:
    with _plain_servers(lab, "physical", 5434) as servers:
        _copy_server(servers)
        (servers.passive.data / "standby.signal").touch()
        with (servers.passive.data / "postgresql.conf").open("a") as configuration:
            configuration.write(f"primary_conninfo = 'host={_sync_address(lab.a)} port=5434 user=postgres'\n")
        servers.passive.start()
        _wait_for_standby(servers.active, "*")
        yield servers


@contextlib.contextmanager
def contenders(has_bulk_table: bool, is_former: bool) -> Iterator[dict[str, Servers]]:
    """Give the three pairs of servers, each with pgbench's tables and a synchronous standby."""
    with Lab(sync="switch", backup="switch", app=APP, postgres=True) as lab:
        if is_former:
            former.install(lab)
        for gateway in lab.gateways:
            shutil.copy(pgbench_firmware.__file__, gateway.directory)
            gateway.environment["FIRMWARE_HAS_BULK_TABLE"] = "yes" if has_bulk_table else ""
        lab.start()
        this = Servers(*(gateway.postgres_in_place() for gateway in lab.gateways))
        pgbench(this.active, "--initialize", "--quiet", "--scale", SCALE)
        pgbench(this.passive, "--initialize", "--init-steps", "dtp")
        for server in this if has_bulk_table else ():
            _execute(server, _CREATE_BULK_TABLE, user="hsmx")
        with _logical(lab, has_bulk_table) as logical, _physical(lab) as physical:
            form(lab, heartbeat_ms=100, timeout_s=200)
            wait_until(lambda: _execute(this.active, _STANDBY) == [(SUBSCRIPTION,)])
            wait_until(lambda: all(len(_execute(x.active, _STREAMS)) == 1 + has_bulk_table for x in (this, logical)))
            for server in (*this, *logical, physical.active):
                _execute(server, "VACUUM ANALYZE", "CHECKPOINT")
            yield {"this": this, "logical": logical, "physical": physical}


def _read_processor_s(pid: int) -> float:
    """Return the processor time of a process and of its children, also of those that have ended."""
    try:
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except OSError:
        return 0.0
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK") + sum(_read_processor_s(int(child)) for child in children)


def _take_turn(name: str, servers: Servers, clients: int) -> Figures:
    """Run pgbench's built-in transaction for one turn.

    :raises LabError: commits have not waited for the standby all the time.
    """
    wait_until(lambda: _execute(servers.active, _STANDBY))
    logged = len(servers.active.log())
    postmasters = [server._process.pid for server in servers if server._process]
    before = list(map(_read_processor_s, postmasters))
    printed = pgbench(servers.active, "--no-vacuum", "--client", clients, "--time", TURN_S)
    active_s, passive_s = (_read_processor_s(pid) - then for pid, then in zip(postmasters, before, strict=True))
    if "synchronous_standby_names" in servers.active.log()[logged:]:
        raise LabError(f"{name} has changed its commit mode during a turn")
    [count], [rate] = re.findall(r"processed: (\d+)", printed), re.findall(r"tps = ([\d.]+)", printed)
    return {
        f"{clients}_tps_{name}": float(rate),
        f"{clients}_cpu_active_{name}": active_s * 1e6 / int(count),
        f"{clients}_cpu_passive_{name}": passive_s * 1e6 / int(count),
    }


def _run(pairs: dict[str, Servers], order: Sequence[str]) -> Figures:
    figures: Figures = {}
    for clients in CLIENTS:
        for name in order:
            figures |= _take_turn(name, pairs[name], clients)
        for name in CONTENDERS[1:]:
            figures[f"{clients}_this_by_{name}"] = figures[f"{clients}_tps_this"] / figures[f"{clients}_tps_{name}"]
    return figures


def measure(results: Results, cases: Sequence[str], runs: int, _long_runs: int) -> None:
    """Do the missing runs. Each gives all cases of its lab, and takes about 13 s."""
    for prefix in _PREFIXES:
        wanted = [case for case in cases if case.removeprefix(prefix) in _FIGURES and case.startswith(prefix)]
        if (missing := runs - min(map(results.count, wanted), default=runs)) > 0:
            _measure_in_one_lab(results, prefix, missing)


def _measure_in_one_lab(results: Results, prefix: str, runs: int) -> None:
    with contenders("bulk" in prefix, prefix.startswith(former.case(""))) as pairs:
        for servers in pairs.values():  # the first change of each page after a checkpoint logs the whole page
            pgbench(servers.active, "--no-vacuum", "--client", CLIENTS[-1], "--time", TURN_S)
        for order in itertools.islice(itertools.cycle(itertools.permutations(CONTENDERS)), runs):
            try:
                figures = {prefix + case: value for case, value in _run(pairs, order).items()}
            except (LabError, AssertionError) as error:
                results.add_failure(f"{prefix}1_tps_this", str(error))
            else:
                results.add(figures)
                print(*(f"{case} {figures[case]:.2f}" for case in figures if "_by_" in case), sep=", ", file=sys.stderr)
