"""Compares two gateways' definitions. Nothing here reads a database."""

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Literal

from .worker_api import BUCKETS, DIGEST_LENGTH, Definition, Page, Summary

#: A page has more than one bucket only up to this size, in bytes.
MAX_PAGE_BYTES: Final = 200_000
#: Returns the definitions in the first of some buckets.
Lister = Callable[[list[int]], Page]
_TABLES: Final = ("table", "partition")


def make_digest(*texts: str) -> str:
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()[:DIGEST_LENGTH]


class Definitions:
    """One database's definitions in their buckets. A table shares its bucket with all that belongs to it."""

    def __init__(self, definitions: Iterable[Definition]) -> None:
        self._buckets: list[list[Definition]] = [[] for _ in range(BUCKETS)]
        for each in sorted({each["name"]: each for each in definitions}.values(), key=lambda each: each["name"]):
            self._buckets[int(make_digest(each["table"] or each["name"]), 16) % BUCKETS].append(each)
        self.digests = self._join_digests("digest")
        self.portable = self._join_digests("portable")

    def _join_digests(self, key: Literal["digest", "portable"]) -> str:
        return "".join(make_digest(*(each["name"] + each[key] for each in bucket)) for bucket in self._buckets)

    def get_page(self, buckets: list[int]) -> Page:
        page = Page(definitions=[], buckets=0)
        size = 0
        for number in buckets:
            size += len(json.dumps(self._buckets[number]))
            if page["buckets"] and size > MAX_PAGE_BYTES:
                break
            page["definitions"] += self._buckets[number]
            page["buckets"] += 1
        return page


@dataclass(frozen=True)
class Difference:
    """An object that the gateways define differently. It is None where a gateway lacks it."""

    name: str
    own: Definition | None
    peer: Definition | None

    @property
    def is_index(self) -> bool:
        return all(each["kind"] == "index" for each in (self.own, self.peer) if each)


@dataclass(frozen=True)
class Comparison:
    """:param lacking: the peer's shared tables that this gateway doesn't list."""

    differences: list[Difference]
    lacking: list[Definition]


def compare(own: Summary, peer: Summary, list_own: Lister, list_peer: Lister) -> Comparison:
    """Fetch the buckets that differ, and compare them. Only tables and partitions that both gateways list count."""
    is_same_version = own["major_version"] == peer["major_version"]
    digests = [each["digests"] if is_same_version else each["portable"] for each in (own, peer)]
    starts = range(0, BUCKETS * DIGEST_LENGTH, DIGEST_LENGTH)
    buckets = [
        n for n, start in enumerate(starts) if len({each[start : start + DIGEST_LENGTH] for each in digests}) > 1
    ]
    ours, theirs = ({each["name"]: each for each in _fetch(lister, buckets)} for lister in (list_own, list_peer))
    own_tables, peer_tables = (
        {each["table"] for each in side.values() if each["kind"] in _TABLES} for side in (ours, theirs)
    )
    common = {"", *(own_tables & peer_tables)}
    key: Literal["digest", "portable"] = "digest" if is_same_version else "portable"
    differences = []
    for name, either in sorted((ours | theirs).items()):
        here, there = ours.get(name), theirs.get(name)
        # The rights on a function or view that one gateway lacks would only repeat that.
        is_repeated = not ((here and there) or either["table"]) and name.startswith("rights on ")
        if either["table"] in common and not is_repeated and (here and here[key]) != (there and there[key]):
            differences.append(Difference(name, here, there))
    lacking = [each for each in theirs.values() if each["kind"] == "table" and each["table"] not in own_tables]
    return Comparison(differences, sorted(lacking, key=lambda each: each["name"]))


def _fetch(lister: Lister, buckets: list[int]) -> Iterator[Definition]:
    while buckets:
        page = lister(buckets)
        yield from page["definitions"]
        buckets = buckets[page["buckets"] :]
