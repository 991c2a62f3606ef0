"""Compares the app as ``setup`` has loaded it with the app that is running.

A start script or a server's own settings can change what the unit says. The running workers show that for any server.
No value is taken from them, because a process can forge what it shows.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from ..config import ConfigVars
from ..core.agent_config import AgentConfig
from ..core.database_address import parse_database_url
from ..errors import Finding
from . import environment_file, processes, unit
from .footprint import Footprint
from .web_app import WebApp

#: systemd, a shell or Python's tools set these for any program.
_AMBIENT = re.compile(
    r"_|HOME|USER|LOGNAME|MAIL|PATH|SHELL|SHLVL|PS1|TERM|(OLD)?PWD|LANG(UAGE)?|INVOCATION_ID|JOURNAL_STREAM|PIDFILE|"
    r"NOTIFY_SOCKET|LISTEN_(PID|FD).*|(LC_|XDG_|SYSTEMD_|WATCHDOG_|MEMORY_PRESSURE_|VIRTUAL_ENV|PYTHON).*|"
    r"FLASK_(APP|ENV|DEBUG|RUN_.*)"
)
#: Flask, libpq and this extension read these for the app.
_LIBRARY_PREFIXES = ("FLASK_", "PG", "HSMX_CLUSTER_")
_DRIVERS = re.compile(r"/(psycopg2|psycopg|asyncpg|libpq|_sqlite3)")
#: ``NAME=value`` as the value of a setting.
_NESTED_ASSIGNMENT = re.compile(r"""[-=:>"']\s*([A-Z][A-Z0-9_]+)=""")
_NAMES_SHOWN = 8
_GIVE_VARIABLES = "Pass the variables that the web server gives the app with --environment-file FILE."


def check_circumstances(web: WebApp, config: AgentConfig, was_told: bool) -> Iterator[Finding]:
    """Report another directory, other variables or another database. Only a guess of ``setup`` blocks it.

    :param was_told: True if the operator has named the variables.
    """
    if not web.workers or (loaded := web.footprint) is None:
        return
    own_files = loaded.list_own_files()
    if web.running_directory not in ("", "/", loaded.directory):
        yield Finding(
            "web_differs",
            f"{web.service} runs the app in {web.running_directory}, but it was loaded in {loaded.directory}.",
            f"Run this command in the app's directory, with `flask --app MODULE`. {_GIVE_VARIABLES}",
            blocking=web.is_directory_chosen and not any(path.is_relative_to(loaded.directory) for path in own_files),
        )
    if names := _list_differing_variables(web, loaded, own_files):
        # The unit's own values may have been edited since the server's start.
        is_unit_newer = web.served and all(name in loaded.variables for name in names)
        yield Finding(
            "web_differs",
            f"{web.service} runs the app with values that setup does not know: {', '.join(names[:_NAMES_SHOWN])}.",
            f"{_GIVE_VARIABLES} If you have changed them, restart that service.",
            blocking=not (was_told or is_unit_newer),
        )
    if config.scope and (name := parse_database_url(config.database_url or "").database):
        used = processes.list_databases(web.workers)
        if used and name not in used:
            yield Finding(
                "web_differs",
                f"{web.service} uses the database {', '.join(sorted(used))}, but {name} would be replicated.",
                f"{_GIVE_VARIABLES} That file must have the database's URL.",
                blocking=not (was_told and _is_named_in_files(web, name)),
            )


def _is_named_in_files(web: WebApp, database: str) -> bool:
    """Return whether an environment file chooses a database, by its URL or by a variable such as ``DB_NAME``."""
    url = re.compile(rf"postgres[^/]*://[^/]*/{re.escape(database)}(\?.*)?")
    return any(
        url.fullmatch(value) or (value == database and re.search(r"(DATABASE|DB)(_?NAME)?$", name))
        for name, value in environment_file.read(web.files).items()
    )


def _list_differing_variables(web: WebApp, loaded: Footprint, own_files: list[Path]) -> list[str]:
    """Return the variables that differ and that the app's code names. Servers add many that mean nothing to it."""
    source = "\n".join(map(unit.read_file, own_files))
    words = set(re.findall(r"\w+", source))
    prefixes = (
        *_LIBRARY_PREFIXES,
        *(f"{each}_" for each in re.findall(r"""(?i:prefix)\w*\W+([A-Z]+)_?["']""", source)),
    )
    known = {*loaded.variables.items(), *web.read_environment().items()}
    differing = {name for name, _value in processes.read_variables(web.workers[-1]).items() - known}
    # The kernel does not show what a server sets after its start.
    lines = set(processes.read_named_files(web.workers[-1]).splitlines()).difference(source.splitlines())
    assigned = {name for line in lines for name in _NESTED_ASSIGNMENT.findall(re.split("[#;]", line)[0])}
    return sorted(
        name
        for name in differing | assigned.difference(loaded.variables)
        if not _AMBIENT.fullmatch(name) and (name.startswith(prefixes) or {name, name.lower()} & words)
    )


def check_replication(web: WebApp, config: AgentConfig) -> Iterator[Finding]:
    """Report an app that runs on PostgreSQL, although nothing would be replicated."""
    if not config.scope and _runs_on_postgresql(web, config):
        yield Finding(
            "data_unshared",
            "The app runs on PostgreSQL, but setup sees no tables there. A failover would lose every write.",
            f"{_GIVE_VARIABLES} Check that `flask --app MODULE` names the served app, and that HSMXCluster gets `db`. "
            f"If each gateway is meant to have its own data, set {ConfigVars.UNSHARED_DATABASE}.",
        )


def _runs_on_postgresql(web: WebApp, config: AgentConfig) -> bool:
    loaded = web.footprint
    url = config.database_url or (loaded.database_url if loaded else "")
    if url.startswith("postgres"):
        return True
    if loaded is None or not (workers := web.workers or _list_workers_without_unit(loaded)):
        return False
    files = {name for pid in workers for name in processes.list_files(pid)}
    if url.startswith("sqlite") and os.path.realpath(Path(web.directory, parse_database_url(url).database)) in files:
        return False  # it has this very file open
    # A server that has had no request has no connection. But SQLAlchemy has loaded the driver for its engine.
    ours, theirs = (set(_DRIVERS.findall("\n".join(names))) for names in (loaded.code, files))
    lacks_sqlite = url.startswith("sqlite") and theirs and "_sqlite3" in ours - theirs
    return bool(processes.list_databases(workers) or lacks_sqlite or theirs - ours - {"libpq", "_sqlite3"})


def _list_workers_without_unit(loaded: Footprint) -> tuple[int, ...]:
    """Return the servers in the app's directory, such as one that was started by hand."""
    pids = [process.pid for process, _address in processes.list_servers() if not process.service]
    return tuple(pid for pid in pids if processes.read_directory(pid) in (loaded.directory, loaded.root))
