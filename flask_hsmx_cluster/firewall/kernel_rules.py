"""Finds the ports that nftables rules match, including the rules of iptables-nft.

It reads them over netlink, because even ``nft --terse`` lists each address of a block list that is written in a rule.
The numbers are from linux/netfilter/nf_tables.h.
"""

import re
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import cache
from typing import NamedTuple

from pyroute2.netlink import NETLINK_NETFILTER

from ..core.linux import nftables
from ..core.linux.netlink import (
    Attributes,
    RequestSocket,
    pack_attribute,
    pack_request,
    parse_attributes,
    parse_list,
    split_attributes,
)
from ..core.linux.nftables import KernelTable
from .rules import OWN_TABLES

_GET_TABLES, _GET_GENERATION = 0xA01, 0xA10
#: Other families are omitted, because a virtual MAC does not affect them.
_FAMILIES = {1: "inet", 2: "ip", 10: "ip6"}
# The attributes of a table, a chain, a rule and an element.
_NAME, _TABLE, _CHAIN, _EXPRESSIONS, _POLICY = 1, 1, 2, 4, 5
_KEY, _FLAGS, _KEY_END, _VALUE = 1, 3, 10, 1
# Those of an expression, and of its kinds meta, cmp, lookup, immediate and objref.
_DATA, _LOADED_REGISTER, _META_KEY, _COMPARED = 2, 1, 2, 3
_SET, _KEY_REGISTER, _RESULT_REGISTER, _VERDICT, _OBJECT_TYPE = 1, 2, 3, 2, 1
_VERDICT_REGISTER = _DROP = bytes(4)
_ACCEPT = "verdict 1"
_INTERVAL_END = (1).to_bytes(4)
_COUNTER_AND_LIMIT = (1, 4)
_SELECTORS = {number.to_bytes(4): name for number, name in enumerate(("iif", "oif", "iifname", "oifname"), 4)}
_PACKED_SELECTOR = re.compile(b"|".join(re.escape(pack_attribute(_META_KEY, selector)) for selector in _SELECTORS))
# An expression begins with its kind. The rules of a block list differ only in their details.
_COMPARISONS = tuple(pack_attribute(_NAME, kind) for kind in (b"cmp\0", b"lookup\0"))
_DETAILS = tuple(pack_attribute(_NAME, kind) for kind in (b"cmp\0", b"bitwise\0", b"range\0", b"match\0", b"counter\0"))
_INDEX_BYTES, _NAME_BYTES = 4, 16
_WITHOUT_EFFECT = {
    *("cmp", "range", "match", "bitwise", "byteorder", "fib", "rt", "socket", "osf", "xfrm", "hash", "numgen"),
    *("counter", "last", "log", "limit"),
}


class PortMatch(NamedTuple):
    """A rule's condition on a port.

    :param selector: ``iif``, ``oif``, ``iifname`` or ``oifname``.
    :param names: the ports, which may have wildcards.
    :param action: equal for rules that have the same kind of effect.
    """

    family: str
    table: str
    chain: str
    selector: str
    names: frozenset[str]
    action: str


def read_port_matches() -> set[PortMatch]:
    """Return the matches of the firmware's rules that affect packets.

    :raises NetworkError: the kernel did not answer.
    """
    with closing(RequestSocket(NETLINK_NETFILTER)) as requests:
        get_generation = pack_request(_GET_GENERATION, 0, bytes(nftables.HEADER_BYTES))
        generation = requests.query(get_generation)
        matches = set(_read_tables(requests))
        if requests.query(get_generation) != generation:  # a reload may have hidden rules
            matches.update(_read_tables(requests))
        return matches


def _read_tables(requests: RequestSocket) -> Iterator[PortMatch]:
    for family in _FAMILIES:
        for table in KernelTable(requests, family, "").dump(_GET_TABLES):
            if (name := _decode(table[_NAME])) not in OWN_TABLES:
                yield from _read_table(KernelTable(requests, family, name))


def _read_table(table: KernelTable) -> Iterator[PortMatch]:
    rules = table.dump(nftables.GET_RULES)
    # The kernel lists the chains of all tables in the family.
    chains = (chain for chain in table.dump(nftables.GET_CHAINS) if _decode(chain[_TABLE]) == table.name)
    drops = any(chain.get(_POLICY) == _DROP for chain in chains)
    if not drops and all(_describe_action(rule) in ("", _ACCEPT) for rule in _skip_alike(rules)):
        return
    read_names = cache(lambda *where: frozenset(_read_names(table, *where)))
    for rule in _skip_alike(filter(_may_match_port, rules)):
        if not (action := _describe_action(rule)):
            continue
        loaded: dict[int, str] = {}
        for kind, data in _list_expressions(rule):
            if kind == "meta" and data[_META_KEY] in _SELECTORS:
                loaded[_get_offset(data[_LOADED_REGISTER])] = _SELECTORS[data[_META_KEY]]
            elif kind in ("cmp", "lookup"):
                for offset, selector in loaded.items():
                    if kind == "cmp":
                        names = frozenset({_decode_port(_get_value(data, _COMPARED), selector)})
                    else:
                        names = read_names(_decode(data[_SET]), offset - _get_offset(data[_KEY_REGISTER]), selector)
                    yield PortMatch(_FAMILIES[table.family], table.name, _decode(rule[_CHAIN]), selector, names, action)
                loaded = {}
            elif kind in ("objref", "hash", "range") or _describe_effect(kind, data):
                loaded = {}


