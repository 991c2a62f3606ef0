"""Addresses and times in a REST request, rewritten as the settings spell them.

:func:`..settings.model.from_dict` stays strict, because it also reads what is signed and what the other gateway sends.
What it takes anyway is not touched here, and what has the wrong shape is left for it to refuse.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

from ..errors import ChecksFailed, Finding
from ..settings.networks import MAX_ALIASES
from ..translate import gettext as _
from . import fields, spelling, times

#: Where addresses stand (``*``: each entry), with the settings' own reader and the one for people.
_ADDRESSES: dict[str, tuple[Callable[[str], object], Callable[[str], object]]] = {
    "settings.interfaces.*.addresses.*.*": (ip_interface, fields.interface),
    "settings.routes.*.destination": (ip_network, fields.network),
    "settings.routes.*.via": (ip_address, fields.reference),
    "settings.networks.*.dns": (ip_address, fields.reference),
    "settings.advanced.references.*": (ip_address, fields.reference),
}
#: Entries whose port has one name on both gateways, so that this gateway knows how it is spelt.
_SHARED = ("settings.virtual_ips.*", "settings.networks.*", "settings.aliases.*", "settings.routes.*")


def respell(body: dict[str, Any], ports: Callable[[], Collection[str]]) -> None:
    """Rewrite ``settings`` and ``ends`` of a request in place.

    :param ports: returns the names of this gateway's ports; it is asked only about a name with capitals.
    :raises ChecksFailed: names the field that is not understood.
    """
    known, where = cache(ports), ""
    try:
        for path in (*_SHARED, "settings.links.*.ends.*", "ends.*"):
            for holder, key, place in _texts(body, f"{path}.address"):
                where = place
                if not _takes(ip_interface, holder[key]):
                    _place(holder, needs_prefix="aliases" not in path)
            for holder, key, _where in _texts(body, f"{path}.port"):
                name = holder[key]
                holder[key] = spelling.port(name, known() if path in _SHARED and name != name.lower() else ())
        for path, (strict, lenient) in _ADDRESSES.items():
            for holder, key, place in _texts(body, path):
                where = place
                if not _takes(strict, holder[key]):
                    holder[key] = str(lenient(holder[key]))
        for holder, key, place in _texts(body, "settings.advanced.*"):
            where = place
            if key == "stale_wait_s":
                holder[key] = times.stale_wait(holder[key])
            elif key in times.UNITS:
                holder[key] = times.read(holder[key], times.UNITS[key])
    except ValueError as error:
        where = where.removeprefix("settings.")[:120]
        raise ChecksFailed([Finding(
            "malformed", f"{where}: {error}", _("Correct it, and try again."), where)]) from None


def _place(entry: dict[str, Any], *, needs_prefix: bool) -> None:
    written, beside = spelling.single(entry["address"]), entry.get("port", "")
    entry["address"] = str(fields.with_prefix(written) if needs_prefix else fields.hosts(written)[0])
    if written.port and isinstance(beside, str):
        entry["port"] = spelling.port_of(written, beside)


def _takes(read: Callable[[str], object], text: str) -> bool:
    with suppress(ValueError):
        read(text)
        return True
    return False


def _texts(holder: Any, path: str, above: str = "") -> Iterator[tuple[Any, Any, str]]:
    """Yield the texts at a path: what holds each, its key there, and its whole path."""
    if not isinstance(holder, dict | list) or len(holder) > MAX_ALIASES:
        return
    step, _dot, below = path.partition(".")
    for key in list(holder) if isinstance(holder, dict) else range(len(holder)):
        if step in ("*", key):
            if below:
                yield from _texts(holder[key], below, f"{above}{key}.")
            elif isinstance(holder[key], str):
                yield holder, key, f"{above}{key}"
