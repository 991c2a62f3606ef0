"""What a person does to networks, aliases and routes: look through them, add some, remove some.

Pure: settings in their dict form go in, changed ones come out. The page and the command line share it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ..errors import ChecksFailed, Finding, RequestRefused
from ..notify import config as notify_config
from ..pppoe import config as pppoe_config
from ..settings import fields, parsing
from ..settings.addressing import PORT_NAME
from ..translate import gettext as _
from . import config

Json = dict[str, Any]

_MOST = {
    "networks": config.MAX_NETWORKS,
    "aliases": config.MAX_ALIASES,
    "routes": config.MAX_ROUTES,
}


@dataclass(frozen=True)
class Entry:
    """A network, an alias or a route as it is shown.

    :param key: where it stands in the settings (``networks``, ``aliases``, ``routes``).
    :param name: by which it is removed: its address without prefix length, or its destination.
    :param words: its name or note; of a route its router.
    :param advertise: of a network: its router advertisements (:data:`.edit.ADVERTISE`), with their DNS server.
    """

    key: str
    name: str
    address: str
    port: str
    words: str
    advertise: str = ""
    dns: str = ""

    @property
    def remark(self) -> str:
        """What is printed after its port."""
        return _("via %(router)s", router=self.words) if self.key == "routes" else self.words


def kind(key: str) -> str:
    """Return the word with which the command line begins an entry."""
    return {"networks": _("network"), "aliases": _("alias"), "routes": _("route")}[key]


def entries(settings: Json, text: str = "") -> list[Entry]:
    """Return all of them, in the order of the settings, or those in which a text occurs."""
    found = [
        *(Entry("networks", _host(one["address"]), one["address"], one["port"], one.get("name", ""),
                one.get("advertise", ""), one.get("dns") or "")
          for one in settings.get("networks", [])),
        *(Entry("aliases", _host(one["address"]), one["address"], one["port"], one.get("note", ""))
          for one in settings.get("aliases", [])),
        *(Entry("routes", one["destination"], one["destination"], one.get("port") or "", one["via"])
          for one in settings.get("routes", [])),
    ]
    wanted = parsing.tidy(text).lower()
    return [
        one for one in found if wanted in f"{one.address}\n{one.port}\n{one.words}".lower()
    ] if wanted else found


def kept(settings: Json) -> Json:
    """Return what other pages have put into settings: a form that does not show it must not lose it."""
    return {key: settings[key] for key in (*config.KEYS, pppoe_config.KEY, notify_config.KEY) if key in settings}


def network(
    address: str, port: str, name: str = "", advertise: str = "", dns: str = "", ports: Collection[str] = ()
) -> Json:
    """Return a network of what was typed.

    :param ports: the names of this gateway's ports.
    :raises ValueError: says in words what is wrong.
    """
    written = parsing.single(address)
    return {
        "address": str(fields.with_prefix(written)), "port": _port(written, port, ports), "name": _words(name),
        **_advertised(advertise, dns),
    }


def with_advertisements(settings: Json, name: str, advertise: str, dns: str = "") -> Json:
    """Return settings in which a network has other router advertisements.

    :param name: the gateway's address in it.
    :raises ValueError: says in words what is wrong.
    """
    wanted = str(parsing.single(name).first)
    rows = settings.get("networks", [])
    if wanted not in {_host(one["address"]) for one in rows}:
        raise ValueError(_("There is no network with the address %(name)s.", name=wanted[:60]))
    told = _advertised(advertise, dns)
    return {**settings, "networks": [
        {**{key: one[key] for key in one if key not in ("advertise", "dns")}, **told}
        if _host(one["address"]) == wanted else one for one in rows
    ]}


def aliases(written: parsing.ParsedAddress, port: str, note: str = "", ports: Collection[str] = ()) -> list[Json]:
    """Return an alias for each address that was written; without a prefix length each is a single address.

    :raises ValueError: says in words what is wrong.
    """
    hosts, port, note = fields.hosts(written), _port(written, port, ports), _words(note)
    return [{"address": str(one), "port": port, "note": note} for one in hosts]


def route(destination: str, via: str, port: str = "", ports: Collection[str] = ()) -> Json:
    """Return a route of what was typed.

    :raises ValueError: says in words what is wrong.
    """
    return {"destination": str(fields.network(destination)), "via": str(fields.reference(via)),
            "port": parsing.port(port, ports) or None}


def named(settings: Json, key: str, name: str) -> Entry:
    """Return the network or alias with an address, without prefix length.

    :param key: ``networks`` or ``aliases``.
    :raises RequestRefused: there is none.
    """
    found = next((one for one in entries(settings) if one.key == key and one.name == name), None)
    if found is None:
        raise _missing(name)
    return found


def replaced(settings: Json, key: str, name: str, row: Json) -> Json:
    """Return settings with another row in the place of a network or an alias.

    :raises RequestRefused: it is not there.
    """
    named(settings, key, name)
    return {**settings, key: [row if _host(one["address"]) == name else one for one in settings[key]]}


def added(settings: Json, key: str, rows: Sequence[Json]) -> Json:
    """Return settings with more rows.

    :raises ChecksFailed: there would be too many.
    """
    found = [*settings.get(key, []), *rows]
    if len(found) > _MOST[key]:
        raise ChecksFailed([Finding("count", _("There can be %(n)s at most.", n=_MOST[key]), _("Remove some."), key)])
    return {**settings, key: found}


def removed(settings: Json, names: Sequence[str]) -> Json:
    """Return settings without some entries.

    :param names: addresses, ranges, or lines of ``network list``, whole or as a shell splits them.
    :raises RequestRefused: one of them is not there.
    """
    by_host: dict[str, list[Entry]] = {}
    for one in entries(settings):
        by_host.setdefault(_host(one.address), []).append(one)
    text = parsing.tidy(" ".join(names))
    if not text:
        raise RequestRefused(_("Nothing is named."), _("Name the addresses to remove."))
    gone: set[tuple[str, str]] = set()
    count, most = 0, sum(_MOST.values())
    while text:
        try:
            found, text = _take_entries(text, by_host)
        except ValueError as error:
            raise _missing(text.partition(" ")[0], str(error)) from None
        if (count := count + len(found)) > most:
            raise RequestRefused(_("More than %(n)s entries are named.", n=most), _("Name each once."))
        gone |= {(one.key, one.address) for one in found}
    return {**settings, **{
        key: [one for one in settings[key] if (key, one["destination" if key == "routes" else "address"]) not in gone]
        for key in config.KEYS if key in settings
    }}


def _take_entries(text: str, by_host: Mapping[str, list[Entry]]) -> tuple[list[Entry], str]:
    """Return the entries that a text names first, and the rest of it."""
    key = next((key for key in config.KEYS if text.startswith(f"{kind(key)} ")), "")
    text = _after(kind(key), text) if key else text
    written, rest = parsing.take(text)
    found = []
    for address in written.each():
        name = str(address.ip if written.prefix is None else address)
        fitting = [one for one in by_host.get(str(address.ip), []) if name in (one.name, one.address)
                   and key in ("", one.key) and written.port.lower() in ("", one.port.lower())]
        if not fitting:
            raise _missing(f"{name}@{written.port}" if written.port else name)
        # A route to one host and an alias can be printed alike; only the route has no shorter name.
        found.append(next((one for one in fitting if one.name == name), fitting[0]))
    last = found[-1]
    after_port = _after(last.port, rest)
    # Without the port before it, an address is the next one to remove, even if the note reads the same.
    return found, _after(last.remark, after_port) if after_port != rest or last.key == "routes" else rest


def _after(words: str, text: str) -> str:
    return f"{text} ".removeprefix(f"{parsing.tidy(words)} ").strip()


def _missing(name: str, why: str = "") -> RequestRefused:
    return RequestRefused(f"{_('There is no network, alias or route %(name)s.', name=name[:60])} {why}".strip(),
                          _("Look at the list again."))


def _advertised(advertise: str, dns: str) -> Json:
    if advertise not in config.ADVERTISE:
        raise ValueError(_("Choose one of those that are offered."))
    return {
        **({"advertise": advertise} if advertise else {}),
        **({"dns": str(fields.reference(dns))} if dns.strip() else {}),
    }


def _host(address: str) -> str:
    return address.partition("/")[0]


def _port(written: parsing.ParsedAddress, beside: str, ports: Collection[str]) -> str:
    if not (name := parsing.port_of(written, beside, ports)):
        raise ValueError(_("Choose a port."))
    if not PORT_NAME.fullmatch(name):
        raise ValueError(_("%(address)s is on no network port: none can be called “%(port)s”.",
                           address=written.first, port=name[:40]))
    return name


def _words(text: str) -> str:
    text = parsing.tidy(text)
    if len(text) > config.MAX_WORDS:
        raise ValueError(_("At most %(n)s characters in a name or note.", n=config.MAX_WORDS))
    if odd := next((sign for sign in text if not sign.isprintable()), ""):
        raise ValueError(_("Remove the character U+%(code)04X from the name or note: it cannot be printed.",
                           code=ord(odd)))
    return text
