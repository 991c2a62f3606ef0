"""Turns typed fields and options into settings, for the pages and the command line.

:mod:`.parsing` reads the text, and :mod:`.addressing` decides which addresses are valid.
Every :class:`ValueError` has a message for the user.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ..errors import ChecksFailed, Finding, RequestRefused
from ..translate import gettext as _
from ..values import Address, AnyNetwork, Interface, Json
from . import parsing
from .addressing import address_fault
from .model import MAX_REFERENCES

#: Longest address of the peer, characters.
ADDRESS_MAX = 64


def hosts(written: parsing.ParsedAddress) -> list[Interface]:
    """Return the parsed addresses. Each must be a valid host address."""
    found = written.addresses()
    for host in found:
        if fault := address_fault(host):
            raise ValueError(_("The address %(address)s %(fault)s.", address=host.ip, fault=fault))
    return found


def with_prefix(written: parsing.ParsedAddress) -> Interface:
    """Return one address, whose prefix length must have been written."""
    if written.prefix is None:
        raise ValueError(
            _(
                "Add the prefix length, for example %(example)s.",
                example=f"{written.first}/{24 if written.first.version == 4 else 64}",
            )
        )
    return hosts(written)[0]


def interface(text: str, port: str = "") -> Interface:
    """Read an address with its prefix length, such as ``10.0.0.100/24`` or ``2001:db8::5/64``.

    :param port: the port selected next to the field, which the text may repeat.
    """
    return with_prefix(_parse_on_port(port, text))


def reference(text: str) -> Address:
    """Read an address without prefix length."""
    written = _parse_on_port("", text)
    if written.prefix is not None:
        raise ValueError(_("Enter the address without a prefix length: %(address)s.", address=written.first))
    return hosts(written)[0].ip


def network(text: str) -> AnyNetwork:
    """Read a network, such as ``10.77.0.0/16``."""
    why = ""
    example = "10.77.0.0/16"
    try:
        written = _parse_on_port("", text)
    except ValueError as error:
        why = f"{error} "
    else:
        if written.prefix is not None:
            found = written.addresses()[0].network
            if found.network_address == written.first:
                return found
            example = str(found)
    raise ValueError(why + _("Write the network with its prefix length, for example %(example)s.", example=example))


def several(text: str, read: Callable[[str], object], most: int) -> list[str]:
    """Read a few addresses that commas, semicolons, blanks or line ends separate."""
    too_many = ValueError(_("At most %(n)s addresses.", n=most))
    if len(text.strip()) > most * parsing.MAX_ADDRESS_LENGTH:
        raise too_many
    rest = parsing.tidy(text).lstrip(" ,;")
    found: list[str] = []
    while rest:
        if len(found) == most:
            raise too_many
        try:
            _written, after = parsing.take(rest)
            found.append(str(read(rest.removesuffix(after))))
        except ValueError as error:
            raise ValueError(f"{rest.replace(',', ' ').split()[0][:40]}: {error}") from None
        rest = after
    return found


def references(text: str) -> list[str]:
    """Read the addresses that a healthy gateway can reach."""
    return several(text, reference, MAX_REFERENCES)


def end(text: str) -> dict[str, Any]:
    """Read an address and its port, such as ``192.168.254.1/30@sync0``, as a link's end."""
    if not text.partition("@")[2].strip():
        raise ValueError(_("Write ADDRESS/PREFIX@INTERFACE, for example 192.168.254.1/30@sync0."))
    written = parsing.single(text)
    return {"port": written.port, "address": str(with_prefix(written))}


def virtual_ip(text: str) -> dict[str, Any]:
    """Read a virtual IP, such as ``10.0.0.100/24@lan0``, with ``,off-subnet`` and ``,virtual-mac`` if wanted."""
    where, *options = text.split(",")
    ticks = {parsing.tidy(option).lower() for option in options}
    if unknown := ticks - {"off-subnet", "virtual-mac"}:
        raise ValueError(
            _("There is no option %(name)s. The options are off-subnet and virtual-mac.", name=min(unknown))
        )
    return {**end(where), "off_subnet": "off-subnet" in ticks, "virtual_mac": "virtual-mac" in ticks}


def peer(text: str) -> str:
    """Read the address of the peer's web app, with an optional TCP port."""
    text = parsing.tidy(text)
    if len(text) > ADDRESS_MAX:
        raise ValueError(_("This is not an IP address."))
    if text.startswith("["):
        host, bracket, port = text[1:].partition("]")
        port = port.removeprefix(":") if bracket else "?"
    elif text.count(":") == 1:
        host, _colon, port = text.partition(":")
    else:
        host = text
        port = ""
    address = reference(host)
    if not port and not text.endswith(":"):
        return f"[{address}]" if address.version == 6 else str(address)
    if not (port.isascii() and port.isdigit() and 1 <= int(port[:6]) <= 65535):
        raise ValueError(_("The TCP port after the colon must be a number from 1 to 65535."))
    return f"[{address}]:{int(port)}" if address.version == 6 else f"{address}:{int(port)}"


def _parse_on_port(port: str, text: str) -> parsing.ParsedAddress:
    """Read one address. Refuse an ``@port`` other than the given one, because it would be ignored."""
    written = parsing.single(text)
    if parsing.port_of(written, port) and not port:
        raise ValueError(_("This field takes no interface. Remove @%(port)s.", port=written.port))
    return written


@dataclass(frozen=True)
class NamedEntries:
    """Edits a list of named entries in settings that are in dict form, without passwords. Arguments are not changed.

    :param key: the list's key in the settings and in the status.
    :param missing: returns the message for an unknown name; ``taken``: for a name in use.
    """

    key: str
    limit: int
    missing: Callable[[str], str]
    taken: Callable[[str], str]

    def rows(self, settings: Json) -> list[Json]:
        return settings.get(self.key) or []

    def by_name(self, source: Json) -> dict[str, Json]:
        """Return the entries in the settings, or their states in the status."""
        return {row["name"]: row for row in self.rows(source)}

    def named(self, settings: Json, name: str) -> Json:
        """Return an entry, or raise :class:`RequestRefused`."""
        if (row := self.by_name(settings).get(name)) is None:
            raise RequestRefused(self.missing(name[:40]), _("Reload the list."))
        return row

    def path(self, settings: Json, name: str) -> str:
        """Return the prefix of ``Finding.field`` for an entry."""
        return f"{self.key}.{list(self.by_name(settings)).index(name)}."

    def saved(self, settings: Json, row: Json, *, new: bool) -> Json:
        """Return the settings with an entry added or replaced. An empty password keeps the stored one.

        :raises ChecksFailed: a new entry's name is in use, or the list is full.
        :raises RequestRefused: the entry to replace does not exist.
        """
        rows = self.by_name(settings)
        name = row["name"]
        if not new:
            self.named(settings, name)
        elif name in rows:
            raise ChecksFailed(
                [Finding("duplicate", self.taken(name), _("Choose another name."), f"{self.key}.{len(rows)}.name")]
            )
        elif len(rows) >= self.limit:
            raise ChecksFailed(
                [Finding("count", _("At most %(n)s entries are allowed.", n=self.limit), _("Remove one first."))]
            )
        return {**settings, self.key: list({**rows, name: row}.values())}

    def removed(self, settings: Json, name: str) -> Json:
        """Return the settings without an entry, or raise :class:`RequestRefused`."""
        self.named(settings, name)
        return {**settings, self.key: [row for row in self.rows(settings) if row["name"] != name]}
