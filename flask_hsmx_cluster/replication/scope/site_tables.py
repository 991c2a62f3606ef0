"""The tables that a site shares besides the firmware's, with ``HSMX_CLUSTER_SHARED_TABLES``.

A site may share what the firmware leaves to a guess: a table that has no model, or that is local only by its name.
"""

import json
import re
import shlex
from collections.abc import Iterable
from dataclasses import replace
from typing import Literal

from ...core.i18n.sentence import Sentence
from .patterns import find_longest_matching_pattern
from .rules import is_rule_why
from .scope import Scope, TableScope


def is_guess(entry: TableScope | None) -> bool:
    """Return whether only a name, or the lack of a declaration, makes a table local."""
    return entry is None or (entry.kind == "local" and is_rule_why(entry.why))


def name_table(name: str, why: str) -> TableScope:
    """Return the entry that shares all of ``table`` or ``schema.table``.

    :raises ConfigError: the name is invalid.
    """
    schema, _, table = (name if "." in name else f"public.{name}").partition(".")
    return TableScope(schema, table, "shared", why=why)


def add_site_tables(scope: Scope, names: Iterable[str], why: str, kind: Literal["shared", "local"] = "shared") -> Scope:
    """Return a scope that also has these tables, unless the firmware declares them."""
    entries = []
    for named in (name_table(name, why) for name in names):
        entry = scope.find(named.schema, named.table)
        is_declared = not is_guess(entry or find_longest_matching_pattern(scope.patterns, named.schema, named.table))
        if not is_declared and not named.table.startswith("alembic_version"):
            entries.append(replace(entry or named, kind=kind, why=why))
    return scope.with_entries(entries)


def advise_sharing(names: Iterable[str]) -> str:
    """Say how a site shares these tables. They must include those that the key has already."""
    tables = sorted({name.removeprefix("public.") for name in names})
    value = json.dumps(tables, ensure_ascii=False) if re.search(r"[\s,\[]", "".join(tables)) else " ".join(tables)
    return Sentence(
        "Set `%(line)s` in the app's configuration on both gateways. Then restart the app on each, and run "
        "`flask cluster agent restart --within-s 60` there. "
        "Before the second gateway, wait until a failover would work again.",
        line=f"HSMX_CLUSTER_SHARED_TABLES={shlex.quote(value)}",
    )
