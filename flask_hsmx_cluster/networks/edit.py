"""Lists, adds, changes and removes networks, IP aliases and routes, for the page and the command line.

The functions are pure and work on settings in dict form.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from ..errors import ChecksFailed, Finding, RequestRefused
from ..notify import config as notify_config
from ..pppoe import config as pppoe_config
from ..sentence import Sentence
from ..settings import fields, parsing
from ..settings.addressing import PORT_NAME
from ..translate import gettext as _
from ..values import Json
from . import config

_LIMITS = {
    "networks": config.MAX_NETWORKS,
    "aliases": config.MAX_ALIASES,
    "routes": config.MAX_ROUTES,
}


@dataclass(frozen=True)
class Entry:
    """A network, an alias or a route as it is shown.

    :param key: its list in the settings (``networks``, ``aliases``, ``routes``).
    :param name: identifies it: the address without prefix length, or a route's destination.
    :param words: its name or note, or a route's router.
    :param advertise: a network's kind of router advertisements (:data:`.config.ADVERTISE`).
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
        """The text printed after the port."""
        return _("via %(router)s", router=self.words) if self.key == "routes" else self.words


def kind(key: str) -> str:
    """Return the word with which the command line begins an entry."""
    return {"networks": _("network"), "aliases": _("alias"), "routes": _("route")}[key]


def entries(settings: Json, text: str = "") -> list[Entry]:
    """Return the entries that contain a text, in the order of the settings."""
    found = [
        *(
            Entry(
                "networks",
                _host(row["address"]),
                row["address"],
                row["port"],
                row.get("name", ""),
                row.get("advertise", ""),
                row.get("dns") or "",
            )
            for row in settings.get("networks", [])
        ),
        *(
            Entry("aliases", _host(row["address"]), row["address"], row["port"], row.get("note", ""))
            for row in settings.get("aliases", [])
        ),
        *(
            Entry("routes", row["destination"], row["destination"], row.get("port") or "", row["via"])
            for row in settings.get("routes", [])
        ),
    ]
    wanted = parsing.tidy(text).lower()
    return (
        [entry for entry in found if wanted in f"{entry.address}\n{entry.port}\n{entry.words}".lower()]
        if wanted
        else found
    )


def kept(settings: Json) -> Json:
    """Return the parts of the settings that other pages edit, which the settings form must preserve."""
    return {key: settings[key] for key in (*config.KEYS, pppoe_config.KEY, notify_config.KEY) if key in settings}


def network(
    address: str, port: str, name: str = "", advertise: str = "", dns: str = "", ports: Collection[str] = ()
) -> Json:
    """Parse a network.

    :param ports: the names of this gateway's ports.
    :raises ValueError: with a message for the user.
    """
    written = parsing.single(address)
    return {
        "address": str(fields.with_prefix(written)),
        "port": _port(written, port, ports),
        "name": _words(name),
        **_advertised(advertise, dns),
    }


def with_advertisements(settings: Json, name: str, advertise: str, dns: str = "") -> Json:
    """Return settings in which a network has other router advertisements.

    :param name: the gateway's address in it.
    :raises ValueError: with a message for the user.
    """
    wanted = str(parsing.single(name).first)
    rows = settings.get("networks", [])
    if wanted not in {_host(row["address"]) for row in rows}:
        raise ValueError(_("There is no network with the address %(name)s.", name=wanted[:60]))
    advertised = _advertised(advertise, dns)
    return {
        **settings,
        "networks": [
            {**{key: row[key] for key in row if key not in ("advertise", "dns")}, **advertised}
            if _host(row["address"]) == wanted
            else row
            for row in rows
        ],
    }


def aliases(written: parsing.ParsedAddress, port: str, note: str = "", ports: Collection[str] = ()) -> list[Json]:
    """Return an alias for each address that was written; without a prefix length each is a single address.

    :raises ValueError: with a message for the user.
    """
    hosts = fields.hosts(written)
    port = _port(written, port, ports)
    note = _words(note)
    return [{"address": str(host), "port": port, "note": note} for host in hosts]


def route(destination: str, via: str, port: str = "", ports: Collection[str] = ()) -> Json:
    """Parse a route.

    :raises ValueError: with a message for the user.
    """
    return {
        "destination": str(fields.network(destination)),
        "via": str(fields.reference(via.partition("@")[0])),
        "port": parsing.port_of(parsing.single(via), port, ports) or None,
    }


def named(settings: Json, key: str, name: str) -> Entry:
    """Return the network or alias with an address, without prefix length.

    :param key: ``networks`` or ``aliases``.
    :raises RequestRefused: it does not exist.
    """
    found = next((entry for entry in entries(settings) if entry.key == key and entry.name == name), None)
    if found is None:
        raise _missing(name)
    return found


