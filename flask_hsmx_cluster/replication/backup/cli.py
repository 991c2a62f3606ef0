"""``flask cluster database backup FILE``, and the part of ``restore`` that takes a file."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from flask.cli import ScriptInfo

from ...core.cli.base import AS_APP_KEY, Output, echo, subcommand
from ...errors import RequestRefused, cause_of
from ..cli import database
from ..scope.host_app import host_database

if TYPE_CHECKING:
    from .login import Login


class IdOrFile(click.IntRange):
    """A number within a range, or else the name of a file."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            int(value)
        except ValueError:
            return Path(value)
        return super().convert(value, param, ctx)


@subcommand(database)
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--force", is_flag=True, help="Take it although this gateway may lack the newest rows.")
def backup(file: Path, force: bool) -> Output:
    """Back up the app's database to a file.

    Run this as root or as the app's user, on either gateway. FILE is an archive for pg_restore, without the cluster's
    objects.
    """
    from .archive import write_backup  # imported late, because it loads the database driver

    former = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the unfinished file is removed
    click.get_current_context().call_on_close(lambda: signal.signal(signal.SIGTERM, former))
    with _log_in(f"{file} cannot be written") as login:
        write_backup(login, file, force)
        size = file.stat().st_size
    return Output({"file": str(file), "bytes": size}, f"The backup is in {file} ({size:,} bytes).")


def restore_file(file: Path, local: bool, confirmed: bool) -> Output:
    """Restore a backup, after a confirmation."""
    from .restore import restore_backup

    scope = host_database().declared().scope
    with _log_in(f"{file} cannot be restored") as login:
        if not confirmed:
            rows = "all shared rows, and this gateway's local data," if local else "all shared rows"
            click.confirm(f"Replace {rows} by those of {file}? Later changes are lost.", abort=True, err=True)
        written = restore_backup(login, file, scope, local)
    return Output({"file": str(file), "local": local, "written": written}, lambda _reply: _print_written(written))


def _print_written(written: dict[str, int]) -> None:
    for table, rows in written.items():
        echo(f"{table}: {rows:,} inserted, updated or deleted")
    echo("The backup is restored." if written else "The rows are those of the backup already.")


@contextmanager
def _log_in(failure: str) -> Iterator[Login]:
    """Log in as the app, and turn the errors of files and of PostgreSQL into messages that begin with ``failure``."""
    import psycopg

    from .login import Login

    as_app = click.get_current_context().ensure_object(ScriptInfo).data.get(AS_APP_KEY, nullcontext)
    with closing(Login(host_database().url(), as_app)) as login:
        try:
            yield login
        except OSError as error:
            raise RequestRefused(f"{failure}: {cause_of(error)}.", "Nothing was changed.") from None
        except psycopg.errors.ForeignKeyViolation as error:
            raise RequestRefused(
                f"{failure}: rows of {error.diag.table_name} would refer to nothing. {error.diag.message_detail}",
                "Nothing was changed. If they are local rows, delete them, or restore the local data too with --local.",
            ) from None
        except psycopg.Error as error:
            # The connection may have ended during the commit.
            remedy = "Run the command again." if login.connection.broken else "Nothing was changed."
            raise RequestRefused(f"{failure}: {str(error).splitlines()[0]}", remedy) from None
