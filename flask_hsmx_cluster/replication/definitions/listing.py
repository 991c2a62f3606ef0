"""Holds one database's definitions, and hands them out in pages that fit into a message."""

import hashlib
import json
import zlib
from collections.abc import Iterable
from typing import Final, Literal, NotRequired, TypedDict, cast

from .dependencies import Dependencies, Node
from .worker_api import BUCKETS, DIGEST_LENGTH, Definition, DetailsPage, Page

#: A page has more than one bucket, or more than one object's details, only up to this size, in bytes.
MAX_PAGE_BYTES: Final = 200_000


class Entry(TypedDict):
    """A :class:`.Definition` as it is read. An ``unlisted`` one only has details."""

    kind: Literal["table", "partition", "index", "other", "unlisted"]
    name: str
    table: str
    sql: str
    digest: str
    portable: str
    printed_name: NotRequired[str]
    layout: NotRequired[str]
    node: NotRequired[Node]


def make_digest(*texts: str) -> str:
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()[:DIGEST_LENGTH]


class Definitions:
    """One database's definitions in their buckets. A table shares its bucket with all that belongs to it."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        listed: dict[str, Definition] = {}
        # The nodes are needed only while something differs, and thousands of tables would take many megabytes.
        compressor, nodes = zlib.compressobj(1), bytearray()
        for entry in entries:
            node = entry.get("node") or Node(create=entry["sql"], shape="")
            nodes += compressor.compress(f"{json.dumps([entry['name'], entry['table'], node])}\n".encode())
            if entry["kind"] != "unlisted":
                listed[entry["name"]] = cast("Definition", {key: each for key, each in entry.items() if key != "node"})
        self._buckets: list[list[Definition]] = [[] for _ in range(BUCKETS)]
        for name, each in sorted(listed.items()):
            self._buckets[int(make_digest(each["table"] or name), 16) % BUCKETS].append(each)
        self.digests = self._join_digests("digest")
        self.portable = self._join_digests("portable")
        self.layouts = self._join_digests("layout")
        self._nodes = nodes + compressor.flush()
        self.details_digest = hashlib.sha256(self._nodes).hexdigest()[:DIGEST_LENGTH]

    def _join_digests(self, key: Literal["digest", "portable", "layout"]) -> str:
        return "".join(
            make_digest(*(each["name"] + each[key] for each in bucket if key in each)) for bucket in self._buckets
        )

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

    def get_details(self, names: list[str]) -> DetailsPage:
        dependencies = Dependencies(map(json.loads, zlib.decompress(self._nodes).splitlines()))
        page = DetailsPage(details={}, names=0)
        size = 0
        for name in names:
            details = dependencies.describe(name)
            size += len(json.dumps(details))
            if page["names"] and size > MAX_PAGE_BYTES:
                break
            if details is not None:
                page["details"][name] = details
            page["names"] += 1
        return page