def replaced(settings: Json, key: str, name: str, row: Json) -> Json:
    """Return the settings with a network or an alias replaced.

    :raises RequestRefused: it is not there.
    """
    named(settings, key, name)
    return {**settings, key: [row if _host(old["address"]) == name else old for old in settings[key]]}


def added(settings: Json, key: str, rows: Sequence[Json]) -> Json:
    """Return settings with more rows.

    :raises ChecksFailed: there would be too many.
    """
    found = [*settings.get(key, []), *rows]
    if len(found) > _LIMITS[key]:
        raise ChecksFailed(
            [
                Finding(
                    "count",
                    _("At most %(n)s entries are allowed.", n=_LIMITS[key]),
                    _("Remove the extra entries."),
                    key,
                )
            ]
        )
    return {**settings, key: found}


def removed(settings: Json, names: Sequence[str]) -> Json:
    """Return settings without some entries.

    :param names: addresses, ranges, or lines of ``network list``, whole or as a shell splits them.
    :raises RequestRefused: one of them is not there.
    """
    by_host: dict[str, list[Entry]] = {}
    for entry in entries(settings):
        by_host.setdefault(_host(entry.address), []).append(entry)
    text = parsing.tidy(" ".join(names))
    if not text:
        raise RequestRefused(_("No entry was specified."), _("Name the addresses to remove."))
    gone: set[tuple[str, str]] = set()
    count = 0
    most = sum(_LIMITS.values())
    while text:
        try:
            found, text = _take_entries(text, by_host)
        except ValueError as error:
            raise _missing(text.partition(" ")[0], str(error)) from None
        if (count := count + len(found)) > most:
            raise RequestRefused(_("More than %(n)s entries were specified.", n=most), _("Name each entry once."))
        gone |= {(entry.key, entry.address) for entry in found}
    return {
        **settings,
        **{
            key: [
                row for row in settings[key] if (key, row["destination" if key == "routes" else "address"]) not in gone
            ]
            for key in config.KEYS
            if key in settings
        },
    }


def _take_entries(text: str, by_host: Mapping[str, list[Entry]]) -> tuple[list[Entry], str]:
    """Return the entries that a text names first, and the rest of it."""
    key = next((key for key in config.KEYS if text.startswith(f"{kind(key)} ")), "")
    text = _after(kind(key), text) if key else text
    written, rest = parsing.take(text)
    found = []
    for address in written.addresses():
        name = str(address.ip if written.prefix is None else address)
        fitting = [
            entry
            for entry in by_host.get(str(address.ip), [])
            if name in (entry.name, entry.address)
            and key in ("", entry.key)
            and written.port.lower() in ("", entry.port.lower())
        ]
        if not fitting:
            raise _missing(f"{name}@{written.port}" if written.port else name)
        # A route to one host and an alias can be printed alike; only the route has no shorter name.
        found.append(next((entry for entry in fitting if entry.name == name), fitting[0]))
    last = found[-1]
    after_port = _after(last.port, rest)
    # Without the port before it, an address is the next one to remove, even if the note reads the same.
    return found, _after(last.remark, after_port) if after_port != rest or last.key == "routes" else rest


def _after(words: str, text: str) -> str:
    start = f"{parsing.tidy(words)} "
    return text[len(start) :].strip() if f"{text} ".lower().startswith(start.lower()) else text


def _missing(name: str, why: str = "") -> RequestRefused:
    return RequestRefused(
        Sentence(
            "%(value)s %(why)s", value=_("There is no network, alias or route %(name)s.", name=name[:60]), why=why
        ).strip(),
        _("Check the current list."),
    )


def _advertised(advertise: str, dns: str) -> Json:
    if advertise not in config.ADVERTISE:
        raise ValueError(_("Choose one of the listed options."))
    return {
        **({"advertise": advertise} if advertise else {}),
        **({"dns": str(fields.reference(dns))} if dns.strip() else {}),
    }


def _host(address: str) -> str:
    return address.partition("/")[0]


def _port(written: parsing.ParsedAddress, beside: str, ports: Collection[str]) -> str:
    if not (name := parsing.port_of(written, beside, ports)):
        raise ValueError(_("Choose an interface."))
    if not PORT_NAME.fullmatch(name):
        raise ValueError(
            _("“%(port)s” is not a valid interface name for %(address)s.", address=written.first, port=name[:40])
        )
    return name


def _words(text: str) -> str:
    text = parsing.tidy(text)
    if len(text) > config.MAX_WORDS:
        raise ValueError(_("A name or note can have at most %(n)s characters.", n=config.MAX_WORDS))
    if odd := next((sign for sign in text if not sign.isprintable()), ""):
        raise ValueError(
            _("Remove the character U+%(code)04X from the name or note: it cannot be printed.", code=ord(odd))
        )
    return text
