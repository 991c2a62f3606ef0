"""Turns the measured replication lag into readiness checks (proofs) and alarms.

This runs in the agent and does no I/O. :mod:`..checks.stream_monitor` measures each stream, which is a subscription
with its slot, in the replicator process.
"""

from collections.abc import Iterator
from typing import Final

from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ..api import DatabaseReport, OutgoingStreamsStatus, StreamDeliveryStatus
from ..postgres.names import SUBSCRIPTION, SUBSCRIPTION_BULK

#: A stream counts as up to date if the peer has applied all changes older than this many seconds.
MAX_LAG_S: Final = 5.0
#: Maximum age in seconds of a stream report that still shows failover readiness. A report arrives every second.
MAX_REPORT_AGE_S: Final = 15.0
#: The key and the displayed subject of the readiness result for each replication stream.
_PROOFS: Final = {
    SUBSCRIPTION: ("database_shared", Sentence("Shared tables")),
    SUBSCRIPTION_BULK: ("database_bulk", Sentence("Bulk tables")),
}
_STANDBY: Final = ("database_standby", Sentence("Database of the passive gateway"))
_ALTERED: Final = Sentence("Somebody changed the cluster's publications. They are being restored.")
_NOT_WRITABLE: Final = Sentence("The active gateway accepts no writes at the moment, so it sends no changes.")


def keeps_up(stream: StreamDeliveryStatus) -> bool:
    return stream["delivered_at"] is not None and stream["lag_s"] <= MAX_LAG_S


class StreamHealth:
    """The state of the streams on this gateway, from the replicator's reports."""

    def __init__(self) -> None:
        self.report: OutgoingStreamsStatus | None = None
        self._role = ""
        self._follows = False
        self._behind: list[str] = []  # the subscriptions that lag
        self._blockers: list[int] = []  # the process ids that apply workers wait for

    def update(self, reply: DatabaseReport, role: str, peer_role: str) -> None:
        """Store the replicator's stream report, together with the gateways' roles at that time."""
        self._role = role
        self.report = report = reply.get("outgoing")
        if report is None:  # the replicator has not reported on the streams
            return
        self._follows = reply["follows"] and not reply["following"]["under_way"]
        self._blockers = [stream["blocked_by"] for stream in reply["streams"] if stream["blocked_by"]]
        # A peer that reads no stream is unreachable or in its initial copy. Other alarms report that.
        expected = (
            peer_role == "passive" and report["writable"] and any(each["connected"] for each in report["deliveries"])
        )
        self._behind = [each["subscription"] for each in report["deliveries"] if expected and not keeps_up(each)]

    def proofs(self, role: str, peer: str) -> Iterator[Proof]:
        """Yield failover readiness results: for each stream if this gateway is active, or else for its database."""
        report = self.report if role == self._role else None
        if role == "passive":
            yield self._assess_standby_readiness(report) if report else Proof(*_STANDBY)
        elif report is None:
            yield Proof(*_PROOFS[SUBSCRIPTION])
        else:
            yield from (_assess_stream_readiness(report, delivery, peer) for delivery in report["deliveries"])

    def _assess_standby_readiness(self, report: OutgoingStreamsStatus) -> Proof:
        if not self._follows:
            fault: str = Sentence("The database does not replicate from the active gateway yet.")
        elif report["altered"]:
            fault = _ALTERED
        elif not all(delivery["has_slot"] for delivery in report["deliveries"]):
            fault = Sentence("A replication slot that is needed after a failover is missing.")
        else:
            fault = report["findings"][0]["text"] if report["findings"] else ""
        text = fault or Sentence("Its subscriptions, publications and replication slots are in order.")
        return Proof(*_STANDBY, not fault, text, report["observed_at"], MAX_REPORT_AGE_S)

    def alarms(self, own: str, peer: str) -> Iterator[Alarm]:
        """Yield an alarm if a stream of the active gateway is behind, or if the passive one waits for a lock."""
        for subscription in self._behind[:1]:
            yield Alarm(
                "data_behind",
                "critical",
                _describe_lag(subscription, peer),
                Sentence(
                    "Check the load and the PostgreSQL log on %(peer)s. %(own)s keeps the changes in the meantime.",
                    own=own,
                    peer=peer,
                ),
            )
        for pid in self._blockers[:1]:
            yield Alarm(
                "apply_blocked",
                "critical",
                Sentence(
                    "%(own)s cannot store the changes from %(peer)s: database session %(pid)s locks a shared table.",
                    own=own,
                    peer=peer,
                    pid=str(pid),
                ),
                Sentence(
                    "Let that session finish its work, or end it on %(own)s: SELECT pg_terminate_backend(%(pid)s)",
                    own=own,
                    pid=str(pid),
                ),
            )


def _assess_stream_readiness(report: OutgoingStreamsStatus, delivery: StreamDeliveryStatus, peer: str) -> Proof:
    key, subject = _PROOFS[delivery["subscription"]]
    if report["altered"]:
        return Proof(key, subject, False, _ALTERED, report["observed_at"], MAX_REPORT_AGE_S)
    if not keeps_up(delivery):
        # An active gateway that refuses writes may be waiting for the peer's data, so don't blame the peer.
        fault = _describe_lag(delivery["subscription"], peer) if report["writable"] else _NOT_WRITABLE
        return Proof(key, subject, False, fault, report["observed_at"], MAX_REPORT_AGE_S)
    text = Sentence("%(peer)s has stored the latest changes.", peer=peer)
    return Proof(key, subject, True, text, delivery["delivered_at"], MAX_REPORT_AGE_S)


def _describe_lag(subscription: str, peer: str) -> str:
    if subscription == SUBSCRIPTION_BULK:
        return Sentence("%(peer)s has not stored the latest changes to the bulk tables.", peer=peer)
    return Sentence("%(peer)s has not stored the latest changes to the shared tables.", peer=peer)
