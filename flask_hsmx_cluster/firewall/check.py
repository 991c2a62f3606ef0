"""Checks whether firewall rules open the cluster's ports to more than the peer."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network, summarize_address_range
from typing import Any

from ..core.i18n.sentence import Sentence, join_sentences, replace_unprintable
from ..core.linux.nftables import MAX_RULES
from ..errors import ConfigError, Finding
from .rules import OWN_TABLES, Peer, Service, Use

Network = IPv4Network | IPv6Network
#: The label for each purpose of a port.
USES = {
    Use.SETTINGS: Sentence("settings and pairing"),
    Use.SSH: Sentence("files"),
    Use.RSYNC: Sentence("files"),
    Use.DATABASE: Sentence("database"),
    Use.HEARTBEATS: Sentence("heartbeats"),
    Use.CONNECTIONS: Sentence("guests' connections"),
}
_IGNORED_STATEMENTS = {"counter", "log", "comment", "limit"}


@dataclass(frozen=True)
class Allowed:
    """A firewall rule that accepts incoming packets.

    :param protocol: ``tcp``, ``udp``, or empty for both.
    :param ports: first and last port of each range; empty for all ports.
    :param sources: the allowed source networks; empty allows any source.
    :param where: the rule's location, for messages.
    :param for_others: it is also meant for guests or administrators, so it is not checked.
    """

    protocol: str
    ports: tuple[tuple[int, int], ...]
    sources: tuple[Network, ...]
    where: str
    for_others: bool = False

    def covers(self, service: Service) -> bool:
        """Return whether the rule opens the port of a service."""
        return self.protocol in ("", service.protocol) and (
            not self.ports or any(first <= service.port <= last for first, last in self.ports)
        )


def check_allowed(allowed: Iterable[Allowed], services: Sequence[Service], peers: Sequence[Peer]) -> Iterator[Finding]:
    """Yield a finding for each rule that opens a port of ``services`` to a whole network or to any source.

    :param peers: the peer's known addresses.
    """
    for rule in allowed:
        covered = [] if rule.for_others else [service for service in services if rule.covers(service)]
        if not covered:
            continue
        ports = join_sentences(
            (
                Sentence("%(port)s (%(use)s)", port=f"{service.port}/{service.protocol}", use=USES[service.use])
                for service in covered
            ),
            ", ",
        )
        known = ", ".join(dict.fromkeys(str(peer.address) for peer in peers))
        remedy = (
            Sentence("Allow only the other gateway's addresses as the source: %(known)s.", known=known)
            if known
            else Sentence("Allow only the other gateway's addresses as the source, for example 192.0.2.2.")
        )
        wide = [source for source in rule.sources if source.num_addresses > 1]
        if not rule.sources:
            text = Sentence(
                "Open to anybody: %(ports)s. There is no source address in %(where)s.", ports=ports, where=rule.where
            )
            yield Finding("firewall_anybody", text, remedy, blocking=False)
        elif wide:
            names = ", ".join(map(str, wide[:3]))
            if len(wide) > 3:
                names = Sentence("%(ranges)s and %(n)s more", ranges=names, n=len(wide) - 3)
            text = Sentence(
                "Open to a whole address range: %(ports)s. The source in %(where)s is %(ranges)s.",
                ports=ports,
                ranges=names,
                where=rule.where,
            )
            yield Finding("firewall_range", text, remedy, blocking=False)


def stated(rules: Iterable[Any]) -> list[Allowed]:
    """Parse the rules that the host app declares.

    Each is a mapping: ``protocol`` (``tcp``, ``udp``), ``port``, ``source`` (an address, a network, or empty), ``note``
    and ``for_others``.

    :raises ConfigError: a rule is malformed.
    """
    accept_rules = []
    for number, rule in enumerate(rules, 1):
        try:
            if not isinstance(rule, Mapping):
                raise TypeError("no mapping")
            protocol = rule["protocol"]
            port = int(rule["port"])
            source = str(rule.get("source") or "")
            if protocol not in ("tcp", "udp") or not 1 <= port <= 65535:
                raise ValueError("protocol or port")
            sources = (ip_network(source, strict=False),) if source else ()
            note = _make_printable(str(rule.get("note") or ""))
            where = join_sentences([Sentence("rule %(number)s", number=number), note and f"(“{note}”)"])
            accept_rules.append(Allowed(protocol, ((port, port),), sources, where, rule.get("for_others") is True))
        except KeyError, TypeError, ValueError:
            raise ConfigError(
                Sentence("Rule %(number)s of the firewall cannot be read.", number=number),
                Sentence(
                    "Each rule is a dict with protocol (tcp or udp), port (1 to 65535), "
                    "and optionally source (an address or a network), note and "
                    "for_others."
                ),
            ) from None
    return accept_rules


class _UnsupportedRule(Exception):
    """The rule cannot be evaluated."""


def allowed(listing: Any, but: Sequence[str] = ()) -> list[Allowed]:
    """Extract the accept rules from ``nft -j list ruleset``.

    Only rules that accept new connections by interface, source, protocol and port are understood. Rules with other
    matches or with verdict maps are skipped, and so are the cluster's own tables.

    :param listing: the parsed JSON; any shape is tolerated.
    :param but: names of more tables to skip.
    """
    other_chains = {
        (chain.get("family"), chain.get("table"), chain.get("name"))
        for chain in _list_nft_objects_of_kind(listing, "chain")
        if chain.get("hook") not in (None, "input")
    }
    sets = {
        (item.get("family"), item.get("table"), item.get("name")): item.get("elem")
        for item in _list_nft_objects_of_kind(listing, "set")
    }
    accept_rules: list[Allowed] = []
    rules = [
        rule for rule in _list_nft_objects_of_kind(listing, "rule") if rule.get("table") not in (*OWN_TABLES, *but)
    ]
    for rule in rules[:MAX_RULES]:
        place = (rule.get("family"), rule.get("table"), rule.get("chain"))
        if place in other_chains or rule.get("family") not in ("ip", "ip6", "inet"):
            continue
        try:
            accept_rules += _parse_rule(
                rule,
                {name: elements for (family, table, name), elements in sets.items() if (family, table) == place[:2]},
            )
        except _UnsupportedRule, KeyError, TypeError, ValueError, IndexError, AttributeError, RecursionError:
            continue
    return accept_rules


def drops_by_default(listing: Any) -> bool:
    """Return whether the kernel drops the incoming packets that no rule accepts."""
    chains = _list_nft_objects_of_kind(listing, "chain")
    return any(chain.get("hook") == "input" and chain.get("policy") == "drop" for chain in chains)


def closes(listing: Any) -> bool:
    """Return whether any of the kernel's input rules drops or rejects packets."""
    return drops_by_default(listing) or any(
        isinstance(part, dict) and ("drop" in part or "reject" in part)
        for rule in _list_nft_objects_of_kind(listing, "rule")
        for part in _get_list_or_empty(rule, "expr")
    )


