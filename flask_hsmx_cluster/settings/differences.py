"""Settings as labelled lines, and the differences between two settings. No line holds a password or a token."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_interface
from typing import NamedTuple

from ..core.settings.notify import shown_address
from ..interfaces.config import MAX_ADDRESSES
from ..sentence import Sentence, joined
from ..values import Json
from .addressing import Port, address_fault, own_addresses
from .model import STALE_WAIT_S

#: In place of a line that one of two settings lacks.
ABSENT = "–"
#: In place of a secret.
HIDDEN = "••••••"
#: Most differences in one answer of the agent.
MAX_DIFFERENCES = 40
#: Most addresses whose successor is named.
MAX_MOVES = 20


class Line(NamedTuple):
    """One setting in two revisions."""

    label: str
    before: str
    after: str


def lines(settings: Json) -> dict[str, str]:
    """Return the text of each setting by its label. IP aliases are only counted."""
    return dict((*_addresses(settings), *_networks(settings), *_accounts(settings), *_advanced(settings)))


def compare(before: Json, after: Json) -> list[Line]:
    """Return all lines of two settings, side by side. Of the IP aliases, only those that differ are listed."""
    left = lines(before)
    right = lines(after)
    aliases = [line for line in _paired(_aliases(before), _aliases(after)) if line.before != line.after]
    return [*_paired(left, right), *aliases, *_changed_paths(before, after)]


def _changed_paths(before: Json, after: Json) -> Iterator[Line]:
    """Yield a line for each webhook whose URL differs only in the part that is not shown."""
    former = {entry["name"]: entry for entry in before.get("notify", [])}
    for entry in after.get("notify", []):
        old = former.get(entry["name"], entry)
        if old["address"] != entry["address"] and shown_address(old) == shown_address(entry):
            yield Line(Sentence("URL path of %(name)s", name=entry["name"]), HIDDEN, Sentence("changed"))


def differences(before: Json, after: Json) -> list[Line]:
    """Return the lines that differ. A changed password is a line that says only that."""
    found = [line for line in compare(before, after) if line.before != line.after]
    for key in ("pppoe", "notify"):
        former = {entry["name"]: entry.get("password") for entry in before.get(key, [])}
        found += [
            Line(Sentence("Password of %(name)s", name=entry["name"]), HIDDEN, Sentence("changed"))
            for entry in after.get(key, [])
            if former.get(entry["name"], entry.get("password")) != entry.get("password")
        ]
    return found


def summary(before: Json, after: Json) -> Json:
    """Return the differences as the agent's verbs show them: a bounded list, and the number of the others."""
    found = differences(before, after)
    return {
        "differences": [line._asdict() for line in found[:MAX_DIFFERENCES]],
        "more_differences": max(0, len(found) - MAX_DIFFERENCES),
    }


def moves(before: Json, after: Json, first: str = "") -> dict[str, str]:
    """Return the addresses that go, each with the one to use instead. Both are without a prefix length.

    :param first: an address that is listed however many go.
    """
    former = _reachable(before)
    coming = _reachable(after)
    places = set(coming.values())
    # An own address that the settings no longer state stays on its interface.
    gone = [
        address
        for address, place in former.items()
        if address not in coming and (place.kind != "own" or place in places)
    ]
    gone.sort(key=lambda address: address != first)
    return {address: _successor(address, former[address], former, coming) for address in gone[:MAX_MOVES]}


def as_they_are(before: Json, after: Json, ports: Mapping[str, Sequence[Port]]) -> Json:
    """Return ``before`` with the own addresses that ``after`` replaces although no settings have stated them.

    Without them, going back would leave the new addresses on their interfaces.

    :param ports: the network interfaces by node id, as far as they are known.
    """
    entries = {entry["port"]: entry for entry in before.get("interfaces", [])}
    for new in after.get("interfaces", []):
        stated = dict(entries.get(new["port"], {}).get("addresses", {}))
        present = {
            node: _static(port)
            for node in new["addresses"].keys() - stated.keys()
            for port in ports.get(node, ())
            if port["name"] == new["port"]
        }
        if replaced := {node: own for node, own in present.items() if own and {*own} != {*new["addresses"][node]}}:
            both = stated | replaced
            subnets = {frozenset(ip_interface(address).network for address in own) for own in both.values()}
            entries[new["port"]] = {"port": new["port"], "addresses": both, "apart": len(subnets) > 1}
    return {**before, "interfaces": list(entries.values())}


