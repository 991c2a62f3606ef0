"""Allocates terms: the increasing numbers of the periods in which a gateway is active, as in Raft.

No term may be used twice, even after a power cut, yet a takeover must not wait for the disk. So the counters are
reserved on disk in blocks, ahead of their use.
"""

from . import events
from .model import MAX_TERM, Term
from .state import GatewayState

#: How many term counters are reserved on disk at a time, and how few may remain before more are reserved.
TERM_BLOCK = 10
TERMS_LOW = 5


class Terms:
    """Term counters, reserved on disk before they are needed (hard case ``terms``)."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._next = state.start.next_term
        self._reserved_to = self._reserving = state.start.reserved_to

    def is_exhausted(self) -> bool:
        """Return whether the counter is exhausted. It is never reset within a cluster."""
        return self._next > MAX_TERM

    def allocate(self) -> Term:
        """Return the next term and mark it as used."""
        self._next += 1
        return Term(self._next - 1, self.state.plan.node)

    def is_reserved(self, term: Term) -> bool:
        return term.counter <= self._reserved_to

    def observe(self, term: Term) -> None:
        """Keep the next term above every counter seen, and reserve more counters when few are left.

        A peer reports no term after a power cut, but the next term must still follow its last one.
        """
        self._next = max(self._next, term.counter + 1)
        if self._next + TERMS_LOW > self._reserving and self._reserving < MAX_TERM:
            self._reserving = min(self._next + TERM_BLOCK, MAX_TERM)
            self.state.emit(events.ReserveTerms(self._reserving))

    def on_terms_reserved_on_disk(self, event: events.TermsReserved) -> None:
        self._reserved_to = max(self._reserved_to, event.upto)
