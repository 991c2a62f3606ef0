"""Takes over the active gateway's partitions before the streams start, in an initial copy or a rejoin."""

from __future__ import annotations

import logging

import psycopg

from ..postgres.connections import Connection
from ..storage import partition_register
from .changes import Keeper, PartitionChanges
from .repeating import Outcome, attempt, follow_partitions, make_planner

log = logging.getLogger(__name__)


def follow_before_copy(own: Connection, peer: Connection, keep: Keeper) -> None:
    """Take over the peer's partitions, once this gateway's rows are archived.

    A new gateway has the partitions of its migration, which may be in the way of the peer's. They go if that helps.
    """
    outcome = follow_partitions(own, peer, lambda _entry: True, keep, is_copy=True)
    if outcome.findings:
        with own.transaction():
            outcome = Outcome()
            _discard_own_partitions(own, peer, keep, outcome)
            outcome.findings += follow_partitions(own, peer, lambda _entry: True, keep, is_copy=True).findings
            if outcome.findings:
                raise psycopg.Rollback
    _log(outcome)


def _discard_own_partitions(own: Connection, peer: Connection, keep: Keeper, outcome: Outcome) -> None:
    """Archive and drop the partitions that only this gateway has, of each table that lacks one of the peer's."""
    roots = {missing.peer.root for missing in make_planner(own, peer, is_copy=True)().create}
    shared = {each.id for each in partition_register.read_partitions(peer) if each.state == "attached"}
    ours = (each for each in partition_register.read_partitions(own) if each.state == "attached" and each.root in roots)
    changes = PartitionChanges(own, peer, keep, refills=False)
    for mine in [each for each in ours if each.id not in shared]:
        with attempt(own, mine.name, outcome):
            changes.discard(mine)


def archive_removed_partitions(own: Connection, peer: Connection, keep: Keeper) -> None:
    """Archive what the peer has detached or dropped, in a gateway that may have rows which the peer has never had.

    A detached partition counts too, because its later drop is repeated without a look at its rows.
    """
    steps = make_planner(own, peer)()
    changes = PartitionChanges(own, peer, keep, refills=True)
    with own.transaction():
        for name in sorted({mine.name for mine, _ in (*steps.detach, *steps.drop, *steps.detached_apart)}):
            changes.keep(name)
        for mine, entry in steps.detached_apart:
            partition_register.store(own, entry, mine.name, mine.state)


def follow_before_resync(own: Connection, peer: Connection, keep: Keeper, replaces_rows: bool) -> bool:
    """Take over the peer's partitions in a rejoin, once this gateway's own writes are in quarantine.

    :param replaces_rows: a snapshot takes the place of the backlog, so no removal needs to wait for that.
    :return: whether the backlog must be skipped, because it may have rows for a partition that is gone now.
    """
    outcome = follow_partitions(own, peer, lambda _entry: replaces_rows, keep)
    if outcome.findings and not replaces_rows:  # a removed partition may be in the way of a new one
        outcome = follow_partitions(own, peer, lambda _entry: True, keep)
    _log(outcome)
    return outcome.has_detached


def _log(outcome: Outcome) -> None:
    for finding in outcome.findings:
        log.warning("%s", finding.text)
