"""Lists the tables and files that stay on one gateway only because of their names.

A name can mislead, as ``license_plates`` does. So ``setup`` and the pages show these before a cluster is formed.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from ..core.i18n.sentence import Sentence
from ..errors import ConfigError
from ..files.config import Files
from ..replication.scope.rules import format_declaration, is_rule_why
from ..replication.scope.scope import Scope, TableScope

MAX_FILES_SHOWN = 5


@dataclass(frozen=True)
class LocalByName:
    """A sentence, and the tables, declarations or paths that follow it."""

    text: str
    lines: list[str]


def find_local_by_name(read_scope: Callable[[], str], files: Files, *, with_code: bool) -> Iterator[LocalByName]:
    """Yield the tables, and then the files.

    :param read_scope: returns the scope as JSON, or "" if there is none.
    :param with_code: give the line that shares each table, for a reader who can change the app. Any other reader
        doesn't know the app's declarations, and gets the names of all local tables.
    """
    from ..files.preflight import list_files_local_by_name  # it needs modules that Windows lacks, and pages load there

    tables: tuple[TableScope, ...] = ()
    with suppress(ConfigError):  # the checks report a missing or wrong declaration
        tables = Scope.from_json(read_scope()).tables
    local = [table for table in tables if table.kind == "local"]
    names = [table.name for table in local if is_rule_why(table.why) or not with_code]
    if names and with_code:
        yield LocalByName(
            Sentence(
                "These tables stay on each gateway because of their names. To share one, add its line to the app:"
            ),
            [format_declaration(name, "shared") for name in names],
        )
    elif names:
        yield LocalByName(
            Sentence(
                "Each gateway keeps its own data in these tables. A change on one gateway does not reach the other:"
            ),
            [name.removeprefix("public.") for name in names],
        )
    if paths := list_files_local_by_name(files):
        yield LocalByName(
            Sentence(
                "Files and directories that are not copied because of their names: %(n)s. Rename those that both "
                "gateways need. The first are:",
                n=f"{len(paths):,}",
            ),
            paths[:MAX_FILES_SHOWN],
        )
