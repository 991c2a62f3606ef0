"""The words for differing definitions, in alarms and on the command line."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from ...core.i18n.sentence import Sentence, join_sentences
from . import api

#: The most objects that one text names, and the most characters of each name.
MAX_NAMED: Final = 8
MAX_NAME_SHOWN: Final = 80
#: The forms of the names in :mod:`.catalog`. The gateways exchange those in English. The first form that fits counts.
_FORMS: Final = (
    Sentence("time zone of the app's sessions"),
    Sentence("column %(name)s", name=""),
    Sentence("generated column %(name)s", name=""),
    Sentence("default of %(name)s", name=""),
    Sentence("table %(name)s", name=""),
    Sentence("view %(name)s", name=""),
    Sentence("function %(name)s", name=""),
    Sentence("enum %(name)s", name=""),
    Sentence("domain %(name)s", name=""),
    Sentence("extension %(name)s", name=""),
    Sentence("rights on %(name)s", name=""),
    Sentence("index on %(name)s", name=""),
    Sentence("unique index on %(name)s", name=""),
    Sentence("row security of %(name)s", name=""),
    Sentence("disabled foreign keys of %(name)s", name=""),
    Sentence("trigger %(name)s on %(table)s", name="", table=""),
    Sentence("rule %(name)s on %(table)s", name="", table=""),
    Sentence("policy %(name)s on %(table)s", name="", table=""),
    Sentence("%(name)s of %(table)s", name="", table=""),
)


class Named(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def table(self) -> str: ...


def make_translatable(name: str) -> str:
    """Return an object's name as a sentence with the same English text."""
    for form in _FORMS:
        if match := re.fullmatch(form.key % {key: f"(?P<{key}>.+)" for key in form.values}, name, re.DOTALL):
            return Sentence(form.key, **match.groupdict())
    return name


def join_names(objects: Sequence[Named]) -> str:
    first = join_sentences((make_translatable(_shorten_name(each)) for each in objects[:MAX_NAMED]), "; ")
    more = len(objects) - MAX_NAMED
    return Sentence("%(names)s and %(n)s more", names=first, n=more) if more > 0 else first


def _shorten_name(each: Named) -> str:
    """Cut a long name, but keep its table. That of a constraint comes last."""
    if len(each.name) <= MAX_NAME_SHOWN:
        return each.name
    start = f"{each.name[:MAX_NAME_SHOWN].rstrip()}…"
    is_named = re.search(rf" (on|of|column|table) {re.escape(each.table)}[ .]", start)
    return f"{start} of {each.table}" if each.table and not is_named else start


def format_differences(reply: api.Differences, with_accepted: bool) -> Iterator[str]:
    """Yield the lines that show each difference, with the SQL for either gateway. The other lines are comments."""
    for each in reply["differences"]:
        if with_accepted or not each["is_accepted"]:
            yield f"-- {each['name']} ({_describe_state(each)})"
            for gateway, other, sql in list_changes(each):
                yield f"-- To make {gateway} like {other}, run on {gateway}:"
                yield from sql.split("\n")
            yield ""
    if reply["more"] and (with_accepted or reply["open"]):
        yield f"-- and {reply['more']} more"
    if reply["open"]:
        yield f"Definitions that differ: {reply['open']}."
        yield "For each, run the SQL of one gateway only."
        if list_acceptable(reply):
            yield f"To accept one instead, run `{api.ACCEPT_COMMAND} ID`. Without an id, it accepts all that it may."


def _describe_state(difference: api.DefinitionDifferenceJson) -> str:
    if difference["is_accepted"]:
        return "accepted"
    return "can stop replication" if difference.get("can_stop_replication") else f"id {difference.get('id', 'unknown')}"


def list_changes(difference: api.DefinitionDifferenceJson) -> list[tuple[str, str, str]]:
    """Return each gateway with the other one, and the SQL that makes it like that."""
    gateways = sorted(difference["sql"])
    changes = difference.get("changes", {})  # Only for 0.13: its agent sends none.
    return [
        (gateway, other, changes.get(gateway, difference["sql"][other]))
        for gateway, other in zip(gateways, reversed(gateways), strict=True)
    ]


def list_acceptable(reply: api.Differences) -> list[api.DefinitionDifferenceJson]:
    return [each for each in reply["differences"] if not (each["is_accepted"] or each.get("can_stop_replication"))]
