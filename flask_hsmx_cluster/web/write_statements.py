"""Reads the text of a host's SQL statement: what it writes, and which rows it would match."""

import re
from collections.abc import Sequence
from typing import Any

_FLAGS = re.IGNORECASE | re.DOTALL
WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE|MERGE|TRUNCATE|CALL)\b", _FLAGS)
_QUOTED_OR_COMMENT = re.compile(r"""('[^']*'|"[^"]*")|/\*.*?\*/|--[^\n]*""", _FLAGS)
_TABLE = re.compile(r"\b(?:INTO|UPDATE|DELETE\s+FROM|TRUNCATE(?:\s+TABLE)?|CALL)\s+(?:ONLY\s+)?([^\s(,;]+)", _FLAGS)
#: Statements with RETURNING. An INSERT of this form always gives a row. An UPDATE names one table, outside of WHERE.
_INSERT = re.compile(
    r"INSERT\s+INTO\s+(?P<table>[^\s(]+(?:\s+AS\s+\w+)?)(?:(?!\b(?:SELECT|NOTHING|WHERE)\b).)*"
    r"\sRETURNING\s(?P<columns>[^?%]+)",
    _FLAGS,
)
_UPDATE = re.compile(
    r"UPDATE\s+(?P<table>[^\s(]+(?:\s+(?:AS\s+)?\w+)??)"
    r"(?P<values>\s+SET\s(?:(?!\b(?:SELECT|FROM|WHERE)\b).)*)(?P<where>(?:\s+WHERE\s.*)?)"
    r"\s+RETURNING\s(?P<columns>[^?%]+)",
    _FLAGS,
)
_DELETE = re.compile(
    r"DELETE\s+FROM\s+(?P<table>[^\s(;]+(?:\s+(?:AS\s+)?\w+)??)(?:(?P<using>\s+USING\b)|(?=\s+(?:WHERE|RETURNING)\b|$))"
    r"(?P<rest>(?:(?!\bRETURNING\b)[^;])*)(?:RETURNING\s(?P<columns>[^?%;]+))?",
    _FLAGS,
)

#: The arguments of a cursor's ``execute``.
Query = tuple[Any, ...]


def is_delete(statement: str) -> bool:
    return _has_keywords(statement, r"DELETE\s+FROM|THEN\s+DELETE")


def has_returning(statement: str) -> bool:
    return _has_keywords(statement, "RETURNING")


def find_table(statement: str) -> str:
    """Return the first table that a statement writes, or an empty string."""
    match = _TABLE.search(_strip_comments(statement))
    return match[1] if match else ""


def select_deleted_row(statement: str, parameters: Any) -> Query | None:
    """Return a query for one of the rows that a DELETE matches. Return None if the statement is too complex."""
    if not (match := _split(_DELETE, statement)):
        return None
    source = f"{match['table']}{',' if match['using'] else ''} {match['rest']}"
    return _bind(f"SELECT {match['columns'] or 1} FROM {source} LIMIT 1", parameters)


def build_substitute(statement: str, parameters: Any) -> Query:
    """Return the query that runs instead of a dropped write. The host may expect rows from it.

    It gives the rows that an UPDATE would have changed, as they are, or NULLs for a new row. It invents no match,
    because the host may take that for a valid login.
    """
    if match := _split(_INSERT, statement):
        return (f"SELECT {match['columns']} FROM (SELECT 1) AS one LEFT JOIN {match['table']} ON 1 = 0",)
    if match := _split(_UPDATE, statement):
        if isinstance(parameters, Sequence):
            parameters = parameters[len(re.findall(r"\?|%[sbt]", match["values"])) :]
        return _bind(f"SELECT {match['columns']} FROM {match['table']} {match['where']}", parameters)
    return ("SELECT NULL WHERE 1 = 0",)


def _split(pattern: re.Pattern[str], statement: str) -> dict[str, str] | None:
    """Return the named parts of a statement. Quoted text may be a client's input, so it never counts as SQL."""
    statement = _strip_comments(statement)
    match = pattern.fullmatch(_QUOTED_OR_COMMENT.sub(lambda quoted: "'" * len(quoted[0]), statement))
    return {name: statement[slice(*match.span(name))] for name in pattern.groupindex} if match else None


def _bind(query: str, parameters: Any) -> Query:
    return (query,) if parameters is None else (query, parameters)


def _has_keywords(statement: str, pattern: str) -> bool:
    return re.search(rf"\b({pattern})\b", _QUOTED_OR_COMMENT.sub(" ", statement), _FLAGS) is not None


def _strip_comments(statement: str) -> str:
    """Tracing libraries add a comment to each statement."""
    return _QUOTED_OR_COMMENT.sub(lambda match: match[1] or " ", statement).strip("; \t\r\n")
