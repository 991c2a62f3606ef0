"""Settings that a person wrote as JSON: normalises addresses, targets and times, and sorts out unknown keys.

:func:`.model.from_dict` stays strict, because it also reads what is signed and what the other gateway sends.
Values that it accepts are not changed here, and values of the wrong shape are left for it to refuse.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from difflib import SequenceMatcher
from functools import cache, lru_cache
from ipaddress import ip_address, ip_interface, ip_network
from itertools import islice
from typing import Any, get_args, get_origin, get_type_hints

from ..errors import ChecksFailed, Finding
from ..networks.config import MAX_ALIASES
from ..notify import parsing as notify_parsing
from ..notify.config import MAX_TARGETS
from ..rehearsal import window
from ..sentence import Sentence
from ..translate import gettext as _
from . import fields, parsing

#: Paths of addresses (``*``: each entry), with the strict parser and the lenient one.
_ADDRESSES: dict[str, tuple[Callable[[str], object], Callable[[str], object]]] = {
    "settings.interfaces.*.addresses.*.*": (ip_interface, fields.interface),
    "settings.routes.*.destination": (ip_network, fields.network),
    "settings.routes.*.via": (ip_address, fields.reference),
    "settings.networks.*.dns": (ip_address, fields.reference),
    "settings.advanced.references.*": (ip_address, fields.reference),
}
#: Entries whose port has one name on both gateways, so that this gateway knows how it is spelt.
_SHARED = ("settings.virtual_ips.*", "settings.networks.*", "settings.aliases.*", "settings.routes.*")
#: The arguments of the weekly rehearsal.
_WINDOW: dict[str, Callable[[str], str]] = {
    "day": lambda text: text.strip().lower(),
    "time": window.normalise_time,
    "zone": window.normalise_zone,
}
#: Misspelt keys reported at once: the same mistake may be in each row of a long list.
MAX_NAMED = 10
#: Ignored keys that an answer lists.
MAX_IGNORED = 100
#: A longer key resembles no field.
MAX_KEY_LENGTH = 60
_SHORT_WORD = 4
_TIME_UNITS = ("ms", "s", "sec", "secs", "seconds", "min", "mins", "minutes", "h", "hours")
_ROW_NUMBER = re.compile(r"\.[0-9]{1,9}(?=\.|$)")
_fields = cache(get_type_hints)


def normalise(body: dict[str, Any], ports: Callable[[], Collection[str]]) -> None:
    """Rewrite ``settings``, ``ends`` and the times of a request in place.

    :param ports: returns the names of this gateway's ports; it is asked only about a name with capitals.
    :raises ChecksFailed: names the field that is not understood.
    """
    known = cache(ports)
    where = ""
    try:
        if isinstance(settings := body.get("settings"), dict) and isinstance(settings.get("aliases"), list):
            where = "aliases"
            settings["aliases"] = list(islice(_without_ranges(settings["aliases"]), MAX_ALIASES + 1))
        for path in (*_SHARED, "settings.links.*.ends.*", "ends.*"):
            for holder, key, place in _texts(body, f"{path}.address"):
                where = place
                if not _parses(ip_interface, holder[key]):
                    _normalise_address(holder, needs_prefix="aliases" not in path)
            for holder, key, _where in _texts(body, f"{path}.port"):
                name = holder[key]
                holder[key] = parsing.port(name, known() if path in _SHARED and name != name.lower() else ())
        for path, (strict, lenient) in _ADDRESSES.items():
            for holder, key, place in _texts(body, path):
                where = place
                if not _parses(strict, holder[key]):
                    holder[key] = str(lenient(holder[key]))
        for holder, key, place in _texts(body, "settings.advanced.*"):
            where = place
            if key == "stale_wait_s":
                holder[key] = parsing.stale_wait(holder[key])
            elif key in parsing.UNITS:
                holder[key] = parsing.parse_time(holder[key], parsing.UNITS[key])
        if isinstance(settings, dict) and isinstance(targets := settings.get("notify"), list):
            targets[:MAX_TARGETS] = [
                notify_parsing.normalised(row) if isinstance(row, dict) else row for row in targets[:MAX_TARGETS]
            ]
        for key, normalise_text in _WINDOW.items():
            if isinstance(body.get(key), str):
                body[key] = normalise_text(body[key])
        for key in ("duration_s", "within_s", "confirm_within_s"):
            if isinstance(body.get(key), str) and not body[key].strip().isdecimal():  # a bare number is JSON's
                where = key
                body[key] = parsing.parse_time(body[key], "s")
    except ValueError as error:
        where = where.removeprefix("settings.")[:120]
        raise ChecksFailed(
            [Finding("malformed", f"{where}: {error}", _("Correct it, and try again."), where)]
        ) from None


def _without_ranges(aliases: list[Any]) -> Iterator[Any]:
    """Yield an entry for each address of a range, and all others as they are."""
    for entry in aliases:
        written = None
        if isinstance(entry, dict) and isinstance(entry.get("address"), str):
            with suppress(ValueError):  # it is reported later, with its place
                written = parsing.parse_address(entry["address"])
        if written is None or written.first == written.last:
            yield entry
        else:
            port = f"@{written.port}" if written.port else ""
            yield from ({**entry, "address": f"{host}{port}"} for host in fields.hosts(written))


def _normalise_address(entry: dict[str, Any], *, needs_prefix: bool) -> None:
    written = parsing.single(entry["address"])
    beside = entry.get("port", "")
    entry["address"] = str(fields.with_prefix(written) if needs_prefix else fields.hosts(written)[0])
    if written.port and isinstance(beside, str):
        entry["port"] = parsing.port_of(written, beside)


def _parses(read: Callable[[str], object], text: str) -> bool:
    with suppress(ValueError):
        read(text)
        return True
    return False


def _texts(holder: Any, path: str, above: str = "") -> Iterator[tuple[Any, Any, str]]:
    """Yield container, key and full path of each string at a path."""
    if not isinstance(holder, dict | list) or len(holder) > MAX_ALIASES:
        return
    step, _dot, below = path.partition(".")
    for key in list(holder) if isinstance(holder, dict) else range(len(holder)):
        if step in ("*", key):
            if below:
                yield from _texts(holder[key], below, f"{above}{key}.")
            elif isinstance(holder[key], str):
                yield holder, key, f"{above}{key}"


def drop_own_keys(data: object, kind: Any, name: str) -> list[str]:
    """Remove a program's own keys, at any depth, and return their paths. Values are not checked.

    :param kind: the data's type, such as ``Settings``.
    :param name: the data's key in the request.
    :raises ChecksFailed: names the keys that are misspelt. An ignored ``alias`` would delete all ``aliases``.
    """
    findings: list[Finding] = []
    dropped: dict[str, None] = {}
    for holder, known, path in _records(data, kind, name):
        for key in [key for key in holder if key not in known]:
            if meant := next((field for field in known if _is_misspelt(key, field, holder)), None):
                text = Sentence("There is no key %(key)s in %(path)s.", key=f"{key!r:.60}", path=path)
                findings.append(Finding("malformed", text, Sentence("Did you mean %(near)s?", near=repr(meant))))
                if len(findings) == MAX_NAMED:
                    raise ChecksFailed(findings)
            else:
                dropped[f"{_ROW_NUMBER.sub('.*', path)}.{key:.60}"] = None
                del holder[key]
    if findings:
        raise ChecksFailed(findings)
    return list(islice(dropped, MAX_IGNORED))


def _records(data: object, kind: Any, path: str) -> Iterator[tuple[dict[str, Any], Collection[str], str]]:
    """Yield each object that stands for a dataclass, with the names of its fields and its path."""
    if isinstance(data, list) and get_origin(kind) is tuple:
        for number, row in enumerate(data):
            yield from _records(row, get_args(kind)[0], f"{path}.{number}")
    elif isinstance(data, dict) and get_origin(kind) is Mapping:
        for key, value in data.items():
            yield from _records(value, get_args(kind)[1], f"{path}.{key:.60}")
    elif isinstance(data, dict) and isinstance(kind, type) and is_dataclass(kind):
        known = _fields(kind)
        yield data, known, path
        for key, hint in known.items():
            yield from _records(data.get(key), hint, f"{path}.{key}")


def _is_misspelt(key: str, field: str, holder: Mapping[str, Any]) -> bool:
    """Return whether an unknown key is a near miss of a field. More counts as one if the field itself is missing."""
    if len(key) > MAX_KEY_LENGTH or not key[:1].isalnum():  # _name and $schema are marked as a program's own
        return False
    missing = field not in holder
    if missing and key.endswith(f"_{field}") and isinstance(holder[key], list):  # ip_aliases
        return True
    typed = _stem(key)
    wanted = _stem(field)
    if abs(len(typed) - len(wanted)) > 1:
        return False
    if sorted(typed) == sorted(wanted):
        return True
    matcher = SequenceMatcher(None, typed, wanted)
    wrong_letters = max(len(typed), len(wanted)) - sum(block.size for block in matcher.get_matching_blocks())
    if len(wanted) <= _SHORT_WORD:  # one letter makes another word: notes and nodes, sort and port
        return wrong_letters == 1 and (missing or len(typed) != len(wanted))
    return wrong_letters <= (2 if missing and len(wanted) > 2 * _SHORT_WORD else 1)


@lru_cache(maxsize=256)
def _stem(key: str) -> str:
    """Return a key without case, separators, unit of time and plural."""
    words = re.split("[ _-]+", re.sub("(?<=[a-z])(?=[A-Z])", "_", key).lower())
    if len(words) > 1 and words[-1] in _TIME_UNITS:
        words.pop()
    return re.sub("(?<=...)s+(es)?$", "", "".join(words))
