"""The optional nftables table that closes the cluster's ports to all but the peer.

It is set before new settings apply, restored after a flush, and removed on leaving. It cannot open ports: another table
may still drop the packets that it accepts.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Protocol

from ..alarms import Alarm
from ..errors import ClusterError
from ..linux import nftables
from ..linux.clock import boot_time_s
from ..sentence import Sentence
from ..settings.revisions import Revision
from ..values import Address
from .rules import MOST_PEERS, TABLE, Service, own_table, peers_of

#: Addresses that are about to be tried are let in for so long, s.
EXPECTED_FOR_S = 60.0

#: Takes kind, severity, text and evidence of an event.
Record = Callable[[str, str, str, list[str]], None]


class Nftables(Protocol):
    """The interface of :mod:`~flask_hsmx_cluster.linux.nftables`."""

    def listed(self, name: str) -> str: ...

    def replace_table(self, name: str, body: str) -> None: ...


class NftTable:
    """Keeps the table as it is to be. Thread-safe.

    :param wanted: False: there is none, and one that a former configuration has left is removed.
    """

    def __init__(self, wanted: bool, record: Record, kernel: Nftables | None = None) -> None:
        self.wanted = wanted
        self._record = record
        self._kernel: Nftables = kernel or nftables
        self._lock = threading.Lock()
        self._body: str | None = None  # None: not known, as after a start
        self._listing = ""
        self._expected: dict[Address, float] = {}
        self._problem: ClusterError | None = None

    def keep(self, services: Iterable[Service], sources: Iterable[Address]) -> str:
        """Bring the table in line; return what was done, in words.

        :param sources: the other gateway's addresses; none: there is no table.
        """
        with self._lock:
            found = list(sources) if self.wanted else []
            if found:
                found += (address for address, until in self._expected.items() if until > boot_time_s())
            try:
                result = self._set(own_table(services, found) if found else "")
                self._problem = None
            except ClusterError as error:
                self._body = None
                self._problem = error
                return f"waits: {error.message}" if self.wanted else "switched off"
        return result if self.wanted else "switched off"

    def expect(self, addresses: Sequence[str]) -> None:
        """Admit addresses that are about to be probed for a while, from the next :meth:`keep` on.

        :param addresses: they come from the peer. Invalid entries are skipped.
        """
        if not self.wanted:
            return
        found: dict[Address, float] = {}
        for text in addresses[:MOST_PEERS]:
            with suppress(ValueError):
                if "%" not in text:
                    found[ip_address(text)] = boot_time_s() + EXPECTED_FOR_S
        with self._lock:
            self._expected = dict(list({**self._expected, **found}.items())[-2 * MOST_PEERS :])

    def alarms(self) -> list[Alarm]:
        problem = self._problem
        if not self.wanted or problem is None:
            return []
        return [
            Alarm(
                "firewall_table",
                "warning",
                Sentence("The agent's own firewall rules cannot be set on this gateway: %(why)s", why=problem.message),
                problem.remedy or Sentence("It is retried automatically every few seconds."),
            )
        ]

    @property
    def kept(self) -> bool:
        """Whether the table is in place, as far as is known."""
        return bool(self._body)

    def _set(self, body: str) -> str:
        if body == self._body == "":
            return "no other gateway yet"
        present = self._kernel.listed(TABLE)
        if body and body == self._body and present == self._listing:
            return "in place"
        lost = body == self._body
        if body or present:
            self._kernel.replace_table(TABLE, body)
        self._listing = self._kernel.listed(TABLE) if body else ""
        self._body = body
        if lost:
            self._record(
                "firewall_restored",
                "warning",
                Sentence("The agent's own firewall rules were restored."),
                [Sentence("they had been changed") if present else Sentence("they had been removed")],
            )
        return "set again" if lost else "set" if body else "removed"


def sources_of(node_id: str, revisions: Iterable[Revision | None]) -> list[Address]:
    """Return the other gateway's addresses in revisions of the settings, None among them left out."""
    found = [
        peer.address for revision in revisions if revision is not None for peer in peers_of(revision.settings, node_id)
    ]
    return list(dict.fromkeys(found))