def _static(port: Port) -> list[str]:
    found = [
        str(address)
        for address in own_addresses(port)
        if not address_fault(address) and str(address) not in port.get("leased", ())
    ]
    return found[:MAX_ADDRESSES]


def sides(held: Json) -> tuple[Json, Json]:
    """Return what ``mine`` and ``theirs`` mean in a conflict, each with ``revision``, ``author`` and ``settings``.

    :param held: the result of the verb ``settings``.
    """
    beside = held["conflict"]
    return (beside, held) if beside["mine"] else (held, beside)


class _Place(NamedTuple):
    kind: str
    port: str
    node: str = ""


def _reachable(settings: Json) -> dict[str, _Place]:
    """Return the addresses that the settings give the gateways; the virtual IPs come first."""
    found = [(entry["address"], _Place("virtual", entry["port"])) for entry in settings["virtual_ips"]]
    found += [
        (address, _Place("own", entry["port"], node))
        for entry in settings.get("interfaces", [])
        for node, addresses in entry["addresses"].items()
        for address in addresses
    ]
    found += [
        (entry["address"], _Place(kind, entry["port"]))
        for kind in ("networks", "aliases")
        for entry in settings.get(kind, [])
    ]
    return {str(ip_interface(address).ip): place for address, place in found}


def _successor(address: str, place: _Place, former: dict[str, _Place], coming: dict[str, _Place]) -> str:
    def fitness(other: str) -> tuple[bool, ...]:
        there = coming[other]
        replaces = other not in former and coming[other].kind == place.kind
        return (
            there.node in ("", place.node),
            (":" in other) == (":" in address),
            replaces and there == place,
            there == place and place.kind == "own",
            there.port == place.port,
            replaces,
        )

    return max(coming, key=fitness, default="")


def _paired(left: dict[str, str], right: dict[str, str]) -> list[Line]:
    return [Line(label, left.get(label, ABSENT), right.get(label, ABSENT)) for label in {**left, **right}]


def _listed(*parts: object) -> str:
    """Join the parts that are texts; ``condition and text`` leaves one out."""
    return joined([part for part in parts if part and isinstance(part, str)], ", ")


def _on(entry: Json) -> str:
    return Sentence("%(address)s on %(port)s", address=entry["address"], port=entry["port"])


def _name(settings: Json, node_id: str) -> str:
    names = (node["name"] for node in settings["nodes"] if node["node_id"] == node_id)
    return next(names, "") or Sentence("this gateway")


def _addresses(settings: Json) -> Iterator[tuple[str, str]]:
    yield Sentence("Gateways"), ", ".join(node["name"] for node in settings["nodes"])
    for number, vip in enumerate(settings["virtual_ips"], 1):
        yield (
            Sentence("Virtual IP %(n)s", n=number),
            _listed(
                _on(vip),
                vip.get("off_subnet") and Sentence("outside the interface's subnet"),
                vip.get("virtual_mac") and Sentence("virtual MAC"),
            ),
        )
    for link in settings["links"]:
        for node_id, end in link["ends"].items():
            name = _name(settings, node_id)
            yield (
                {
                    "sync": Sentence("Sync link, %(name)s", name=name),
                    "backup": Sentence("Backup link, %(name)s", name=name),
                    "service": Sentence("Guest network, %(name)s", name=name),
                }[link["kind"]],
                _on(end),
            )
    for entry in settings.get("interfaces", []):
        for node_id, addresses in entry["addresses"].items():
            label = Sentence("Own addresses on %(port)s, %(name)s", port=entry["port"], name=_name(settings, node_id))
            yield label, _listed(", ".join(addresses), entry.get("apart") and Sentence("the subnets may differ"))


