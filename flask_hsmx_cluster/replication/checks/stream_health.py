"""Turns the replicator's observations of the change streams into proofs and alarms. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ...core.values import write
from ...errors import Finding
from ..api import DatabaseReport, OutgoingStreamsStatus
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


@dataclass(frozen=True)
class StreamDelivery:
    """The state of one replication stream from this gateway to its peer.

    :param has_slot: whether the stream's replication slot is usable.
    :param connected: whether the peer's apply worker is reading the slot.
    :param delivered_at: the time up to which the peer has applied all changes, in seconds on the boot clock, or None if
        unknown.
    :param lag_s: the age in seconds of the oldest recorded WAL position that the peer has not reached.
    """

    subscription: str
    has_slot: bool
    connected: bool
    delivered_at: float | None
    lag_s: float
    lag_bytes: int

    @property
    def keeps_up(self) -> bool:
        return self.delivered_at is not None and self.lag_s <= MAX_LAG_S


@dataclass(frozen=True)
class StreamReport:
    """One observation of this gateway's outgoing streams.

    :param observed_at: the time of the observation, in seconds on the boot clock.
    :param altered: the cluster's publications that somebody has changed.
    :param findings: findings about third-party publications that make writes fail.
    :param tables_digest: a digest that changes when somebody alters a shared table.
    """

    observed_at: float
    writable: bool
    deliveries: tuple[StreamDelivery, ...]
    altered: tuple[str, ...]
    findings: tuple[Finding, ...]
    tables_digest: int = 0

    def as_dict(self) -> OutgoingStreamsStatus:
        return OutgoingStreamsStatus(
            observed_at=self.observed_at,
            writable=self.writable,
            deliveries=write(self.deliveries),
            altered=list(self.altered),
            findings=[finding.as_dict() for finding in self.findings],
            tables_digest=self.tables_digest,
        )

    @classmethod
    def from_dict(cls, data: OutgoingStreamsStatus) -> StreamReport:
        deliveries = tuple(StreamDelivery(**delivery) for delivery in data["deliveries"])
        findings = tuple(Finding(**finding) for finding in data["findings"])
        altered = tuple(data["altered"])
        return cls(data["observed_at"], data["writable"], deliveries, altered, findings, data["tables_digest"])


class StreamHealth:
    """The state of the streams on this gateway, from the replicator's reports."""

    def __init__(self) -> None:
        self.report: StreamReport | None = None
        self._role = ""
        self._follows = False
        self._behind: list[str] = []  # the subscriptions that lag
        self._blockers: list[int] = []  # the process ids that apply workers wait for

    def update(self, reply: DatabaseReport, role: str, peer_role: str) -> None:
        """Store the replicator's stream report, together with the gateways' roles at that time."""
        self._role = role
        self.report = report = StreamReport.from_dict(reply["outgoing"]) if "outgoing" in reply else None
        if report is None:  # a replicator of an earlier version sends no stream report
            return
        self._follows = reply["follows"] and not reply["following"]["under_way"]
        self._blockers = [stream["blocked_by"] for stream in reply["streams"] if stream["blocked_by"]]
        # A peer that reads no stream is unreachable or in its initial copy. Other alarms report that.
        expected = peer_role == "passive" and report.writable and any(each.connected for each in report.deliveries)
        self._behind = [each.subscription for each in report.deliveries if expected and not each.keeps_up]

    def proofs(self, role: str, peer: str) -> Iterator[Proof]:
        """Yield failover readiness results: for each stream if this gateway is active, or else for its database."""
        report = self.report if role == self._role else None
        if role == "passive":
            yield self._assess_standby_readiness(report) if report else Proof(*_STANDBY)
        elif report is None:
            yield Proof(*_PROOFS[SUBSCRIPTION])
        else:
            yield from (_assess_stream_readiness(report, delivery, peer) for delivery in report.deliveries)

    def _assess_standby_readiness(self, report: StreamReport) -> Proof:
        if not self._follows:
            fault: str = Sentence("The database does not replicate from the active gateway yet.")
        elif report.altered:
            fault = _ALTERED
        elif not all(delivery.has_slot for delivery in report.deliveries):
            fault = Sentence("A replication slot that is needed after a failover is missing.")
        else:
            fault = report.findings[0].text if report.findings else ""
        text = fault or Sentence("Its subscriptions, publications and replication slots are in order.")
        return Proof(*_STANDBY, not fault, text, report.observed_at, MAX_REPORT_AGE_S)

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


def _assess_stream_readiness(report: StreamReport, delivery: StreamDelivery, peer: str) -> Proof:
    key, subject = _PROOFS[delivery.subscription]
    if report.altered:
        return Proof(key, subject, False, _ALTERED, report.observed_at, MAX_REPORT_AGE_S)
    if not delivery.keeps_up:
        return Proof(
            key, subject, False, _describe_lag(delivery.subscription, peer), report.observed_at, MAX_REPORT_AGE_S
        )
    text = Sentence("%(peer)s has stored the latest changes.", peer=peer)
    return Proof(key, subject, True, text, delivery.delivered_at, MAX_REPORT_AGE_S)


def _describe_lag(subscription: str, peer: str) -> str:
    if subscription == SUBSCRIPTION_BULK:
        return Sentence("%(peer)s has not stored the latest changes to the bulk tables.", peer=peer)
    return Sentence("%(peer)s has not stored the latest changes to the shared tables.", peer=peer)
