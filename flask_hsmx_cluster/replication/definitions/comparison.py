"""Finds the listed definitions in which two gateways differ. Nothing here reads a database."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal

from .worker_api import BUCKETS, DIGEST_LENGTH, Definition, Page, Summary

#: Returns the definitions in the first of some buckets.
Lister = Callable[[list[int]], Page]
_TABLES: Final = ("table", "partition")


@dataclass(frozen=True)
class Mismatch:
    """An object that the gateways list differently. It is None where a gateway doesn't list it."""

    name: str
    table: str
    own: Definition | None
    peer: Definition | None

    @property
    def printed_name(self) -> str:
        return min(side.get("printed_name", self.name) for side in (self.own, self.peer) if side)

    @property
    def digests(self) -> tuple[str, str]:
        return self.own["digest"] if self.own else "", self.peer["digest"] if self.peer else ""


@dataclass(frozen=True)
class DefinitionComparison:
    """
    :param differences: the objects that differ, of the tables and partitions that both gateways list.
    :param lacking: the peer's shared tables that this gateway doesn't list.
    :param extra: this gateway's shared tables that the peer doesn't list.
    :param reshaped: the tables whose layouts aren't the same.
    """

    differences: list[Mismatch]
    lacking: list[Definition]
    extra: list[Definition] = field(default_factory=list)
    reshaped: list[str] = field(default_factory=list)


def compare(own: Summary, peer: Summary, list_own: Lister, list_peer: Lister) -> DefinitionComparison:
    """Fetch the buckets that differ, and compare them."""
    is_same_version = own["major_version"] == peer["major_version"]
    buckets = _find_buckets(*(each["digests"] if is_same_version else each["portable"] for each in (own, peer)))
    if "layouts" in own and "layouts" in peer:
        buckets |= _find_buckets(own["layouts"], peer["layouts"])
    ours, theirs = ({each["name"]: each for each in _fetch(side, sorted(buckets))} for side in (list_own, list_peer))
    own_tables, peer_tables = (
        {each["table"] for each in side.values() if each["kind"] in _TABLES} for side in (ours, theirs)
    )
    common = {"", *(own_tables & peer_tables)}
    key: Literal["digest", "portable"] = "digest" if is_same_version else "portable"
    found = DefinitionComparison([], [])
    for name, either in sorted((ours | theirs).items()):
        here, there, table = ours.get(name), theirs.get(name), either["table"]
        if table not in common:
            if either["kind"] == "table":
                (found.extra if here else found.lacking).append(either)
            continue
        # The rights on a function, view or sequence that one gateway lacks would only repeat that.
        is_repeated = not (here and there) and name.startswith("rights on ")
        if not is_repeated and (here and here[key]) != (there and there[key]):
            found.differences.append(Mismatch(name, table, here, there))
        if here and there and "layout" in here and "layout" in there and here["layout"] != there["layout"]:
            found.reshaped.append(table)
    return found


def _find_buckets(one: str, other: str) -> set[int]:
    starts = range(0, BUCKETS * DIGEST_LENGTH, DIGEST_LENGTH)
    return {n for n, at in enumerate(starts) if one[at : at + DIGEST_LENGTH] != other[at : at + DIGEST_LENGTH]}


def _fetch(lister: Lister, buckets: list[int]) -> Iterator[Definition]:
    while buckets:
        page = lister(buckets)
        yield from page["definitions"]
        buckets = buckets[page["buckets"] :]