def _networks(settings: Json) -> Iterator[tuple[str, str]]:
    for network in settings.get("networks", []):
        yield (
            Sentence("Network %(name)s", name=network["address"]),
            _listed(
                network.get("name"),
                _on(network),
                network.get("advertise") and Sentence("router advertisements: %(mode)s", mode=network["advertise"]),
                network.get("dns") and f"DNS {network['dns']}",
            ),
        )
    if aliases := settings.get("aliases"):
        yield Sentence("IP aliases"), str(len(aliases))
    for route in settings.get("routes", []):
        yield (
            Sentence("Route to %(network)s", network=route["destination"]),
            _listed(Sentence("via %(router)s", router=route["via"]), route.get("port")),
        )


def _aliases(settings: Json) -> dict[str, str]:
    return {
        Sentence("IP alias %(address)s", address=alias["address"]): _listed(alias["port"], alias.get("note"))
        for alias in settings.get("aliases", [])
    }


def _accounts(settings: Json) -> Iterator[tuple[str, str]]:
    for entry in settings.get("pppoe", []):
        yield (
            Sentence("PPPoE %(name)s", name=entry["name"]),
            _listed(
                Sentence("%(user)s on %(port)s", user=entry["user"], port=entry["port"]),
                entry["service"] and Sentence("service %(name)s", name=entry["service"]),
                entry["concentrator"] and Sentence("access concentrator %(name)s", name=entry["concentrator"]),
                f"MTU {entry['mtu']}",
                entry["default_route"] and Sentence("default route"),
                not entry["enabled"] and Sentence("disabled"),
            ),
        )
    for entry in settings.get("notify", []):
        mail = entry["kind"] == "mail"
        yield (
            Sentence("Notification %(name)s", name=entry["name"]),
            _listed(
                shown_address(entry),
                mail and entry["security"],
                entry["user"] and Sentence("user %(name)s", name=entry["user"]),
                entry["sender"] and Sentence("from %(address)s", address=entry["sender"]),
                entry["recipients"] and Sentence("to %(addresses)s", addresses=", ".join(entry["recipients"])),
                entry["fingerprint"] and Sentence("certificate %(fingerprint)s", fingerprint=entry["fingerprint"]),
                Sentence("lowest severity: %(severity)s", severity=entry["least"]),
                Sentence("at most every %(n)s min", n=entry["repeat_min"]),
                entry["remind_h"] and Sentence("reminder every %(n)s h", n=entry["remind_h"]),
                not entry["enabled"] and Sentence("disabled"),
            ),
        )


def _advanced(settings: Json) -> Iterator[tuple[str, str]]:
    advanced = settings["advanced"]
    none = Sentence("none")
    wait_s = advanced.get("stale_wait_s", STALE_WAIT_S[1])
    preferred = advanced.get("preferred")
    yield Sentence("Heartbeat interval"), f"{advanced['heartbeat_ms']} ms"
    yield Sentence("Failed probes before failover"), str(advanced["ping_pongs"])
    yield Sentence("Address lease"), f"{advanced['lease_s']} s"
    yield Sentence("Start-up delay"), f"{advanced['boot_hold_s']} s"
    yield Sentence("Announcement interval"), f"{advanced['announce_refresh_s']} s"
    yield (
        Sentence("Extra wait with outdated data"),
        (Sentence("until an operator takes over") if wait_s is None else _time(wait_s) if wait_s else none),
    )
    yield Sentence("Reference addresses"), ", ".join(advanced["references"]) or none
    yield (
        Sentence("Preferred gateway"),
        none
        if not preferred
        else Sentence("%(name)s, after %(n)s min", name=_name(settings, preferred), n=advanced["preferred_delay_min"]),
    )


def _time(seconds: int) -> str:
    units = (3600, "h"), (60, "min"), (1, "s")
    return next(f"{seconds // size} {unit}" for size, unit in units if not seconds % size)