def _parse_rule(rule: Mapping[str, Any], sets: Mapping[Any, Any]) -> Iterator[Allowed]:
    protocol = ""
    ports = None
    sources = None
    if not any("accept" in part for part in _get_list_or_empty(rule, "expr")):
        return  # its sets, such as a block list, are not read
    for part in _get_list_or_empty(rule, "expr"):
        (kind, content), *more = part.items()
        if more or (kind not in _IGNORED_STATEMENTS and kind not in ("match", "accept")):
            raise _UnsupportedRule
        if kind != "match":
            continue
        left = content["left"]
        right = content["right"]
        meta = left.get("meta", {}).get("key")
        payload = left.get("payload", {})
        field = payload.get("field")
        if content["op"] == "!=" and (meta in ("iif", "iifname") or field == "saddr"):
            continue  # a negated match counts as any source
        if content["op"] not in ("==", "in"):
            raise _UnsupportedRule
        if left.get("ct", {}).get("key") == "state" and "new" in (
            right if isinstance(right, list) else _expand_nft_set_elements(right, sets)
        ):
            continue
        if meta in ("iif", "iifname"):
            if right == "lo":
                raise _UnsupportedRule
        elif meta == "l4proto" and right in ("tcp", "udp"):
            protocol = right
        elif meta == "l4proto" and set(right.get("set", ())) <= {"tcp", "udp"}:
            pass
        elif field == "dport" and payload["protocol"] in ("tcp", "udp", "th"):
            protocol = protocol if payload["protocol"] == "th" else payload["protocol"]
            ports = tuple(_parse_port_ranges(right, sets))
        elif field == "saddr":
            sources = tuple(_parse_networks(right, sets))
        elif meta != "nfproto" and field not in ("daddr",):
            raise _UnsupportedRule
    if ports != () and sources != ():
        chain = Sentence(
            "the nftables rule in table %(table)s, chain %(chain)s",
            table=_make_printable(f"{rule['family']} {rule['table']}"),
            chain=_make_printable(str(rule["chain"])),
        )
        note = _make_printable(str(rule.get("comment") or ""))
        yield Allowed(protocol, ports or (), sources or (), join_sentences([chain, note and f"(“{note}”)"]))


def _parse_port_ranges(value: Any, sets: Mapping[Any, Any]) -> Iterator[tuple[int, int]]:
    for element in _expand_nft_set_elements(value, sets):
        if isinstance(element, int):
            yield element, element
        else:
            first, last = element["range"]
            yield int(first), int(last)


def _parse_networks(value: Any, sets: Mapping[Any, Any]) -> Iterator[Network]:
    for element in _expand_nft_set_elements(value, sets):
        if isinstance(element, str):
            yield ip_network(element)
        elif "prefix" in element:
            yield ip_network(f"{element['prefix']['addr']}/{element['prefix']['len']}", strict=False)
        else:
            first, last = map(ip_address, element["range"])
            yield from summarize_address_range(first, last)


def _expand_nft_set_elements(value: Any, sets: Mapping[Any, Any]) -> Iterator[Any]:
    """Yield the values of a match's right-hand side, expanding sets."""
    if isinstance(value, str) and value.startswith("@"):
        value = {"set": sets[value[1:]] or []}
    for element in value["set"] if isinstance(value, dict) and "set" in value else [value]:
        yield element["elem"]["val"] if isinstance(element, dict) and "elem" in element else element


def _list_nft_objects_of_kind(listing: Any, kind: str) -> list[Mapping[str, Any]]:
    items = _get_list_or_empty(listing, "nftables")
    return [item[kind] for item in items if isinstance(item, dict) and isinstance(item.get(kind), dict)]


def _get_list_or_empty(data: Any, key: str) -> list[Any]:
    items = data.get(key) if isinstance(data, dict) else None
    return items if isinstance(items, list) else []


def _make_printable(text: str) -> str:
    return replace_unprintable(text[:64])


check = check_allowed  # its released name
