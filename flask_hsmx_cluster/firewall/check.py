"""Checks whether firewall rules let in more than the other gateway."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network, summarize_address_range
from typing import Any

from ..errors import ConfigError, Finding
from .rules import Peer, Service, Use

Network = IPv4Network | IPv6Network
#: What a port is for, in words.
USES = {
    Use.SETTINGS: "settings and pairing",
    Use.SSH: "files",
    Use.RSYNC: "files",
    Use.DATABASE: "the database",
    Use.HEARTBEATS: "heartbeats",
    Use.CONNECTIONS: "guests' connections",
}
#: Most rules of a kernel that are looked at.
MOST_RULES = 5000
_SILENT = {"counter", "log", "comment", "limit"}


@dataclass(frozen=True)
class Allowed:
    """A rule that lets somebody in.

    :param protocol: ``tcp``, ``udp``, or empty for both.
    :param ports: first and last port of each range; empty: all ports.
    :param sources: who is let in; empty: anybody.
    :param where: how people find the rule.
    :param for_others: it is meant for others too, guests or administrators, and no rule of the cluster.
    """

    protocol: str
    ports: tuple[tuple[int, int], ...]
    sources: tuple[Network, ...]
    where: str
    for_others: bool = False

    def covers(self, service: Service) -> bool:
        """Return whether it opens a port."""
        return self.protocol in ("", service.protocol) and (
            not self.ports or any(first <= service.port <= last for first, last in self.ports))  # fmt: skip


def check(allowed: Iterable[Allowed], services: Sequence[Service], peers: Sequence[Peer]) -> Iterator[Finding]:
    """Is each port between the gateways open to single addresses only?

    :param services: the ports to look at.
    :param peers: addresses of the other gateway, as far as they are known.
    """
    for rule in allowed:
        covered = [] if rule.for_others else [one for one in services if rule.covers(one)]
        if not covered:
            continue
        ports = ", ".join(f"{one.port}/{one.protocol} ({USES[one.use]})" for one in covered)
        be = "is" if len(covered) == 1 else "are"
        known = " or ".join(dict.fromkeys(str(peer.address) for peer in peers)) or "such as 192.0.2.2"
        wide = [one for one in rule.sources if one.num_addresses > 1]
        if not rule.sources:
            yield Finding(
                "firewall_anybody", f"{ports} {be} open to anybody: {rule.where} names no source address.",
                f"Give it a single source address, the other gateway's: {known}.", blocking=False,
            )
        elif wide:
            names = ", ".join(map(str, wide[:3])) + (f" and {len(wide) - 3} more" if len(wide) > 3 else "")
            ranges = "a whole range" if len(wide) == 1 else "whole ranges"
            yield Finding(
                "firewall_range", f"{ports} {be} open to {names}, {ranges}, by {rule.where}.",
                f"Name single addresses in its place: the other gateway's, {known}.", blocking=False,
            )


def stated(rules: Iterable[Any]) -> list[Allowed]:
    """Return the host's own rules as it states them.

    Each is a mapping: ``protocol`` (``tcp``, ``udp``), ``port``, ``source`` (an address, a network, or empty), ``note``
    and ``for_others``.

    :raises ConfigError: one cannot be read.
    """
    found = []
    for number, rule in enumerate(rules, 1):
        try:
            if not isinstance(rule, Mapping):
                raise TypeError("no mapping")
            protocol, port, source = rule["protocol"], int(rule["port"]), str(rule.get("source") or "")
            if protocol not in ("tcp", "udp") or not 1 <= port <= 65535:
                raise ValueError("protocol or port")
            sources = (ip_network(source, strict=False),) if source else ()
            note = "".join(sign for sign in str(rule.get("note") or "")[:64] if sign.isprintable())
            where = f"rule {number}" + (f" (“{note}”)" if note else "")
            found.append(Allowed(protocol, ((port, port),), sources, where, rule.get("for_others") is True))
        except (KeyError, TypeError, ValueError) as error:
            raise ConfigError(
                f"Rule {number} of the firewall cannot be read: {error!r:.80}.", "See docs/firewall.md for its form."
            ) from None
    return found


# What ``nft -j list ruleset`` says, reduced to the rules that let somebody in.
# Only what can be judged is: a rule that accepts by interface, source, protocol and port, new connections among others.
# One that asks for more is left out; so is what goes through a verdict map.


class _Unclear(Exception):
    """A rule that is not judged."""


def allowed(listing: Any, but: Sequence[str] = ()) -> list[Allowed]:
    """Return the rules that let somebody in.

    :param listing: the parsed JSON, of whatever form.
    :param but: names of tables that are left out.
    """
    objects = [one for one in _items(listing, "nftables") if isinstance(one, dict)]
    others = {
        (chain.get("family"), chain.get("table"), chain.get("name"))
        for chain in _kind(objects, "chain")
        if chain.get("hook") not in (None, "input")
    }
    sets = {(one.get("family"), one.get("table"), one.get("name")): one.get("elem") for one in _kind(objects, "set")}
    found: list[Allowed] = []
    for rule in _kind(objects, "rule")[:MOST_RULES]:
        place = (rule.get("family"), rule.get("table"), rule.get("chain"))
        if place in others or rule.get("table") in but or rule.get("family") not in ("ip", "ip6", "inet"):
            continue
        try:
            found += _read(rule, {name: elements for (family, table, name), elements in sets.items()
                                  if (family, table) == place[:2]})  # fmt: skip
        except (_Unclear, KeyError, TypeError, ValueError, IndexError, AttributeError, RecursionError):
            continue
    return found


def closes(listing: Any) -> bool:
    """Return whether anything in the kernel's rules for incoming packets drops or refuses."""
    objects = [one for one in _items(listing, "nftables") if isinstance(one, dict)]
    if any(one.get("hook") == "input" and one.get("policy") == "drop" for one in _kind(objects, "chain")):
        return True
    return any(
        isinstance(part, dict) and ("drop" in part or "reject" in part)
        for rule in _kind(objects, "rule")
        for part in _items(rule, "expr")
    )


