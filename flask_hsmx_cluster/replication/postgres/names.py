"""Names of the cluster's objects in the host's database."""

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
#: The ``application_name`` by which a passive gateway tells the active one that neither database has gone back in time.
FOLLOWS = "hsmx_cluster follows"
#: NOTIFY channel on which the active gateway announces that commits are now synchronous.
WAITS = "hsmx_cluster_waits"
#: Name of sessions that copy or compare the peer's rows. Promotion terminates them.
FOLLOWING = "hsmx_cluster following"
#: Name of the session that reverses the streams at a handover. Promotion terminates it too.
REVERSAL = "hsmx_cluster turnaround"
#: The name of a synchronous standby that never connects. A demotion sets it, so that no commit is acknowledged.
NOBODY = "hsmx_cluster_nobody"
#: Name of the trigger that records sequence positions with each write.
SEQUENCE_TRIGGER = "hsmx_cluster_guard_sequences"
AGENT_ROLE = "hsmx_cluster_agent"
PEER_ROLE = "hsmx_cluster_peer"
#: The role that owns the subscriptions, so apply workers run with its privileges.
APPLY_ROLE = "hsmx_cluster_apply"
#: The advisory lock that a rejoin holds. At its end, it discards all rows that are marked for a resync.
REJOIN_LOCK = 0x48534D58_52
