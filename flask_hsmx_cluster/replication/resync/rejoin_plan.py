"""Decides what a rejoin must do, from facts about both databases. Nothing here reads or changes a database.

Normally each gateway's slot shows which rows it has changed since the two diverged, and only those are replaced. If a
slot or a position cannot be trusted, all rows are compared. "Own" and "here" mean the returning gateway, and "peer" the
active one. :mod:`.rejoin_facts` reads the facts, and :mod:`.rejoin` carries out the plan.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from ...core.i18n.sentence import Sentence
from ..postgres.catalog import Name
from ..storage.migration_config import MIGRATED

#: The table ``dirty_key`` lists the rows that a rejoin must still replace. This marker in place of a table name means
#: that every table must be compared. A subscription's name there means the same for that subscription's tables.
EVERYTHING: Final = "*"


@dataclass(frozen=True)
class DivergedStream:
    """One replication stream, with both gateways' WAL positions at the point where their data diverged.

    :param fork_lsn: the last position of this gateway's WAL that the active gateway has.
    :param start_lsn: the last position of the active gateway's WAL that this gateway certainly has. After a crash, the
        slot on the active gateway may begin earlier.
    """

    subscription: str
    publications: tuple[str, ...]
    own_slot: str
    peer_slot: str
    fork_lsn: str
    start_lsn: str


@dataclass(frozen=True)
class RejoinFacts:
    """What both databases show when a rejoin begins."""

    streams: Sequence[DivergedStream]
    #: The markers that a migration or an interrupted rejoin has left in ``dirty_key``. None stands for marked rows.
    #: Either gateway may have some, because the roles may have changed since.
    own_markers: set[str | None]
    peer_markers: set[str | None]
    #: The partitioned tables that the peer had only marked for a refill. Some of their rows may be only here.
    unfilled_on_peer: frozenset[Name]
    #: A migration has already quarantined this gateway's own rows, and no rows were written since.
    only_migrated: bool
    lost_own_slots: Collection[str]
    lost_peer_slots: Collection[str]
    #: The evidence that a database was reverted to older data, or "".
    own_went_back: str
    peer_went_back: str
    #: The first bulk table was added, or the last one removed.
    streams_changed: bool
    was_only_passive: bool

    @property
    def migrated(self) -> bool:
        return MIGRATED in self.own_markers | self.peer_markers

    @property
    def peer_was_interrupted(self) -> bool:
        """Whether the active gateway took over during a rejoin of its own."""
        return bool(self.peer_markers - {MIGRATED})

    @property
    def positions_are_invalid(self) -> bool:
        """Whether the stored WAL positions no longer say what each database has received."""
        return bool(self.own_went_back or self.peer_went_back or self.streams_changed or EVERYTHING in self.own_markers)

    def lacks_own_changes(self, stream: DivergedStream) -> bool:
        """Return whether this gateway's slot lacks some of the changes that were made here."""
        return stream.own_slot in self.lost_own_slots or bool(self.peer_markers & {stream.subscription, EVERYTHING})

    def lacks_peer_changes(self, stream: DivergedStream) -> bool:
        """Return whether the active gateway's slot lacks some of the changes that were made there."""
        return stream.peer_slot in self.lost_peer_slots or stream.subscription in self.own_markers


@dataclass(frozen=True)
class StreamPlan:
    """What a rejoin does with one stream."""

    stream: DivergedStream
    #: This gateway's slot shows which rows were written here.
    knows_own_writes: bool
    recreates_own_slot: bool
    recreates_peer_slot: bool
    compares_all_rows: bool
    #: Any row that differs may have been written here, and any missing one deleted here.
    may_have_written_any_row: bool
    may_have_deleted_any_row: bool


def plan_stream(facts: RejoinFacts, stream: DivergedStream) -> StreamPlan:
    lacks_own_changes = facts.lacks_own_changes(stream)
    knows_own_writes = not (facts.positions_are_invalid or lacks_own_changes)
    recreates_peer_slot = facts.positions_are_invalid or facts.migrated or facts.lacks_peer_changes(stream)
    # A gateway that stayed passive has written nothing. Its rows differ only because they are older.
    peer_may_be_older = facts.peer_went_back or EVERYTHING in facts.own_markers
    is_only_behind = facts.was_only_passive and not peer_may_be_older
    may_have_written_any_row = not (knows_own_writes or facts.only_migrated or is_only_behind)
    return StreamPlan(
        stream,
        knows_own_writes=knows_own_writes,
        recreates_own_slot=lacks_own_changes,
        recreates_peer_slot=recreates_peer_slot,
        compares_all_rows=facts.peer_was_interrupted or recreates_peer_slot or not knows_own_writes,
        may_have_written_any_row=may_have_written_any_row,
        # If this database was reverted, its missing rows were not deleted: they are just newer than its data.
        may_have_deleted_any_row=may_have_written_any_row and lacks_own_changes and not facts.own_went_back,
    )


def list_reasons(facts: RejoinFacts) -> Iterator[str]:
    """Yield the reasons for comparing all rows, as the operator reads them."""
    if facts.own_went_back:
        yield Sentence("This gateway's database went back in time: %(evidence)s", evidence=facts.own_went_back)
    if facts.peer_went_back:
        yield Sentence("The active gateway's database went back in time: %(evidence)s", evidence=facts.peer_went_back)
    if facts.streams_changed:
        yield Sentence("The division into shared and bulk tables has changed")
    if facts.migrated:
        yield Sentence("The database was migrated")
    for stream in filter(facts.lacks_own_changes, facts.streams):
        yield Sentence("The replication slot %(slot)s on this gateway was lost", slot=stream.own_slot)
    for stream in filter(facts.lacks_peer_changes, facts.streams):
        yield Sentence("The replication slot %(slot)s on the active gateway was lost", slot=stream.peer_slot)
    if facts.peer_was_interrupted:
        yield Sentence("The active gateway took over before its own resync had finished")
