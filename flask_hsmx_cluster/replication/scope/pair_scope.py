"""Which tables this gateway replicates (its *scope*): the host's declarations, with the exceptions of its record."""

from collections.abc import Callable, Iterable
from dataclasses import replace

from .rules import IN_KEY, INHERITED
from .scope import Scope, TableScope


class PairScope:
    """Only :mod:`...sharing.ledger` makes exceptions. Whoever needs to know what is shared reads :attr:`current`.

    :param declared: what the firmware and the site's key declare.
    """

    def __init__(self, declared: Scope) -> None:
        self.declared = self._current = declared
        #: The same without the key, which the gateways get one after the other.
        self.firmware = replace(declared, tables=tuple(table for table in declared.tables if table.why != IN_KEY))
        #: The tables that count as local until the app has loaded; see :mod:`..in_agent.local_tables`.
        self.assumed_local: frozenset[tuple[str, str]] = frozenset()
        #: Entries that take the place of the host's, because data stays local for now or an operator has decided.
        self.exceptions: tuple[TableScope, ...] = ()
        #: The tables that an operator has kept local, and the large objects if so. No check warns of them.
        self.kept_local: tuple[str, ...] = ()
        #: See :class:`.Scope`.
        self.local_oids: tuple[int, ...] = ()
        self.admitted: tuple[str, ...] | None = None
        #: Brings the exceptions up to date. It raises :class:`ClusterError` if the database does not answer.
        self.prepare: Callable[[], None] = lambda: None
        #: Called when a pattern may match other tables.
        self.notice_tables: Callable[[], None] = lambda: None

    @property
    def current(self) -> Scope:
        scope = self._with_entries(self.declared, self.exceptions)
        if self.local_oids or self.admitted is not None:
            scope = replace(scope, local_oids=self.local_oids, admitted=self.admitted)
        if scope != self._current:
            self._current = scope
        return self._current  # the same object, which keeps its JSON form

    def list_inherited(self) -> list[str]:
        """Return the tables that are shared only because they have been so far."""
        return [table.name for table in self.exceptions if table.why == INHERITED]

    def digests(self) -> dict[str, str]:
        """Return the digests that the gateways compare. They leave out what the agents agree on by themselves."""
        # A table that is shared against its name counts too.
        counted = (each for each in self.declared.formerly_shared if self.current.shares(each.schema, each.table))
        return self._with_entries(self.firmware, counted).digests()

    def _with_entries(self, scope: Scope, entries: Iterable[TableScope]) -> Scope:
        return scope.with_entries((*entries, *(TableScope(*name, "local") for name in sorted(self.assumed_local))))
