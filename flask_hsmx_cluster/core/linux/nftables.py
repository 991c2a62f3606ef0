"""Replaces and removes our own nftables tables, and reads the rule set."""

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple

from ...errors import ClusterError, cause_of
from ..i18n.sentence import Sentence
from ..values import Address
from .netlink import NLM_F_DUMP, Attributes, RequestSocket, pack_attribute, pack_request, parse_attributes, parse_list

#: Timeout of ``nft`` and ``ip``, which normally take milliseconds.
_TIMEOUT_S = 5.0
#: The Debian package of each program.
_PACKAGES = {"nft": "nftables", "ip": "iproute2"}
#: Maximum number of rules to examine. With many more in memory, the garbage collector would pause the heartbeats.
MAX_RULES = 5000
_PORT = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")
# From linux/netfilter/nf_tables.h.
GET_CHAINS, GET_RULES, GET_ELEMENTS, GET_OBJECTS = 0xA04, 0xA07, 0xA0D, 0xA13
HEADER_BYTES = 4
_ELEMENTS = 3


class ToolFailed(ClusterError):
    """A required program is missing or has failed."""

    code = "tool"


class ToolTimedOut(ToolFailed):
    """A program took too long, so its result is unknown."""


def run(*argv: str, stdin: str = "", timeout_s: float = _TIMEOUT_S) -> str:
    """Run a program and return its output.

    :raises ToolFailed: it is not installed, refused, or took too long.
    """
    try:
        done = subprocess.run(argv, input=stdin, capture_output=True, text=True, errors="replace", timeout=timeout_s)
    except FileNotFoundError:
        name = Path(argv[0]).name
        raise ToolFailed(
            Sentence("%(name)s is not installed.", name=name),
            Sentence("Install it (Debian: %(packages)s).", packages=_PACKAGES.get(name, name)),
        ) from None
    except subprocess.TimeoutExpired:
        raise ToolTimedOut(
            Sentence("%(argv)s did not finish within %(seconds)s s.", argv=argv[0], seconds=f"{timeout_s:g}")
        ) from None
    except OSError as error:
        raise ToolFailed(Sentence("%(argv)s cannot be run: %(why)s.", argv=argv[0], why=cause_of(error))) from None
    if done.returncode:
        why = (done.stderr.strip() or done.stdout.strip() or f"exit status {done.returncode}").splitlines()[0]
        raise ToolFailed(Sentence("%(argv)s: %(why)s", argv=argv[0], why=why[:200]))
    return done.stdout


def build_replace_script(name: str, body: str, family: str = "inet") -> str:
    """Return a script that replaces a table in one transaction.

    :param body: its chains; empty: the table is removed.
    """
    table = f"table {family} {name}"
    # The table is declared first, so that deleting it never fails.
    return f"{table} {{ }}\ndelete {table}\n" + (f"{table} {{\n{body}\n}}\n" if body else "")


def build_add_elements_script(family: str, table: str, name: str, declaration: str, elements: Iterable[str]) -> str:
    """Return a script that adds elements to a set; empty if there are none.

    It declares the set again. For ``add element``, nft would first read every set of ranges, such as a block list.

    :param declaration: the set's type and flags, as its table has them.
    """
    listed = ", ".join(elements)
    return listed and f"add set {family} {table} {name} {{ {declaration} elements = {{ {listed} }}; }}\n"


def replace_table(name: str, body: str) -> None:
    """Replace or remove a table (see :func:`build_replace_script`).

    :raises ToolFailed: the kernel refused; nothing has changed.
    """
    run("nft", "-f", "-", stdin=build_replace_script(name, body))


def list_table(name: str, family: str = "inet", *options: str) -> str:
    """Return the listing of a table; empty if it does not exist.

    :raises ToolFailed: it cannot be read.
    """
    try:  # `nft list tables` would read the elements of all sets
        return run("nft", *options, "list", "table", family, name)
    except ToolFailed as error:
        if "No such file or directory" in error.message:
            return ""
        raise


