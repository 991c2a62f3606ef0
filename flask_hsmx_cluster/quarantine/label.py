"""Chooses a readable label for a quarantined row, such as a voucher's code or a guest's name, instead of its key."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from ..core.i18n.sentence import shorten
from ..replication.scope.secret_columns import is_secret
from ..replication.storage.quarantine_filter import Values
from .api import Change

if TYPE_CHECKING:  # imported for type checking only: the agent and the web app do not load psycopg
    from ..replication.postgres.catalog import SharedTable

#: Maximum length of a label, in characters.
MAX_LABEL_LENGTH = 80
#: Column names that make good row labels, the best first. Underscores and a table-name prefix are ignored.
_NAMES = (
    "code",
    "name",
    "fullname",
    "displayname",
    "username",
    "login",
    "lastname",
    "title",
    "label",
    "hostname",
    "email",
    "mail",
    "mac",
    "macaddress",
    "address",
)
_TEXT = re.compile(r"text|character.*|.*citext|inet|cidr|macaddr8?")


def choose_label(
    declared: Sequence[str], table: SharedTable | None, key: Values | None, versions: Iterable[Values | None]
) -> str:
    """Return a readable label for a row, taken from its best name-like columns, or else from its key.

    :param declared: the label columns that the host has declared.
    :param table: the row's table, or None if the table no longer exists.
    :param versions: the known versions of the row, the newest last.
    """
    return build_label(list_label_columns(declared, table), key, versions)


def list_label_columns(declared: Sequence[str], table: SharedTable | None) -> list[Sequence[str]]:
    """Return the groups of columns that may label a table's rows, the best first."""
    return [declared, *(_list_label_column_candidates(table) if table else ())]


def build_label(groups: Iterable[Sequence[str]], key: Values | None, versions: Iterable[Values | None]) -> str:
    """Return a row's values in the first group of columns that has any, or else its key."""
    values = dict(key or {})
    for version in versions:
        values |= version or {}
    for columns in groups:
        if columns and (label := _join_values(values, columns)):
            return label
    return _join_values(key or {}, key or ())


def format_change_name(change: Change) -> str:
    return format_row_name(change["table_name"], change.get("label", ""), change["key"])


def format_row_name(table_name: str, label: str, key: Values | None) -> str:
    """Return a row's table name and label. Without a label, the row's key is used."""
    return f"{table_name} {label or _join_values(key or {}, key or ())}".rstrip()


def _list_label_column_candidates(table: SharedTable) -> Iterator[Sequence[str]]:
    """Yield name-like columns, then the unique keys that contain text, the primary key first."""
    prefix = table.name.lower().replace("_", "").removesuffix("s")
    texts = [name for name, column in table.every.items() if _TEXT.fullmatch(column.type.base)]
    plain = {name.lower().replace("_", "").removeprefix(prefix): name for name in texts}
    unique = [
        index.columns
        for index in sorted(table.indexes, key=lambda index: (not index.primary, index.name))
        if index.unique and index.plain and not set(index.columns).isdisjoint(texts)
    ]
    names = [name for name in _NAMES if name in plain]
    # A "code" column that is not unique is tried last, because many rows may share a value such as a status code.
    for name in sorted(names, key=lambda name: name == "code" and (plain[name],) not in unique):
        yield (plain.get("firstname", ""), plain[name]) if name == "lastname" else (plain[name],)
    yield from unique


def _join_values(values: Values, columns: Iterable[str]) -> str:
    shown = [value for name in columns if (value := values.get(name)) and not is_secret(name)]
    return shorten(", ".join(shown), MAX_LABEL_LENGTH)