def _may_match_port(rule: Attributes) -> bool:
    return bool(_PACKED_SELECTOR.search(rule.get(_EXPRESSIONS, b"")))


def _skip_alike(rules: Iterable[Attributes]) -> Iterator[Attributes]:
    """A block list may have a rule for each address. Only the first needs parsing."""
    seen: set[tuple[bytes, ...]] = set()
    for rule in rules:
        if (outline := tuple(_list_essentials(rule))) not in seen:
            seen.add(outline)
            yield rule


def _list_essentials(rule: Attributes) -> Iterator[bytes]:
    """Yield a rule's chain and expressions, without the details that concern neither its ports nor its effect."""
    yield rule[_CHAIN]
    is_port_loaded = False
    for _kind, expression in split_attributes(rule.get(_EXPRESSIONS, b"")):
        if is_port_loaded or not expression.startswith(_DETAILS):
            yield expression
        if expression.startswith(_COMPARISONS):
            is_port_loaded = False
        elif _PACKED_SELECTOR.search(expression):
            is_port_loaded = True


def _list_expressions(rule: Attributes) -> Iterator[tuple[str, Attributes]]:
    for expression in parse_list(rule.get(_EXPRESSIONS, b"")):
        yield _decode(expression[_NAME]), parse_attributes(expression.get(_DATA, b""))


def _describe_action(rule: Attributes) -> str:
    return " ".join(sorted({_describe_effect(*expression) for expression in _list_expressions(rule)} - {""}))


def _describe_effect(kind: str, data: Attributes) -> str:
    """Return what an expression does to a packet; empty if it only looks at it."""
    match kind:
        case "immediate":
            verdict = _get_value(parse_attributes(data[_DATA]), _VERDICT)
            return f"verdict {int.from_bytes(verdict, signed=True)}" if verdict else ""
        case "lookup":
            has_effect = data.get(_RESULT_REGISTER) == _VERDICT_REGISTER
        case "meta" | "ct" | "payload" | "exthdr":
            has_effect = _LOADED_REGISTER not in data
        case "objref":
            has_effect = _OBJECT_TYPE in data and int.from_bytes(data[_OBJECT_TYPE]) not in _COUNTER_AND_LIMIT
        case "target":
            has_effect = _decode(data[_NAME]) not in ("LOG", "NFLOG")
        case _:
            has_effect = kind not in _WITHOUT_EFFECT
    return kind if has_effect else ""


def _get_offset(register: bytes) -> int:
    """Return a register's first byte. The numbers up to 4 name 16 bytes each, and those from 8 their quarters."""
    number = int.from_bytes(register)
    return 16 * number if number <= 4 else 4 * (number - 4)


def _read_names(table: KernelTable, name: str, offset: int, selector: str) -> Iterator[str]:
    """Yield the ports in one column of a set or map. A name with a wildcard is an interval of more than one key."""
    is_name = selector.endswith("name")
    column = slice(offset, offset + (_NAME_BYTES if is_name else _INDEX_BYTES))
    elements = {
        (_get_value(element, _KEY)[column], _get_value(element, _KEY_END)[column], element.get(_FLAGS))
        for element in table.list_elements(name)
    }
    lasts = {int.from_bytes(key) - 1 for key, _last, flags in elements if flags == _INTERVAL_END}
    for key, last, flags in elements:
        if flags != _INTERVAL_END:
            is_interval = int.from_bytes(key) not in lasts if lasts else last > key
            yield _decode_port(key.rstrip(b"\0") if is_name and is_interval else key, selector)


def _decode_port(key: bytes, selector: str) -> str:
    """Return the port of an index or a name. A name without its terminator is a prefix."""
    if selector.endswith("name") or not key:
        return _decode(key) + ("" if b"\0" in key else "*")
    indexes = int.from_bytes(key, sys.byteorder), int.from_bytes(key)  # a set of intervals has the second order
    return next((name for index, name in socket.if_nameindex() if index in indexes), "")


def _get_value(attributes: Attributes, kind: int) -> bytes:
    return parse_attributes(attributes.get(kind, b"")).get(_VALUE, b"")


def _decode(text: bytes) -> str:
    return text.partition(b"\0")[0].decode(errors="surrogateescape")
