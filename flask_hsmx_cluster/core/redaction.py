"""Finds the secrets in settings and configuration, and removes them and rows' values from texts that quote them."""

import base64
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any
from urllib.parse import quote, unquote, urlsplit

REDACTED = "[redacted]"
#: Secrets shorter than this are not redacted in free text, because gaps in ordinary words would reveal them.
SHORTEST_SECRET = 4
#: A part of a URL's path or query is treated as a secret if it has at least this many characters.
MIN_TOKEN_LENGTH = 12
_SECRET_WORDS = r"password|passwd|passphrase|secret|token|api[_-]?key"
_SECRET_KEY = re.compile(rf"(?:{_SECRET_WORDS})$", re.IGNORECASE)
#: Patterns of secrets that are not in the current settings, each with its replacement.
_FORMS = (
    (re.compile(r"(://)[^\s/]*@"), rf"\1{REDACTED}@"),
    (re.compile(r"(https?://[^\s/?]+)[/?][^\s\"']+", re.IGNORECASE), rf"\1/{REDACTED}"),
    (
        re.compile(
            rf"""((?:{_SECRET_WORDS})["']?(?:=|: (?=["']))|--(?:{_SECRET_WORDS}) |Bearer )("[^"]*"|'[^']*'|\S+)""",
            re.IGNORECASE,
        ),
        rf"\1{REDACTED}",
    ),
    (re.compile(r"(?<![\w-])[0-9A-Z]{4}(?:-[0-9A-Z]{4}){3,}(?![\w-])"), REDACTED),  # a pairing code
    (re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY.*", re.DOTALL), REDACTED),
    (re.compile(r"(Authorization: Basic |PASSWORD (?='))('[^']*'|\S+)", re.IGNORECASE), rf"\1{REDACTED}"),
    (
        re.compile(r"(?:\b(?:scrypt|pbkdf2):|\bSCRAM-SHA-256\$|\$(?:argon2\w*|2[aby]|[156y])\$)\S{12,}"),
        REDACTED,
    ),  # a hash
)
#: The labels that begin the detail lines of a PostgreSQL error, in English, German and French.
_LABELS = r"D[EÉ]TAIL|[CK]ONTEXTE?|QUERY|ANFRAGE|REQUÊTE|STATEMENT|(?:LINE|ZEILE|LIGNE) \d+"
#: Matches where a PostgreSQL or SQLAlchemy error begins to quote row values.
#: All text after that point is removed, because a value may hold any character.
_ROW_VALUES = (
    (re.compile(rf"\s?(?:\b(?:{_LABELS})[ \xa0]?:|\[(?:SQL|parameters):)\s.*", re.DOTALL), ""),
    (re.compile(r"(\)=|Failing row contains )\(.*", re.DOTALL), rf"\1{REDACTED}"),
    (
        re.compile(
            r'(\b(?:invalid|malformed|out of range|syntax error in)\b[^:\n]{0,140}: (?=")|invalid value (?=")'
            r'|(?:value|time zone) (?="[^"]*" (?:is out of range|not recognized))|: (?=[»«])).*',
            re.DOTALL,
        ),
        rf"\1{REDACTED}",
    ),
)
#: Words that mark a secret in a program's options, variables and output.
#: These words are too common to redact in the cluster's own texts.
_LOOSE_NAME = rf"(?:{_SECRET_WORDS}|pwd|psk|[_-]key|[_-]pass)[\w-]{{0,30}}"
_ASSIGNMENT = re.compile(rf"""({_LOOSE_NAME}["']?[ \t]?[:=][ \t]*)("[^"]*"|'[^']*'|\S+)""", re.IGNORECASE)
_OPTION = re.compile(rf"-[\w-]{{0,30}}{_LOOSE_NAME}", re.IGNORECASE)
_VARIABLE = re.compile(rf"(?:{_SECRET_WORDS}|_key|_pass)$", re.IGNORECASE)


def find_secrets(data: Any) -> set[str]:
    """Return the secrets in JSON data, in each form in which a message may quote them."""
    return {
        form
        for secret in _iter_secrets(data)
        if len(secret) >= SHORTEST_SECRET
        for form in (
            secret,
            quote(secret, safe="", errors="replace"),
            unquote(secret),
            json.dumps(secret)[1:-1],
            base64.b64encode(secret.encode(errors="replace")).decode(),
        )
    }


def remove_secrets(text: str, secrets: Collection[str]) -> str:
    """Return a text without the given secrets."""
    for secret in sorted((secret for secret in secrets if secret in text), key=len, reverse=True):
        text = text.replace(secret, REDACTED)
    return text


def remove_row_values(text: str) -> str:
    """Remove the row values that a database error quotes from a text. A text without any is returned unchanged."""
    cleaned = text
    for pattern, replacement in _ROW_VALUES:
        cleaned = pattern.sub(replacement, cleaned)
    return text if cleaned == text else cleaned


def redact_output(text: str, argv: Sequence[str] = (), environment: Mapping[str, str] | None = None) -> str:
    """Redact known secrets, and anything that looks like a secret, from the output of the firmware's code."""
    given = [value for name, value in (environment or {}).items() if _VARIABLE.search(name)]
    given += (value for option, value in pairwise(argv) if _OPTION.fullmatch(option))
    given += (value.strip("\"'") for argument in argv for _, value in _ASSIGNMENT.findall(argument))
    secrets = find_secrets([[{"secret": value} for value in given], list(argv), list((environment or {}).values())])
    cleaned = _ASSIGNMENT.sub(rf"\1{REDACTED}", redact(text, secrets))
    return text if cleaned == text else cleaned


def redact(data: Any, secrets: Collection[str], depth: int = 0) -> Any:
    """Return JSON data without the given secrets, without values of secret keys, and without what looks secret."""
    if isinstance(data, str):
        data = remove_row_values(data)
        # Apply these two patterns first, before other replacements break up the URLs.
        for pattern, replacement in _FORMS[:2]:
            data = pattern.sub(replacement, data)
        data = remove_secrets(data, secrets)
        for pattern, replacement in _FORMS[2:]:
            data = pattern.sub(replacement, data)
        # Return a plain str, because a Sentence would still hold the secrets in its placeholder values.
        return data.encode(errors="replace").decode()
    if depth > 20:
        return REDACTED
    if isinstance(data, dict):
        return {
            key: REDACTED
            if isinstance(value, str) and _SECRET_KEY.search(str(key))
            else redact(value, secrets, depth + 1)
            for key, value in data.items()
        }
    return [redact(item, secrets, depth + 1) for item in data] if isinstance(data, list | tuple) else data


def _iter_secrets(data: Any) -> Iterator[str]:
    """Yield the values of secret keys, and the passwords, paths and queries of URLs."""
    if isinstance(data, dict):
        yield from (value for key, value in data.items() if isinstance(value, str) and _SECRET_KEY.search(key))
        data = list(data.values())
    if isinstance(data, list | tuple):
        for item in data:
            yield from _iter_secrets(item)
    elif isinstance(data, str) and "://" in data:
        with suppress(ValueError):
            url = urlsplit(data)
            yield url.password or ""
            yield from re.findall(rf"(?:{_SECRET_WORDS})=([^&]+)", url.query)
            if url.scheme.startswith("http"):  # a server's reply may quote a token without the rest of the URL
                pieces = re.split("[/&=]", f"{url.path}/{url.query}")
                yield from (url.path, url.query, *(piece for piece in pieces if len(piece) >= MIN_TOKEN_LENGTH))
