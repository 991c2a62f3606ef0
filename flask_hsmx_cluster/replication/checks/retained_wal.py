"""Warns before the WAL that the slots retain for an absent peer reaches ``max_slot_wal_keep_size``.

This is one of the periodic checks of :mod:`.checks`.
"""

from collections.abc import Iterator

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from ..config import ReplicatorConfig
from ..postgres.connections import Connection
from ..streams import subscriptions

#: Warning and alarm thresholds, as fractions of the maximum WAL that is retained for an absent peer.
WAL_WARNING_FRACTION = 0.4
WAL_CRITICAL_FRACTION = 0.8
_SLOTS = b"""
SELECT coalesce(wal_status, ''), safe_wal_size,
       (SELECT setting::bigint * 1024 * 1024 FROM pg_settings WHERE name = 'max_slot_wal_keep_size')
FROM pg_replication_slots WHERE slot_name = ANY(%s)
"""


def check_retained_wal(connection: Connection, setup: ReplicatorConfig) -> Iterator[Finding]:
    """Check whether the WAL retained for the peer is near its limit."""
    names = [
        subscriptions.get_slot_name(name, setup.peer_id) for name in subscriptions.list_subscription_names(setup.scope)
    ]
    for status, left, max_bytes in connection.execute(_SLOTS, (names,)).fetchall() if setup.peer_id else ():
        if finding := build_wal_finding(status, left, max_bytes, setup.peer_name):
            yield finding
            return


def build_wal_finding(status: str, left: int | None, max_bytes: int, peer_name: str) -> Finding | None:
    """Return the finding about the WAL retained for the peer, if any.

    :param left: how many more bytes of WAL may be written, or None if there is no limit.
    :param max_bytes: the value of ``max_slot_wal_keep_size``, in bytes.
    """
    if status == "lost":
        return Finding(
            "wal_kept",
            Sentence("The changes kept for %(peer_name)s exceeded the limit and were dropped.", peer_name=peer_name),
            Sentence(
                "Bring %(peer_name)s back online. Its tables are then compared and resynced automatically.",
                peer_name=peer_name,
            ),
        )
    if left is None or max_bytes <= 0:
        return None
    used = 1 - max(0, left) / max_bytes
    if used < WAL_WARNING_FRACTION:
        return None
    return Finding(
        "wal_kept",
        Sentence(
            "The changes kept for %(peer_name)s use %(used)s of the limit of %(mb)s MB.",
            peer_name=peer_name,
            used=f"{used:.0%}",
            mb=max_bytes // 10**6,
        ),
        Sentence(
            "Bring %(peer_name)s back online soon. Beyond the limit (max_slot_wal_keep_size) it needs a full resync.",
            peer_name=peer_name,
        ),
        blocking=used >= WAL_CRITICAL_FRACTION,
    )
