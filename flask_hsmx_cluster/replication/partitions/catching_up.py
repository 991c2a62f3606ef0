"""Takes over the active gateway's partitions in an initial copy or a rejoin."""

import logging
from collections.abc import Sequence

import psycopg

from ..postgres.connections import Connection
from ..postgres.gateways import Gateways
from ..storage import partition_register
from .changes import Keeper, PartitionChanges, walk
from .repeating import Outcome, attempt, carry_out, do_migrations_differ, follow_partitions, make_planner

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


def follow_before_streams(own: Connection, peer: Connection, keep: Keeper) -> None:
    """Add the peer's partitions in a rejoin. A removal waits for the streams, or for :func:`follow_in_resync`."""
    follow_partitions(own, peer, lambda _entry: False, keep)


def follow_in_resync(gateways: Gateways, keep: Keeper, publications: Sequence[str], has_own_rows: bool) -> None:
    """Take over the partitions of the peer's snapshot, in the transaction that skips a stream's backlog.

    At any other moment, the backlog's rows for a removed partition could still arrive, and end up in another one.

    :param has_own_rows: this gateway may have rows that the peer has never had, and that are not in quarantine yet.
    """
    own, peer = gateways.own, gateways.peer
    plan = make_planner(own, peer, publications)
    if (steps := plan()).is_empty() and not steps.detached_apart:
        return
    with gateways.open_peer() as writable_session:  # reading the revision needs a temporary function
        if do_migrations_differ(own, writable_session):
            return
    # A detached table that returns only now may have been written here.
    names = {each.former.name for missing in steps.create for each in walk(missing) if each.former}
    if has_own_rows:  # a detached partition counts too, because its later drop is repeated without a look at its rows
        names |= {mine.name for mine, _ in (*steps.detach, *steps.drop, *steps.detached_apart)}
        for mine, entry in steps.detached_apart:
            partition_register.store(own, entry, mine.name, mine.state)
    changes = PartitionChanges(own, peer, keep, refills=True)
    for name in sorted(filter(None, names)):
        changes.keep(name)
    _log(carry_out(own, plan, changes, lambda _entry: True))


def _log(outcome: Outcome) -> None:
    for finding in outcome.findings:
        log.warning("%s", finding.text)
