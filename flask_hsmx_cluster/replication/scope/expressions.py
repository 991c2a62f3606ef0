"""Gives one text to a definition that PostgreSQL prints in several ways. Nothing here reads a database.

PostgreSQL doesn't always parse its own SQL into the tree that it has printed. So a definition from a dump, or one that
was pasted from the other gateway, may be printed differently:

- ``((a AND b) AND c)``, which comes from ``BETWEEN`` or a comparison of rows, becomes ``(a AND b AND c)``. So does OR.
- ``(ARRAY[a, b])::text[]``, which comes from ``IN`` on a ``varchar``, becomes ``ARRAY[(a)::text, (b)::text]``.
- ``SELECT 'a'::text`` in a subquery becomes ``SELECT 'a'::text AS text``.

Its ``pretty`` printing would only hide the first of these.
"""

import re
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

_NAME: Final = r'(?:\w+|(?:"[^"]*")+)'
_LENGTH: Final = r"(?:\([-\d,]+\))?"
_CAST: Final = re.compile(
    rf"::(?:{_NAME}\.)?(?P<type>{_NAME}(?: varying| precision)?){_LENGTH}(?P<zone> with(?:out)? time zone)?(?:\[\])?"
    rf"(?: AS (?P<label>{_NAME}))?"
)
#: Strings, quoted names and the quoted bodies of functions are one token each, so nothing in them changes.
_TOKEN: Final = re.compile(
    rf"""'[^']*'|"[^"]*"|(?P<quote>\$[a-z]*\$).*?(?:(?P=quote)|\Z)|{_CAST.pattern}|ARRAY\[|\w+| AND | OR |, |.""",
    re.DOTALL,
)
_PLAIN_NAME: Final = re.compile(r'"[a-z_][a-z0-9_]*"')
_QUOTED: Final = re.compile(r"""'[^']*'|(?:"[^"]*")+|(?P<quote>\$[a-z]*\$).*?(?:(?P=quote)|\Z)""", re.DOTALL)
#: A definition without any of these has only one form.
_SIGNS: Final = (" AND ", " OR ", "ARRAY[", " AS ")
#: A cast labels its column with the type's internal name. These differ from the printed ones.
_INTERNAL_NAMES: Final = {
    **{"smallint": "int2", "integer": "int4", "bigint": "int8", "real": "float4", "double precision": "float8"},
    **{"boolean": "bool", "character": "bpchar", "character varying": "varchar", "bit varying": "varbit"},
    **{"time with time zone": "timetz", "timestamp with time zone": "timestamptz"},
}


@dataclass
class _Brackets:
    """:param cuts: the positions of the opening token, and of the commas directly within."""

    cuts: list[int]
    operator: str | None = None


def normalize_expressions(definition: str) -> str:
    """Return a text that stays the same if the definition is printed and parsed again. It is only for comparing."""
    if not any(sign in definition for sign in _SIGNS):
        return definition
    tokens = ["", *map(_drop_implied_label, _TOKEN.finditer(definition)), ""]
    stack: list[_Brackets] = []
    ends: dict[int, int] = {}
    for position, token in enumerate(tokens):
        if token in ("(", "[", "ARRAY["):
            stack.append(_Brackets([position]))
        elif not stack:
            continue
        elif token == ", ":
            stack[-1].cuts.append(position)
        elif token in (" AND ", " OR "):
            stack[-1].operator = token
        elif token in (")", "]"):
            brackets = stack.pop()
            start = brackets.cuts[0]
            ends[start] = position
            if tokens[start] == "ARRAY[":
                _move_casts_out_of_array(tokens, [*brackets.cuts, position], ends)
            elif tokens[start - 1] == "(" and tokens[position + 1] == brackets.operator:
                tokens[start] = tokens[position] = ""
    return "".join(tokens)


def unquote_keywords(definition: str) -> str:
    """Return a text without the quotes that a name only has for being a keyword. It is only for comparing.

    Each major version has new keywords: PostgreSQL 17 prints ``"json"`` where 15 prints ``json``.
    """
    if '"' not in definition:
        return definition
    return _QUOTED.sub(lambda each: each[0][1:-1] if _PLAIN_NAME.fullmatch(each[0]) else each[0], definition)


def _drop_implied_label(token: re.Match[str]) -> str:
    if label := token["label"]:
        name = token["type"].strip('"')
        if label.strip('"') == _INTERNAL_NAMES.get(name + (token["zone"] or ""), name):
            return token[0].removesuffix(f" AS {label}")
    return token[0]


def _move_casts_out_of_array(tokens: list[str], cuts: list[int], ends: dict[int, int]) -> None:
    """Cast the whole array instead of its elements, as long as all of them have the same cast.

    :param cuts: the positions of the array's brackets and commas.
    :param ends: the position of each closing bracket, by that of its opening one.
    """
    elements = [(before + 1, after - 1) for before, after in pairwise(cuts)]
    casts: list[str] = []
    while (cast := tokens[elements[0][1]]).startswith("::") and all(
        (tokens[first], ends.get(first), tokens[last]) == ("(", last - 1, cast) for first, last in elements
    ):
        for first, last in elements:
            tokens[first] = tokens[last - 1] = tokens[last] = ""
        elements = [(first + 1, last - 2) for first, last in elements]
        casts.append(cast)
    tokens[cuts[0]] = "(" * len(casts) + "ARRAY["
    tokens[cuts[-1]] = "]" + "".join(f"){cast}[]" for cast in reversed(casts))
