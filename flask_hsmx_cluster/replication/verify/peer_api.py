"""The requests between the agents about the comparison. The passive gateway runs it."""

from typing import Final, TypedDict

from ...core.rpc.request import PeerRequest
from ...core.values import keeps_unknown_keys
from ..api import Comparison
from ..storage.quarantine_filter import Number
from .differences import ComparisonFindings

#: Timeout of a request that involves the peer's database, in seconds.
TIMEOUT_S: Final = 20.0


@keeps_unknown_keys
class DatabaseSummary(TypedDict):
    """The keys of the replicator's report that the peer reads."""

    verify: Comparison
    quarantined: Number


@keeps_unknown_keys
class PeerReport(DatabaseSummary):
    """The peer's database report."""

    findings: ComparisonFindings


class PeerGetReport(PeerRequest[PeerReport], name="data_look", timeout_s=TIMEOUT_S, direct=True):
    """Ask the peer for the state of the comparison, and the number of changes in quarantine."""


class PeerStartComparison(PeerRequest[Comparison], name="data_verify", timeout_s=TIMEOUT_S):
    """Ask the passive gateway to start a data comparison."""


class PeerStartRepair(PeerRequest[Comparison], name="data_repair", timeout_s=TIMEOUT_S):
    """Ask the passive gateway to repair the rows that differ."""
