"""Which tables this pair replicates (its *scope*): those that the host declares, and those that it already shared.

A change of the default rules must not change what a running pair replicates. Its gateways would disagree during the
upgrade, and rows written afterwards would be missing after a failover.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence
from .prepare.preflight import listed
from .scope.scope import Scope, TableScope


class PairScope:
    """The host's declarations, with this pair's exceptions.

    Tables that only an older version shared by default stay shared until the pair of gateways is dissolved, or until
    the host declares them.

    :param read_shared: returns the tables that the database shares with a peer, given that peer's node id.
    """

    def __init__(self, declared: Scope, read_shared: Callable[[str], Iterable[str]]) -> None:
        self.declared = declared
        #: Schema and name of the tables that count as local until the app has loaded; see :mod:`.local_tables`.
        self.assumed_local: frozenset[tuple[str, str]] = frozenset()
        #: Entries that take the place of the host's, because data stays local for now or an operator has decided.
        self.exceptions: tuple[TableScope, ...] = ()
        #: Brings the exceptions up to date. It raises :class:`ClusterError` if the database does not answer.
        self.prepare: Callable[[], None] = lambda: None
        self.own = declared.with_formerly_shared_tables(())
        self._read_shared = read_shared
        self._kept: frozenset[str] = frozenset()
        self._peer_id: str | None = None
        self._current = self.own

    @property
    def current(self) -> Scope:
        if (scope := self._with_entries(self.exceptions)) != self._current:
            self._current = scope
        return self._current  # the same object, which keeps its JSON form

    def digests(self) -> dict[str, str]:
        """Return the digests that the gateways compare. They leave the exceptions out, which change on both at once."""
        return self._with_entries(()).digests()

    def _with_entries(self, entries: Iterable[TableScope]) -> Scope:
        assumed = (TableScope(*name, "local") for name in sorted(self.assumed_local))
        if not (replacing := {table.name: table for table in (*entries, *assumed)}):
            return self.own
        others = (table for table in self.own.tables if table.name not in replacing)
        return replace(self.own, tables=(*others, *replacing.values()))

    @property
    def depends_on_peer(self) -> bool:
        """Whether the set of shared tables may still change with the peer that is passed to :meth:`update`."""
        return bool(self.declared.formerly_shared if self._peer_id is None else self._kept)

    def update(self, peer_id: str) -> None:
        """Update the shared tables for the given peer id, which is empty without a peer.

        Only a pair that already existed when the agent started keeps its formerly shared tables.

        :raises ClusterError: the database does not answer.
        """
        if peer_id == self._peer_id:
            return
        existed = self._peer_id is None and peer_id
        self._kept = frozenset(self._read_shared(peer_id) if existed else ())
        self.own = self.declared.with_formerly_shared_tables(self._kept)
        self._peer_id = peer_id

    def alarms(self) -> Iterator[Alarm]:
        """Yield the warning about tables that stay shared although the default rules make them local."""
        if self._kept:
            yield Alarm(
                "scopes_kept",
                "warning",
                Sentence(
                    "By their names, these tables belong to one gateway, but this pair has shared them so far and "
                    "still does: %(tables)s.",
                    tables=listed(sorted(self._kept)),
                ),
                Sentence(
                    "Declare each table local or shared in the firmware. A gateway's own rows from before it joined "
                    "are in its archived data."
                ),
            )
