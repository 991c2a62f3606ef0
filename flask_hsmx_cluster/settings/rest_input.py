"""Settings that a person wrote as JSON: normalises addresses and times, and refuses misspelt keys.

:func:`.model.from_dict` stays strict, because it also reads what is signed and what the other gateway sends.
Values that it accepts are not changed here, and values of the wrong shape are left for it to refuse.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from difflib import get_close_matches
from functools import cache
from ipaddress import ip_address, ip_interface, ip_network
from itertools import islice
from typing import Any, get_args, get_origin, get_type_hints

from ..errors import ChecksFailed, Finding
from ..networks.config import MAX_ALIASES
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
#: Unknown keys reported at once: the same mistake may be in each row of a long list.
MAX_NAMED = 10
_fields = cache(get_type_hints)


def normalise(body: dict[str, Any], ports: Callable[[], Collection[str]]) -> None:
    """Rewrite ``settings``, ``ends`` and the times of a request in place.

    :param ports: returns the names of this gateway's ports; it is asked only about a name with capitals.
    :raises ChecksFailed: names the field that is not understood.
    """
    known, where = cache(ports), ""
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
    written, beside = parsing.single(entry["address"]), entry.get("port", "")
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


def refuse_unknown_keys(data: object, kind: Any, name: str) -> None:
    """Refuse keys, at any depth, that the dataclasses lack. Values are not checked.

    An unnoticed ``alias`` for ``aliases`` would delete all aliases. Stored settings and the peer's skip this check.

    :param kind: the data's type, such as ``Settings``.
    :param name: the data's key in the request.
    :raises ChecksFailed: names the keys that do not exist.
    """
    if findings := list(islice(_unknown_keys(data, kind, name), MAX_NAMED)):
        raise ChecksFailed(findings)


def _unknown_keys(data: object, kind: Any, path: str) -> Iterator[Finding]:
    if isinstance(data, list) and get_origin(kind) is tuple:
        for number, row in enumerate(data):
            yield from _unknown_keys(row, get_args(kind)[0], f"{path}.{number}")
    elif isinstance(data, dict) and get_origin(kind) is Mapping:
        for key, value in data.items():
            yield from _unknown_keys(value, get_args(kind)[1], f"{path}.{key:.60}")
    elif isinstance(data, dict) and isinstance(kind, type) and is_dataclass(kind):
        known = _fields(kind)
        for key, value in data.items():
            if key in known:
                yield from _unknown_keys(value, known[key], f"{path}.{key}")
            else:
                near = get_close_matches(key[:60].lower(), known, n=1)
                remedy = (
                    Sentence("Did you mean %(near)s?", near=repr(near[0]))
                    if near
                    else Sentence("Known: %(known)s.", known=", ".join(known))
                )
                yield Finding(
                    "malformed", Sentence("There is no key %(key)s in %(path)s.", key=f"{key!r:.60}", path=path), remedy
                )
