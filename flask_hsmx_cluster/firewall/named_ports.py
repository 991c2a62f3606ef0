"""Finds the firmware's firewall rules, routing rules and services that depend on the name of a port."""

import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from fnmatch import fnmatchcase
from itertools import pairwise
from pathlib import Path

from ..core.i18n.sentence import replace_unprintable
from ..core.linux import nftables
from ..core.linux.nftables import ToolFailed, ToolTimedOut
from ..errors import NetworkError
from . import dnsmasq
from .kernel_rules import read_port_matches

#: The firewall mark (fwmark) that the agent's own routing rules match.
PROXY_MARK = 0x48534D58


class PortRequirement(Enum):
    """What a rule or service requires of the port that it names."""

    INCOMING = auto()  #: packets arrive on the port
    OUTGOING = auto()  #: packets leave through the port
    BOTH = auto()
    ADDRESS = auto()  #: the port has the address


@dataclass(frozen=True)
class RuleOrServiceNamingPort:
    """A firewall rule, routing rule or service that refers to network ports by name.

    :param place: where an operator finds the rule or service, such as ``iptables -S FORWARD``.
    :param names: port names, which may have wildcards.
    :param action: what a rule does, such as ``accept``.
    :param versions: the IP versions that it affects.
    """

    place: str
    need: PortRequirement
    names: frozenset[str]
    action: str = ""
    versions: tuple[int, ...] = (4, 6)

    def matches(self, port: str) -> bool:
        return any(fnmatchcase(port, name) for name in self.names)


_OPTIONS = {"-i": PortRequirement.INCOMING, "-o": PortRequirement.OUTGOING}
#: The IP versions of each nftables family.
_VERSIONS = {"ip": (4,), "ip6": (6,), "inet": (4, 6)}
_ADDRESS_OPTION = re.compile(r" (?:-s|-d|--mac-source) [0-9A-Fa-f.:/]+(?= )")
_DHCP_CLIENT_PORTS = ("68", "546")
#: The last result of each listing, by its function and arguments.
_last_read: dict[tuple[object, ...], list[RuleOrServiceNamingPort]] = {}


def read_references() -> list[RuleOrServiceNamingPort]:
    """Return this machine's rules and services that name a port.

    A listing that fails keeps its last result. One that has never worked is skipped, as for a missing program.

    :raises ClusterError: a first listing got no answer.
    """
    references = [*_read_dnsmasq_port_references(), *_read_or_recall(_read_nftables), *_read_or_recall(_read_sockets)]
    for version, program in ((4, "iptables"), (6, "ip6tables")):
        references += _read_or_recall(_read_ip_rules, version)
        for table in ("filter", "nat", "mangle", "raw"):
            # Only loaded iptables tables are listed, because listing another would load its kernel module.
            if os.path.exists(f"/sys/module/{program[:-1]}_{table}") and shutil.which(f"{program}-legacy-save"):
                references += _read_or_recall(_read_iptables, program, table, version)
    return references


def _read_or_recall(
    read: Callable[..., Iterable[RuleOrServiceNamingPort]], *arguments: object
) -> list[RuleOrServiceNamingPort]:
    key = read, *arguments
    try:
        _last_read[key] = list(read(*arguments))
    except (ToolFailed, NetworkError, OSError) as error:
        if isinstance(error, ToolTimedOut | NetworkError) and key not in _last_read:
            raise
    return _last_read.get(key, [])


def _read_nftables() -> Iterator[RuleOrServiceNamingPort]:
    for match in read_port_matches():
        place = _format_location(f"nft list chain {match.family} {match.table} {match.chain}")
        need = PortRequirement.INCOMING if match.selector.startswith("iif") else PortRequirement.OUTGOING
        yield RuleOrServiceNamingPort(place, need, match.names, match.action, _VERSIONS[match.family])


def _read_sockets() -> Iterator[RuleOrServiceNamingPort]:
    return parse_port_bound_sockets(nftables.run("ss", "--no-header", "-lntu"))


