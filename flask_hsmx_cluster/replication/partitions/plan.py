"""Compares both gateways' registers of partitions. Nothing here reads or changes a database.

*Own* is the passive gateway's entry, and *peer* the active one's.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from ..storage.partition_register import Partition

_REMOVED: Final = ("detached", "dropped")
#: The own and the peer's state in which a partition takes the peer's name.
_RENAMED: Final = (("attached", "attached"), ("detached", "detached"), ("detached", "attached"))


@dataclass(frozen=True)
class Missing:
    """A partition that only the active gateway has, with its own partitions.

    :param parent: this gateway's name for its parent.
    :param former: this gateway's entry, if it has had the partition. Its rows are then in no stream.
    """

    peer: Partition
    parent: str
    former: Partition | None
    children: list[Missing]


@dataclass
class Plan:
    """What the passive gateway must do. Each pair is its own entry and the peer's.

    :ivar detached_apart: partitions that each gateway has detached at another time, and so perhaps with other rows.
    :ivar unknown: removed partitions that this gateway has never had.
    :ivar counterparts: partitions that both gateways have made, and that get the peer's id.
    :ivar refilled: the tables in which such a counterpart lacks rows that no stream brings.
    """

    detach: list[tuple[Partition, Partition]] = field(default_factory=list)
    drop: list[tuple[Partition, Partition]] = field(default_factory=list)
    rename: list[tuple[Partition, Partition]] = field(default_factory=list)
    detached_apart: list[tuple[Partition, Partition]] = field(default_factory=list)
    unknown: list[Partition] = field(default_factory=list)
    counterparts: list[tuple[Partition, Partition]] = field(default_factory=list)
    refilled: set[str] = field(default_factory=set)
    create: list[Missing] = field(default_factory=list)

    @property
    def removals(self) -> list[Partition]:
        """The peer's entries whose rows may still be on their way."""
        return [*(peer for _, peer in (*self.detach, *self.drop)), *self.unknown]

    def is_empty(self) -> bool:
        return not (self.removals or self.rename or self.counterparts or self.create)


def make_plan(own: Iterable[Partition], peer: Iterable[Partition], roots: Mapping[str, bool]) -> Plan:
    """Return the steps that give this gateway the peer's partitions.

    :param roots: the tables that this gateway shares, and whether each is in sync.
    """
    ours = {each.id: each for each in own}
    theirs = [each for each in peer if each.root in roots]
    plan = Plan()
    _plan_removals(plan, ours.values(), theirs)
    for entry in theirs:
        mine = ours.get(entry.id)
        if mine is None and entry.state in _REMOVED:
            plan.unknown.append(entry)
        elif mine and mine.name and entry.name not in ("", mine.name) and (mine.state, entry.state) in _RENAMED:
            plan.rename.append((mine, entry))
    _plan_additions(plan, list(ours.values()), theirs, roots)
    return plan


def _plan_removals(plan: Plan, own: Iterable[Partition], peer: list[Partition]) -> None:
    by_id = {each.id: each for each in peer}
    for mine in own:
        if not mine.name or (entry := by_id.get(mine.id)) is None:
            continue
        has_left = entry.state in _REMOVED or (entry.state == "attached" and entry.last_move != mine.last_move)
        if (has_left and mine.state == "attached") or (entry.state == "dropped" and mine.parent):
            plan.detach.append((mine, entry))
        if entry.state == "dropped":
            plan.drop.append((mine, entry))
        elif entry.state == "detached" and mine.state != "attached" and entry.last_move != mine.last_move:
            plan.detached_apart.append((mine, entry))


def _plan_additions(plan: Plan, own: list[Partition], peer: list[Partition], roots: Mapping[str, bool]) -> None:
    by_id = {each.id: each for each in own}
    attached = [each for each in own if each.state == "attached" and each.parent]
    by_place = {(each.parent, each.bound): each for each in attached}
    claimed = {each.id for each in peer if each.state != "lost"}
    children: dict[str, list[Partition]] = defaultdict(list)
    for entry in peer:
        if entry.state == "attached":
            children[entry.parent].append(entry)

    def describe_missing(entry: Partition, parent: str) -> Missing:
        below = [describe_missing(child, entry.name) for child in children[entry.name]]
        return Missing(entry, parent, by_id.get(entry.id), below)

    parents = [(root, root) for root in roots]
    for their_parent, parent in parents:
        for entry in children[their_parent]:
            mine = by_id.get(entry.id)
            if mine and mine.state == "attached" and mine.parent:
                parents.append((entry.name, mine.name))
            elif (counterpart := by_place.get((parent, entry.bound))) and counterpart.id not in claimed:
                parents.append((entry.name, counterpart.name))
                # Until its table is in sync, a counterpart may have rows that the peer has never had.
                if roots[entry.root]:
                    plan.counterparts.append((counterpart, entry))
                    plan.refilled |= {entry.root} if mine or entry.last_move else set()
            elif not counterpart:  # otherwise it waits for a removal
                plan.create.append(describe_missing(entry, parent))
