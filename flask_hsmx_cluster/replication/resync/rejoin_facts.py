"""Reads from both databases what :mod:`.rejoin_plan` needs to plan a returning gateway's rejoin.

That is: where each subscription diverged, which slots are lost, whether a database was restored from older data, and
what unfinished work the table ``dirty_key`` records. ``own`` is the returning gateway, and ``peer`` the active one.
"""

from collections.abc import Sequence
from typing import Final

from ..failover import timelines
from ..failover.promotion import ForkPoint
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.gateways import Gateways
from ..postgres.names import SUBSCRIPTION
from ..scope.scope import Scope
from ..storage import migration_state
from ..streams import slots, subscriptions
from .rejoin_plan import DivergedStream, RejoinFacts

_MARKERS: Final = (
    b"SELECT DISTINCT CASE schema_name WHEN 'hsmx_cluster' THEN table_name END FROM hsmx_cluster.dirty_key"
)
_UNFILLED: Final = b"""
SELECT schema_name, table_name FROM hsmx_cluster.dirty_key WHERE key IS NULL AND (schema_name, table_name) IN (
    SELECT nspname, relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'p')
"""


def read_streams(gateways: Gateways, scope: Scope, fork: ForkPoint) -> list[DivergedStream]:
    return [
        DivergedStream(
            subscription=name,
            publications=subscriptions.PUBLICATIONS_OF[name],
            own_slot=subscriptions.get_slot_name(name, gateways.peer_id),
            peer_slot=subscriptions.get_slot_name(name, gateways.own_id),
            fork_lsn=fork.lsn if name == SUBSCRIPTION else fork.bulk_lsn,
            start_lsn=_read_start_lsn(gateways.own, name, fork),
        )
        for name in subscriptions.list_subscription_names(scope)
    ]


def _read_start_lsn(own: Connection, subscription: str, fork: ForkPoint) -> str:
    """Return the later of two WAL positions: the peer's promotion, or the end of this gateway's replication."""
    column = "fork_lsn" if subscription == SUBSCRIPTION else "fork_bulk_lsn"
    query = f"SELECT greatest(%s::pg_lsn, {column})::text FROM hsmx_cluster.node"
    return str(fetch_first_value(own, query, fork.own_lsn))


def read_facts(gateways: Gateways, streams: Sequence[DivergedStream]) -> RejoinFacts:
    own, peer = gateways.own, gateways.peer
    return RejoinFacts(
        streams,
        own_markers={name for (name,) in own.execute(_MARKERS)},
        peer_markers={name for (name,) in peer.execute(_MARKERS)},
        unfilled_on_peer=frozenset(peer.execute(_UNFILLED)),
        only_migrated=migration_state.differs_only_by_migration(own),
        lost_own_slots=[stream.own_slot for stream in streams if slots.is_slot_lost(own, stream.own_slot)],
        lost_peer_slots=[stream.peer_slot for stream in streams if slots.is_slot_lost(peer, stream.peer_slot)],
        own_went_back=_detect_reverted_own_database(gateways, streams),
        peer_went_back=_detect_reverted_peer_database(gateways, streams),
        streams_changed=_have_streams_changed(own, streams),
        was_only_passive=subscriptions.was_only_passive(own),
    )


def _detect_reverted_own_database(gateways: Gateways, streams: Sequence[DivergedStream]) -> str:
    own, peer = gateways.own, gateways.peer
    evidence = [timelines.detect_reverted_former_active_gateway(own, stream.fork_lsn) for stream in streams]
    evidence += [
        timelines.detect_reverted_publisher(
            own, gateways.own_id, stream.fork_lsn, peer, stream.subscription == SUBSCRIPTION
        )
        for stream in streams
    ]
    evidence.append(timelines.detect_reverted_passive_gateway(own, peer))
    return next(filter(None, evidence), "")


def _detect_reverted_peer_database(gateways: Gateways, streams: Sequence[DivergedStream]) -> str:
    own, peer = gateways.own, gateways.peer
    positions = [
        (state.origin_lsn, state.name == SUBSCRIPTION) for state in subscriptions.read_subscription_states(own)
    ]
    positions += [(stream.start_lsn, False) for stream in streams]
    # A gateway that has been active since has no subscriptions, but its promotion has recorded their position.
    positions.append((fetch_first_value(own, "SELECT coalesce(fork_lsn, '0/0')::text FROM hsmx_cluster.node"), True))
    evidence = [timelines.detect_reverted_publisher(peer, gateways.peer_id, lsn, own, main) for lsn, main in positions]
    evidence.append(timelines.detect_reverted_passive_gateway(peer, own))
    return next(filter(None, evidence), "")


def _have_streams_changed(own: Connection, streams: Sequence[DivergedStream]) -> bool:
    subscribed = {state.name for state in subscriptions.read_subscription_states(own)}
    return bool(subscribed) and subscribed != {stream.subscription for stream in streams}