def _read(rule: Mapping[str, Any], sets: Mapping[Any, Any]) -> Iterator[Allowed]:
    protocol, ports, sources, accepts = "", None, None, False
    for part in _items(rule, "expr"):
        (kind, content), *more = part.items()
        if more or (kind not in _SILENT and kind not in ("match", "accept")):
            raise _Unclear
        if kind == "accept":
            accepts = True
        if kind != "match":
            continue
        left, right = content["left"], content["right"]
        meta, payload = left.get("meta", {}).get("key"), left.get("payload", {})
        field = payload.get("field")
        if content["op"] == "!=" and (meta in ("iif", "iifname") or field == "saddr"):
            continue  # from all but one is from anybody
        if content["op"] not in ("==", "in"):
            raise _Unclear
        if left.get("ct", {}).get("key") == "state" and "new" in (
            right if isinstance(right, list) else _elements(right, sets)):
            continue  # fmt: skip
        if meta in ("iif", "iifname"):
            if right == "lo":
                raise _Unclear
        elif meta == "l4proto" and right in ("tcp", "udp"):
            protocol = right
        elif meta == "l4proto" and set(right.get("set", ())) <= {"tcp", "udp"}:
            pass
        elif field == "dport" and payload["protocol"] in ("tcp", "udp", "th"):
            protocol = protocol if payload["protocol"] == "th" else payload["protocol"]
            ports = tuple(_ports(right, sets))
        elif field == "saddr":
            sources = tuple(_networks(right, sets))
        elif meta != "nfproto" and field not in ("daddr",):
            raise _Unclear
    if accepts and ports != () and sources != ():
        chain = f"the packet rule in table {rule['family']} {rule['table']}, chain {rule['chain']}"
        note = rule.get("comment")
        yield Allowed(protocol, ports or (), sources or (), _plain(chain + (f" (“{note}”)" if note else "")))


def _ports(value: Any, sets: Mapping[Any, Any]) -> Iterator[tuple[int, int]]:
    for one in _elements(value, sets):
        if isinstance(one, int):
            yield one, one
        else:
            first, last = one["range"]
            yield int(first), int(last)


def _networks(value: Any, sets: Mapping[Any, Any]) -> Iterator[Network]:
    for one in _elements(value, sets):
        if isinstance(one, str):
            yield ip_network(one)
        elif "prefix" in one:
            yield ip_network(f"{one['prefix']['addr']}/{one['prefix']['len']}", strict=False)
        else:
            first, last = map(ip_address, one["range"])
            yield from summarize_address_range(first, last)


def _elements(value: Any, sets: Mapping[Any, Any]) -> Iterator[Any]:
    """Yield the single values of what a rule compares with."""
    if isinstance(value, str) and value.startswith("@"):
        value = {"set": sets[value[1:]] or []}
    for one in value["set"] if isinstance(value, dict) and "set" in value else [value]:
        yield one["elem"]["val"] if isinstance(one, dict) and "elem" in one else one


def _kind(objects: Sequence[Mapping[str, Any]], kind: str) -> list[Mapping[str, Any]]:
    return [one[kind] for one in objects if isinstance(one.get(kind), dict)]


def _items(data: Any, key: str) -> list[Any]:
    found = data.get(key) if isinstance(data, dict) else None
    return found if isinstance(found, list) else []


def _plain(text: str) -> str:
    return "".join(sign for sign in text[:200] if sign.isprintable())