def _read_ip_rules(version: int) -> Iterator[RuleOrServiceNamingPort]:
    return parse_ip_rule_port_references(nftables.run("ip", f"-{version}", "rule", "show"), version)


def _read_iptables(program: str, table: str, version: int) -> Iterator[RuleOrServiceNamingPort]:
    listing = nftables.run(f"{program}-legacy-save", "-t", table)
    return parse_iptables_port_references(listing, f"{program} -t {table}", version)


def find_broken_references(
    references: Sequence[RuleOrServiceNamingPort], old: str, new: str
) -> list[RuleOrServiceNamingPort]:
    """Return the rules and services that would stop working if traffic moved to another port.

    Those that have an equivalent for the new port are left out.
    """
    counterparts = {
        (reference.place, reference.need, reference.action)
        for reference in references
        if reference.matches(new) and not reference.matches(old)
    }
    return [
        reference
        for reference in references
        if reference.matches(old)
        and not reference.matches(new)
        and (reference.place, reference.need, reference.action) not in counterparts
    ]


def parse_iptables_port_references(listing: str, command: str, version: int) -> Iterator[RuleOrServiceNamingPort]:
    """Yield the references in the output of ``iptables-save``."""
    lines = (_ADDRESS_OPTION.sub("", line) for line in listing.splitlines() if " -i " in line or " -o " in line)
    for line in dict.fromkeys(lines):  # shlex is slow, and a block list may have a rule for each address
        try:
            arguments = shlex.split(line)
        except ValueError:
            continue
        options = dict(pairwise(arguments))
        action = options.get("-j", options.get("-g", ""))
        for option, need in _OPTIONS.items():
            if "-A" in options and option in options and action not in ("", "LOG", "NFLOG"):
                names = frozenset({options[option].replace("+", "*")})
                yield RuleOrServiceNamingPort(
                    _format_location(f"{command} -S {options['-A']}"), need, names, action, (version,)
                )


def parse_ip_rule_port_references(listing: str, version: int) -> Iterator[RuleOrServiceNamingPort]:
    """Yield the rules in the output of ``ip rule`` that select by the incoming port, except the agent's own."""
    for options in (dict(pairwise(line.split())) for line in listing.splitlines()):
        if "iif" in options and options.get("fwmark") != f"{PROXY_MARK:#x}":
            names = frozenset({options["iif"]})
            yield RuleOrServiceNamingPort(
                f"ip -{version} rule", PortRequirement.INCOMING, names, options.get("lookup", ""), (version,)
            )


def parse_port_bound_sockets(listing: str) -> Iterator[RuleOrServiceNamingPort]:
    """Yield the servers in the output of ``ss -lntu`` that listen on all addresses of one port."""
    for row in (line.split() for line in listing.splitlines()):
        if len(row) < 5:
            continue
        host, _colon, number = row[4].rpartition(":")
        address, _percent, port = host.partition("%")
        versions = {"0.0.0.0": (4,), "[::]": (6,), "*": (4, 6)}.get(address)
        if port and versions and number not in _DHCP_CLIENT_PORTS:
            yield RuleOrServiceNamingPort(
                f"ss -lnp --{row[0]} sport {number}", PortRequirement.BOTH, frozenset({port}), "", versions
            )


def _read_dnsmasq_port_references() -> Iterator[RuleOrServiceNamingPort]:
    for options in dnsmasq.read_running_configurations(Path("/proc")):
        binds = "bind-interfaces" in options or "bind-dynamic" in options
        need = PortRequirement.ADDRESS if binds and "listen-address" not in options else PortRequirement.BOTH
        for option in ("interface", "except-interface"):
            if option in options:
                yield RuleOrServiceNamingPort(f"dnsmasq --{option}", need, frozenset(options[option]))


def _format_location(text: str) -> str:
    return replace_unprintable(text)[:120]
