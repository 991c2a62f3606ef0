"""The optional nftables table that closes the cluster's ports to all but the peer.

It is set before new settings apply, restored after a flush, and removed on leaving. It cannot open ports: another table
may still drop the packets that it accepts.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Protocol

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence
from ..core.linux import nftables
from ..core.linux.clock import boot_time_s
from ..core.values import Address
from ..errors import ClusterError
from .rules import MOST_PEERS, TABLE, Service, own_table

#: How long the table admits addresses that are about to be probed, in seconds.
PROBE_ADMISSION_S = 60.0

#: A function that records an event. It takes the event's kind, severity, text and evidence.
Record = Callable[[str, str, str, list[str]], None]


class Nftables(Protocol):
    """The nftables operations that the firewall table needs: listing and replacing a table."""

    def list_table(self, name: str) -> str: ...

    def replace_table(self, name: str, body: str) -> None: ...


class NftTable:
    """Maintains the agent's nftables table, which opens the cluster's ports only to the peer. Thread-safe.

    :param wanted: whether the table is enabled. If not, a leftover table is removed.
    """

    def __init__(self, wanted: bool, record: Record, kernel: Nftables | None = None) -> None:
        self.wanted = wanted
        self._record = record
        self._kernel: Nftables = kernel or nftables
        self._lock = threading.Lock()
        self._body: str | None = None  # None means that the table's content is unknown, as after a start
        self._listing = ""
        self._expected: dict[Address, float] = {}
        self._problem: ClusterError | None = None

    def apply(self, services: Iterable[Service], sources: Iterable[Address]) -> str:
        """Set, restore or remove the table; return a text for the job's status.

        :param sources: the peer's addresses. If there are none, the table is removed.
        """
        with self._lock:
            admitted = list(sources) if self.wanted else []
            if admitted:
                admitted += (address for address, until in self._expected.items() if until > boot_time_s())
            try:
                result = self._write_table(own_table(services, admitted) if admitted else "")
                self._problem = None
            except ClusterError as error:
                self._body = None
                self._problem = error
                return f"waits: {error.message}" if self.wanted else "switched off"
        return result if self.wanted else "switched off"

    def expect(self, addresses: Sequence[str]) -> None:
        """Temporarily admit addresses that are about to be probed, from the next :meth:`apply` on.

        :param addresses: addresses that the peer has sent. Invalid entries are skipped.
        """
        deadlines: dict[Address, float] = {}
        for text in addresses[:MOST_PEERS]:
            with suppress(ValueError):
                if "%" not in text:
                    deadlines[ip_address(text)] = boot_time_s() + PROBE_ADMISSION_S
        with self._lock:
            self._expected = dict(list({**self._expected, **deadlines}.items())[-2 * MOST_PEERS :])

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
    def is_applied(self) -> bool:
        """Whether the table is in place, as far as is known."""
        return bool(self._body)

    def _write_table(self, body: str) -> str:
        if body == self._body == "":
            return "no other gateway yet"
        present = self._kernel.list_table(TABLE)
        if body and body == self._body and present == self._listing:
            return "in place"
        lost = body == self._body
        if body or present:
            self._kernel.replace_table(TABLE, body)
        self._listing = self._kernel.list_table(TABLE) if body else ""
        self._body = body
        if lost:
            self._record(
                "firewall_restored",
                "warning",
                Sentence("The agent's own firewall rules were restored."),
                [Sentence("they had been changed") if present else Sentence("they had been removed")],
            )
        return "set again" if lost else "set" if body else "removed"
