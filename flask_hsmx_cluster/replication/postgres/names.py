"""Names of the cluster's objects in the host's database."""

from __future__ import annotations

#: The cluster's schema. Its tables are local, except for :data:`PUBLISHED`.
SCHEMA = "hsmx_cluster"
#: The cluster's replicated tables.
PUBLISHED = ("incarnation", "sequence_position")
#: The publication of data that must not be lost. Its subscription is the synchronous standby.
PUBLICATION = "hsmx_cluster"
#: The synchronous publication of tables with a row filter. It omits TRUNCATE, which ignores row filters.
PUBLICATION_ROWS = "hsmx_cluster_rows"
#: The publication of bulk data, which may lag.
PUBLICATION_BULK = "hsmx_cluster_bulk"
PUBLICATIONS = (PUBLICATION, PUBLICATION_ROWS, PUBLICATION_BULK)
#: Subscription names, also used as ``application_name`` on the publisher.
SUBSCRIPTION = "hsmx_cluster"
SUBSCRIPTION_BULK = "hsmx_cluster_bulk"
#: Session name with which a passive gateway confirms that it has been following this very database.
FOLLOWS = "hsmx_cluster follows"
#: NOTIFY channel on which the active gateway announces that commits are now synchronous.
WAITS = "hsmx_cluster_waits"
#: Name of sessions that copy or compare the peer's rows. Promotion terminates them.
FOLLOWING = "hsmx_cluster following"
#: A synchronous standby that never connects, so that no commit is acknowledged (hard case ``demotion``).
NOBODY = "hsmx_cluster_nobody"
#: The trigger that records sequence positions with each write. It has the write fence's prefix, so that version 0.1
#: removes it.
SEQUENCE_TRIGGER = "hsmx_cluster_guard_sequences"
AGENT_ROLE = "hsmx_cluster_agent"
PEER_ROLE = "hsmx_cluster_peer"
#: The role that owns the subscriptions, so apply workers run with its privileges.
APPLY_ROLE = "hsmx_cluster_apply"


def slot_name(consumer: str, bulk: bool = False) -> str:
    """Return the name of the replication slot that a gateway reads from.

    The passive gateway also keeps and advances one: the fork slot, from which its peer resyncs after a failover.

    :param consumer: the reader's node id, 32 hex digits.
    """
    return f"hsmx_{consumer[:12]}" + ("_bulk" if bulk else "")
