"""Misspelt keys in settings that a person has written: unnoticed, ``alias`` for ``aliases`` would delete them all.

This is not part of reading settings, which also come from the store and from the other gateway.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import is_dataclass
from difflib import get_close_matches
from functools import cache
from itertools import islice
from typing import Any, get_args, get_origin, get_type_hints

from ..errors import ChecksFailed, Finding

#: So many are named at once: the same mistake may be in each row of a long list.
MOST_NAMED = 10

_fields = cache(get_type_hints)


def demand_known(data: object, kind: Any, name: str) -> None:
    """Hold the keys of a dict form, at any depth, against the fields of its dataclasses. Values are not looked at.

    :param kind: the type that it stands for, such as ``Settings``.
    :param name: what its writer calls it.
    :raises ChecksFailed: names the keys that do not exist.
    """
    if findings := list(islice(_unknown(data, kind, name), MOST_NAMED)):
        raise ChecksFailed(findings)


def _unknown(data: object, kind: Any, path: str) -> Iterator[Finding]:
    if isinstance(data, list) and get_origin(kind) is tuple:
        for number, row in enumerate(data):
            yield from _unknown(row, get_args(kind)[0], f"{path}.{number}")
    elif isinstance(data, dict) and get_origin(kind) is Mapping:
        for key, value in data.items():
            yield from _unknown(value, get_args(kind)[1], f"{path}.{key:.60}")
    elif isinstance(data, dict) and isinstance(kind, type) and is_dataclass(kind):
        known = _fields(kind)
        for key, value in data.items():
            if key in known:
                yield from _unknown(value, known[key], f"{path}.{key}")
            else:
                near = get_close_matches(key[:60].lower(), known, n=1)
                remedy = f"Did you mean {near[0]!r}?" if near else f"Known: {', '.join(known)}."
                yield Finding("malformed", f"There is no key {key!r:.60} in {path}.", remedy)