class KernelTable(NamedTuple):
    """Reads a table over netlink. What does not exist is empty. A read that fails raises ``NetworkError``."""

    requests: RequestSocket
    family: int
    name: str

    def dump(self, kind: int, *within: str) -> list[Attributes]:
        """Return the things of one kind in the table, or within one of its chains or sets."""
        names = (f"{name}\0".encode(errors="surrogateescape") for name in (self.name, *within))
        body = bytes((self.family, 0, 0, 0)) + b"".join(pack_attribute(*name) for name in enumerate(names, 1))
        replies = self.requests.stream(pack_request(kind, NLM_F_DUMP, body))
        return [parse_attributes(reply[HEADER_BYTES:]) for reply in replies]

    def list_elements(self, name: str) -> Iterator[Attributes]:
        replies = self.dump(GET_ELEMENTS, name)
        return (element for reply in replies for element in parse_list(reply.get(_ELEMENTS, b"")))


class _Elements:
    """The elements of a named set, which are listed at their first use."""

    def __init__(self, item: dict[str, Any]) -> None:
        self._name = {key: item[key] for key in ("family", "table", "name")}

    @cached_property
    def _listing(self) -> Any:
        # The command is JSON, because a name may be a keyword of nft's own syntax.
        return _read_json(json.dumps({"nftables": [{"list": {"set": self._name}}]}))

    def __iter__(self) -> Iterator[Any]:
        for entry in self._listing.get("nftables", ()):
            yield from entry.get("set", {}).get("elem", ())


def ruleset() -> Any:
    """Return the parsed output of ``nft -j list ruleset``. A set may be huge, so its ``elem`` is read on demand.

    Of a table's rules that end alike, such as with ``drop``, it has only the first :data:`MAX_RULES`.

    :raises ToolFailed: the rules, or later the elements, cannot be read.
    """
    listing = _read_json("--terse", "list", "ruleset")
    for entry in listing.get("nftables", ()):
        if "set" in entry:
            entry["set"]["elem"] = _Elements(entry["set"])
    return listing


def _read_json(*arguments: str) -> Any:
    output = run("nft", "-j", *arguments)
    counts = Counter[tuple[str, ...]]()

    def omit_excess_rule(item: dict[str, Any]) -> dict[str, Any]:
        if (rule := item.get("rule")) and rule.get("expr"):
            kind = (rule["family"], rule["table"], *rule["expr"][-1])
            counts[kind] += 1
            if counts[kind] > MAX_RULES:
                return {}
        return item

    try:  # With a hook in Python, the heartbeats' thread gets its turns during a long listing.
        return json.loads(output or "{}", strict=False, object_hook=omit_excess_rule)
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ToolFailed(
            Sentence("The firewall rules printed by nft cannot be parsed."), Sentence("Update nft (Debian: nftables).")
        ) from None


def get_family(address: Address) -> str:
    """Return the name of an address's family in a rule."""
    return "ip" if address.version == 4 else "ip6"


def validate_address(text: object) -> Address:
    """Parse an IP address, so that it is safe to write into a configuration.

    :raises ToolFailed: it is invalid.
    """
    try:
        if not isinstance(text, str) or "%" in text:  # a zone id may contain any text
            raise ValueError
        return ip_address(text)
    except ValueError:
        raise ToolFailed(
            Sentence("%(text)s is not an IP address.", text=f"{text!r:.60}"),
            Sentence("Correct the cluster's settings."),
        ) from None


def validate_port(name: object) -> str:
    """Validate an interface name, so that it is safe to write into a configuration.

    :raises ToolFailed: it is invalid.
    """
    if not isinstance(name, str) or not _PORT.fullmatch(name):
        raise ToolFailed(
            Sentence("%(name)s is not a valid interface name.", name=f"{name!r:.60}"),
            Sentence("Rename the interface. Use only letters, digits, dots, hyphens and underscores."),
        )
    return name
