"""Which of a database's objects depend on which. Nothing here reads a database.

PostgreSQL refuses to drop or retype what something else depends on. So the SQL for that removes the dependent objects
first, and creates them again. Unlike ``CASCADE``, it names each one, and stops at anything that isn't compared.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Literal, cast

from ..scope.table_schema import shorten_to_single_line
from .changes import write_guard
from .worker_api import MAX_SQL, Details


class Node(Details, total=False):
    """An object, with those of its details that need no other object."""

    #: A ``computation`` is a function or a generated column. What is ``adapting`` follows a column's new type by
    #: itself. A ``prerequisite`` isn't compared, and is created with whatever needs it.
    role: Literal["table", "column", "enum", "domain", "computation", "adapting", "rights", "prerequisite"]
    addresses: list[str]  #: the catalog and the oid of each of its parts; for a column also its number
    needs: list[str]  #: the addresses on which it depends
    is_inline: bool  #: whether CREATE TABLE has it
    column: str  #: a column's bare name


def cut_sql(sql: str) -> str:
    return sql if len(sql) <= MAX_SQL else f"{sql[: MAX_SQL - 1]}…"


class Dependencies:
    """:param nodes: each with its name and that of its table."""

    def __init__(self, nodes: Iterable[tuple[str, str, Node]]) -> None:
        self._nodes: dict[str, Node] = {}
        self._parts: dict[str, list[str]] = defaultdict(list)
        for name, table, node in nodes:
            if duplicate := self._nodes.get(name):  # equal indexes or constraints count as one
                duplicate["drop"] = _join([duplicate.get("drop", ""), node.get("drop", "")])
                duplicate["addresses"] = duplicate.get("addresses", []) + node.get("addresses", [])
            else:
                self._nodes[name] = node
                self._parts[table].append(name)
        owners = {each: name for name, node in self._nodes.items() for each in node.get("addresses", ())}
        self._needs: dict[str, set[str]] = defaultdict(set)
        self._users: dict[str, set[str]] = defaultdict(set)
        for name, node in self._nodes.items():
            for address in node.get("needs", ()):
                # The columns of a view or of a composite type belong to the whole.
                if (needed := owners.get(address) or owners.get(address.rpartition(" ")[0])) and needed != name:
                    self._needs[name].add(needed)
                    self._users[needed].add(name)

    def describe(self, name: str) -> Details | None:
        if (node := self._nodes.get(name)) is None:
            return None
        details = cast("Details", {key: value for key, value in node.items() if key in Details.__optional_keys__})
        parts = self._parts[name.removeprefix("table ")] if node.get("role") == "table" else []
        users = self._sort(self._find_blocking_users(name, parts))
        needed = _follow(self._needs, [name, *parts])
        details["level"] = len(needed)
        details["enums"] = sorted(each for each in needed if self._has_role(each, "enum"))
        details["create"] = cut_sql(self._create(name))
        details["detach"] = _join(map(self._detach, reversed(users)))
        details["attach"] = _join(map(self._attach, users))
        if parts:
            columns = [each for each in parts if self._has_role(each, "column")]
            details["columns"] = {shorten_to_single_line(self._nodes[each]["column"]): each for each in columns}
            details["labels"] = [
                self._nodes[each].get("label", "") for each in parts if self._has_role(each, "adapting")
            ]
            rest = [each for each in {*parts} - {name, *columns} if not self._nodes[each].get("is_inline")]
        else:
            rest = [each for each in self._users[name] if self._has_role(each, "rights")]
        details["finish"] = _join(map(self._create, self._sort(rest)))
        for key in ("drop", "clear", "fill", "default"):
            if key in details:
                details[key] = cut_sql(details[key])
        if self._has_role(name, "computation"):
            details["is_checked"] = any(map(self._can_refuse, users))
        if not self._can_refuse(name):
            details.pop("limits", None)
        return details

    def _has_role(self, name: str, *roles: str) -> bool:
        return self._nodes[name].get("role") in roles

    def _can_refuse(self, name: str) -> bool:
        """Return whether an object can refuse a replicated row. A domain can only if a shared table uses it."""
        if self._has_role(name, "domain"):
            return any(self._has_role(each, "column") for each in _follow(self._users, [name]))
        return "limits" in self._nodes[name]

    def _find_blocking_users(self, name: str, parts: list[str]) -> set[str]:
        if parts:  # they go with their table
            return _follow(self._users, parts) - {*parts}
        direct = self._users[name]
        if self._has_role(name, "column"):
            direct = {each for each in direct if not self._has_role(each, "adapting", "prerequisite")}
        return {each for each in direct | _follow(self._users, direct) if not self._has_role(each, "prerequisite")}

    def _sort(self, names: Iterable[str]) -> list[str]:
        """Return objects in an order in which they can be created. One needs more than anything that it needs."""
        return sorted(names, key=lambda name: (len(_follow(self._needs, [name])), name))

    def _create(self, name: str) -> str:
        needed = [] if self._has_role(name, "rights") else sorted(self._needs[name])
        first = [self._nodes[each]["create"] for each in needed if self._has_role(each, "prerequisite")]
        return _join([*first, self._nodes[name]["create"]])

    def _detach(self, name: str) -> str:
        node = self._nodes[name]
        if self._has_role(name, "column"):  # it keeps its values
            return f"ALTER TABLE {node['table']} ALTER {node['label']} TYPE text;"
        return "" if self._has_role(name, "table") else node.get("drop", "")

    def _attach(self, name: str) -> str:
        node = self._nodes[name]
        if self._has_role(name, "column"):
            label, type_name = node["label"], node["type"]
            cast = f"{label}::{type_name}"
            is_same = (
                f"CASE jsonb_typeof(to_jsonb({cast})) WHEN 'number' THEN to_jsonb({cast}) = {label}::jsonb "
                f"ELSE {cast}::text = {label} END"
            )
            change = f"ALTER TABLE {node['table']} ALTER {label} TYPE {type_name} USING {cast};"
            return f"{write_guard(node['table'], is_same)}\n{change}"
        return "" if self._has_role(name, "table") else node["create"]


def _follow(edges: Mapping[str, set[str]], names: Iterable[str]) -> set[str]:
    """Return all that can be reached from some objects."""
    reached: set[str] = set()
    waiting = list(names)
    while waiting:
        new = edges.get(waiting.pop(), set()) - reached
        reached |= new
        waiting += new
    return reached


def _join(statements: Iterable[str]) -> str:
    return cut_sql("\n".join(filter(None, statements)))
