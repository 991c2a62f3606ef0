"""Counts takeovers by gateway. Each gateway counts its own, and keeps the highest count that it hears of any other."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager

from sqlalchemy import insert
from sqlalchemy.orm import Session

from ... import models as m
from ..health.status import MAX_GATEWAYS
from .records import clear_optional_table, read_rows_of_optional_table


class TakeoverCounts:
    """The number of takeovers of each gateway in this cluster.

    :param session: opens a transaction of the node store.
    """

    def __init__(self, session: Callable[[], AbstractContextManager[Session]]) -> None:
        self._session = session
        self._counts: dict[str, int] | None = None

    def counts(self) -> dict[str, int]:
        """Return the counts by node id."""
        if self._counts is None:
            with self._session() as session:
                self._counts = {
                    node: count
                    for node, count in read_rows_of_optional_table(session, m.TAKEOVERS)
                    if type(count) is int
                }
        return self._counts

    def add(self, node_id: str) -> None:
        """Count one takeover."""
        self.merge({node_id: self.counts().get(node_id, 0) + 1})

    def merge(self, reported: Mapping[str, int]) -> None:
        """Merge the peer's takeover counts, keeping the higher count for each gateway.

        If the write fails, the counts are kept in memory.
        """
        if all(count <= self.counts().get(node, 0) for node, count in reported.items()):
            return
        with self._session() as session:
            known = self.counts()
            counts = known | {node: max(count, known.get(node, 0)) for node, count in reported.items()}
            self._counts = dict(list(counts.items())[:MAX_GATEWAYS])
            m.TAKEOVERS.create(session.connection(), checkfirst=True)
            rows = [{"node_id": node, "count": count} for node, count in self._counts.items()]
            session.execute(insert(m.TAKEOVERS).prefix_with("OR REPLACE"), rows)

    def forget(self, session: Session) -> None:
        """Reset the counts when the gateway leaves its cluster."""
        clear_optional_table(session, m.TAKEOVERS)
        clear_optional_table(session, m.FAILED_TAKEOVER)
        self._counts = {}
