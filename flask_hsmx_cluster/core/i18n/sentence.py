"""The sentences of alarms, events and errors: a key and its values, which the reader's side can translate.

The key is the English text with ``%(name)s`` placeholders, as in gettext. JSON carries the English text in its place,
and the keys beside it under ``sentences``: programs and older gateways read only the text.
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, SupportsIndex

_PLACEHOLDER = re.compile(r"%(?:\((\w+)\)s|%)")
#: Translation keys are omitted if they would make a message longer than this many bytes.
MAX_SIZE = 500_000
#: Maximum nesting depth of sentences, and of the JSON data that is searched for sentences.
MAX_DEPTH = 8


class Sentence(str):
    """An English text that keeps its translation key and placeholder values. A value may be a sentence itself."""

    key: str
    values: dict[str, str]

    def __new__(cls, key: str, /, **values: object) -> Sentence:
        texts = {name: str(value) for name, value in values.items()}
        self = super().__new__(cls, key % texts)
        self.key = key
        self.values = texts
        return self

    def __getnewargs_ex__(self) -> tuple[tuple[str], dict[str, str]]:
        return (self.key,), self.values

    def __str__(self) -> str:
        return self

    def __getitem__(self, index: SupportsIndex | slice) -> str:
        part = super().__getitem__(index)
        return self if part == self else part  # a text that has not changed keeps its translation key

    def strip(self, characters: str | None = None) -> str:
        part = super().strip(characters)
        return self if part == self else part


def join_sentences(parts: Iterable[str], separator: str = " ") -> Sentence:
    """Join the non-empty texts into one. Each part keeps its translation key."""
    values = {f"p{index}": part for index, part in enumerate(filter(None, parts))}
    return Sentence(separator.replace("%", "%%").join(f"%({name})s" for name in values), **values)


def shorten(text: str, max_length: int) -> str:
    """Return a text of at most that many characters, with ``…`` where it was cut."""
    return text if len(text) <= max_length else f"{text[: max_length - 1]}…"


def replace_unprintable(text: str, replacement: str = "") -> str:
    """Replace or drop each unprintable character in untrusted text. A translatable text loses its translation key."""
    return "".join(char if char.isprintable() else replacement for char in text)


def collect_translation_keys(data: object) -> dict[str, Any]:
    """Return the translation key and values of each sentence in JSON-like data, by its English text."""
    keys = {}
    waiting = [data]
    for item in waiting:
        if type(item) is str:  # most items of a long message
            continue
        if isinstance(item, Sentence):
            keys[str(item)] = [item.key, item.values]
            waiting += item.values.values()
        elif isinstance(item, (dict, list, tuple)):
            waiting += item.values() if isinstance(item, dict) else item
    return keys


def add_translation_keys(message: Mapping[str, object]) -> Mapping[str, object]:
    """Return a message with the translation keys of its sentences added, ready for JSON."""
    keyed = {**message, "sentences": collect_translation_keys(message)}
    return keyed if keyed["sentences"] and len(json.dumps(keyed, default=str)) <= MAX_SIZE else message


def restore_translatable_texts(data: Any, keys: object) -> Any:
    """Turn the plain strings in JSON data back into translatable sentences.

    A translation key is ignored if it does not reproduce its string.
    """
    if not isinstance(keys, dict):
        return data
    known: dict[str, str] = {}

    def restore_nested_value(item: Any, depth: int) -> Any:
        if depth > MAX_DEPTH:
            return item
        if isinstance(item, dict):
            return {name: restore_nested_value(value, depth + 1) for name, value in item.items()}
        if isinstance(item, list):
            return [restore_nested_value(value, depth + 1) for value in item]
        return known.get(item, item) if isinstance(item, str) else item

    depths: dict[str, int] = {}
    # Restore the shortest texts first, so that nested sentences exist before the sentences that contain them.
    for text in sorted(keys, key=len):
        match keys[text]:
            case [str(key), dict(values)] if _translation_key_matches_text(text, key, values):
                depths[text] = 1 + max((depths.get(value, 0) for value in values.values()), default=0)
                if depths[text] <= MAX_DEPTH:
                    known[text] = Sentence(key, **restore_nested_value(values, 0))
    return restore_nested_value(data, 0)


def _translation_key_matches_text(text: str, key: str, values: Mapping[str, Any]) -> bool:
    """Return whether a key and its values produce this text, without building a much longer text."""
    names = [name for name in _PLACEHOLDER.findall(key) if name]
    return (
        "%" not in _PLACEHOLDER.sub("", key)
        and values.keys() == set(names)
        and all(isinstance(value, str) for value in values.values())
        and sum(len(values[name]) for name in names) <= len(text)
        and key % values == text
    )
