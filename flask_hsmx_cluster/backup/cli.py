"""``flask cluster database backup FILE``, and the part of ``restore`` that takes a file."""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from contextvars import copy_context
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click
from flask.cli import ScriptInfo

from ..core.cli import stdout
from ..core.cli.app_use import needs_app
from ..core.cli.base import AS_APP_KEY, WEB_APP, Output, echo, send, subcommand
from ..errors import ClusterError, ConfigError, RequestRefused, cause_of
from ..replication.api import GetScope
from ..replication.cli import database
from ..replication.migration.api import ReportRestore
from ..replication.scope.coverage import apply_running_scope
from ..replication.scope.host_app import host_database
from ..replication.scope.scope import Scope
from ..replication.storage.migration_config import RENEW_INTERVAL_S

if TYPE_CHECKING:
    from .login import Login
    from .report import RestoreReport


@needs_app("to log in to the database as the app does")
@subcommand(database)
@click.argument("file", type=click.Path(allow_dash=True, readable=False))
@click.option("--force", is_flag=True, help="Take it although this gateway may lack the newest rows.")
def backup(file: str, force: bool) -> Output:
    """Back up the app's database to a file.

    Run this as root or as the app's user, on either gateway. FILE is an archive for pg_restore, without the cluster's
    objects. With - it goes to the standard output. It names each local table that it cannot read, and leaves it out.
    """
    from .archive import send_backup, write_backup  # imported late, because it loads the database driver

    former = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the unfinished file is removed
    click.get_current_context().call_on_close(lambda: signal.signal(signal.SIGTERM, former))
    path = Path(file)
    output = _take_standard_output() if file in ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1") else None
    place = "the standard output" if output else path
    declared = Scope(())
    with suppress(ConfigError):  # a wrong declaration must not stop the backups
        declared = host_database().declared().scope
    with _log_in(f"{'The standard output' if output else path} cannot be written") as login:
        if output or path.is_fifo():
            with nullcontext(output) if output else path.open("wb") as pipe:
                size, notes = send_backup(login, pipe, declared, force)
                pipe.flush()
        else:
            notes = write_backup(login, path, declared, force)
            size = path.stat().st_size
    for note in notes:
        echo(note, err=True)
    return Output(
        {"file": str(path), "bytes": size, "database": login.database},
        f"The backup is in {place} ({size:,} bytes). It is of the database {login.database}.",
    )


def _take_standard_output() -> IO[bytes]:
    """Return the standard output. Whatever the command or the app prints from now on goes to the standard error."""
    if stdout.get_stream().isatty():
        raise RequestRefused("A backup cannot be written to a terminal.", "Name a file, or add a pipe.")
    return click.get_current_context().with_resource(stdout.take_for_bytes())


def restore_file(file: str, local: bool, skip_missing: bool, confirmed: bool) -> Output:
    """Restore a backup, after a confirmation."""
    from ..replication.commands import connect_as_superuser
    from .restore import restore_backup

    path = None if file in ("-", "/dev/stdin") else Path(file)
    if path is None and not confirmed:
        raise click.UsageError("Add --yes. The command cannot ask while the backup is its standard input.")
    as_superuser = partial(connect_as_superuser, None, host_database().url()) if os.geteuid() == 0 else None
    metadata = host_database().tables()
    models = {table.name for table in metadata.tables.values()} if metadata is not None else set()
    with _log_in(f"{path or 'The backup'} cannot be restored") as login:
        if not confirmed:
            rows = "all shared rows, and this gateway's local data," if local else "all shared rows"
            question = f"In the database {login.database}, replace {rows} by those of {file}? Later changes are lost."
            click.confirm(question, abort=True, err=True)
        report = restore_backup(
            login,
            path,
            _read_scope(login),
            local,
            as_superuser,
            report_restore_to_agent,
            skip_missing=skip_missing,
            has_model=models.__contains__,
        )
    reply = {"file": str(path or file), "local": local, "database": login.database, **asdict(report)}
    return Output(reply, lambda _reply: _print_report(login.database, report))


def _read_scope(login: Login) -> Scope:
    """Return what is shared now. In a pair, a guess could replace local rows for good, so the agent must answer."""
    declared = host_database().declared().scope
    try:
        return apply_running_scope(declared, send(GetScope()))
    except ClusterError:
        if login.read_member().peer_id:
            raise
        return declared


@contextmanager
def report_restore_to_agent() -> Iterator[None]:
    """Keep telling the agent that a restore is running.

    The web app waits for the restore's locks, so it would count as dead, and the failover would abort the restore.
    """
    ended = threading.Event()

    def report() -> None:
        while not ended.wait(RENEW_INTERVAL_S):
            with suppress(ClusterError):  # a restore needs no agent
                send(ReportRestore())

    thread = threading.Thread(target=copy_context().run, args=(report,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _print_report(database_name: str, report: RestoreReport) -> None:
    echo(f"In the database {database_name}:")
    for line in report.describe():
        echo(line)


@contextmanager
def _log_in(failure: str) -> Iterator[Login]:
    """Log in as the app, and turn the errors of files and of PostgreSQL into messages that begin with ``failure``."""
    import psycopg

    from .login import Login
    from .typed_database import require_apps_database

    context, url = click.get_current_context(), host_database().url()
    if url and WEB_APP in context.meta and (footprint := context.meta[WEB_APP]().footprint):
        require_apps_database(url, footprint.variables)
    as_app = context.ensure_object(ScriptInfo).data.get(AS_APP_KEY, nullcontext)
    with closing(Login(url, as_app)) as login:
        try:
            yield login
        except OSError as error:
            raise RequestRefused(f"{failure}: {cause_of(error)}.", "Nothing was changed.") from None
        except psycopg.Error as error:
            # The connection may have ended during the commit.
            remedy = "Run the command again." if login.connection.broken else "Nothing was changed."
            raise RequestRefused(f"{failure}: {str(error).splitlines()[0]}", remedy) from None
