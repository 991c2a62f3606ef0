"""Matches tables against the glob patterns, such as ``kea.*``, by which the host app declares them shared or local."""

from collections.abc import Iterable
from dataclasses import replace
from fnmatch import fnmatchcase

from .rules import Local, rules_where
from .scope import Scope, TableScope

_WILDCARDS = "*?["
#: The default rules that keep rows on one gateway, for either value of ``HSMX_CLUSTER_LOCAL_INTERFACES``.
_PROTECTING_RULES = [
    rule
    for rule in dict.fromkeys((*rules_where("wan"), *rules_where("lan")))
    if isinstance(rule.declaration, Local) or rule.declaration.rows
]


def is_pattern(name: str) -> bool:
    """Return whether a declared name has a wildcard."""
    return any(wildcard in name for wildcard in _WILDCARDS)


def matches(pattern: TableScope, schema: str, table: str) -> bool:
    """Return whether a name pattern matches a table.

    A broad pattern such as ``*`` does not match a table that a default rule keeps local. A pattern such as
    ``backup_code*`` does match, because it contains that rule's keyword.
    """
    if not (_matches_glob(schema, pattern.schema) and _matches_glob(table, pattern.table)):
        return False
    return pattern.kind == "local" or all(rule.fits(pattern.table) for rule in _PROTECTING_RULES if rule.fits(table))


def find_longest_matching_pattern(patterns: Iterable[TableScope], schema: str, table: str) -> TableScope | None:
    """Return the longest pattern that covers a table, or the first of several equally long ones."""
    covering = (pattern for pattern in patterns if matches(pattern, schema, table))
    return max(covering, key=lambda pattern: len(pattern.name.replace("*", "")), default=None)


def is_local(scope: Scope, schema: str, table: str) -> bool:
    """Return whether a table is declared local, by its name or else by a pattern."""
    declared = scope.find(schema, table) or find_longest_matching_pattern(scope.patterns, schema, table)
    return declared is not None and declared.kind == "local"


def expand(patterns: tuple[TableScope, ...], tables: Iterable[tuple[str, str]]) -> list[TableScope]:
    """Return the sharing declaration of each table that matches a name pattern."""
    return [
        replace(pattern, schema=schema, table=table)
        for schema, table in tables
        if (pattern := find_longest_matching_pattern(patterns, schema, table))
    ]


def _matches_glob(name: str, glob: str) -> bool:
    return name == glob or fnmatchcase(name, glob)  # a table's own name may contain brackets
