"""The highest term that this gateway may have used, on disk."""

from sqlalchemy.orm import Session

from ... import models as m
from ..decision.model import MAX_TERM
from ..i18n.sentence import Sentence
from .sqlite import StoreFile, damaged

#: A term counter above this value is reset before the gateway enters its next cluster.
RESET_THRESHOLD = MAX_TERM // 2


class TermCounter:
    """Stores the highest term number. A term is one period in which a gateway is active."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file

    def reserve(self, counter: int) -> None:
        """Record on disk that terms up to ``counter`` may have been used. The value never decreases."""
        with self._file.session() as session:
            row = session.get(m.ReservedTerm, 1) or m.ReservedTerm(id=1, counter=0)
            row.counter = max(row.counter, min(counter, MAX_TERM))
            session.add(row)

    def highest_reserved(self) -> int:
        """Return the highest term ever reserved, 0 if none."""
        with self._file.session() as session:
            row = session.get(m.ReservedTerm, 1)
            counter = row.counter if row else 0
        if not 0 <= counter <= MAX_TERM:
            raise damaged(self._file.path, Sentence("the term counter is invalid"))
        return counter

    @staticmethod
    def reset_if_exhausted(session: Session) -> None:
        """Reset the term counter if it is close to its maximum.

        Otherwise keep it, because the gateway may rejoin and term numbers must never decrease.
        """
        row = session.get(m.ReservedTerm, 1)
        if row is not None and row.counter > RESET_THRESHOLD:
            row.counter = 0
