"""What the heartbeat loop knows at one moment. The agent builds the status from it."""

from typing import NotRequired, TypedDict

from ..rpc.worker_api import FollowerReport
from .proofs import Proof
from .status import (
    AdvertisementStatus,
    AlarmStatus,
    GuestPathStatus,
    PathStatus,
    PeerStatus,
    PreferenceStatus,
    ReadinessStatus,
    RoleStatus,
    VirtualIPStatus,
)


class StaleDataStatus(TypedDict):
    """Reports that this gateway is active although the peer may have newer data. ``waits``: its writes wait."""

    in_step_at: str | None
    waits: bool
    left_s: float | None


class CommitStatus(TypedDict):
    """Whether commits wait for the other gateway."""

    synchronous: bool
    wants_synchronous: bool
    degraded_since_s: float | None
    follower: FollowerReport | None
    stale: StaleDataStatus | None


class Snapshot(TypedDict):
    """The heartbeat loop's state. ``arbiter`` is the arbiter's last reply in the pending decision.

    ``unanswered_s`` has the ports on which this gateway doubts that it serves, or doubted that when it gave up the
    role. Each has the time since its guests were last answered. ``unanswered_by_peer`` has the ports for whose
    guests the peer has handed the role over. ``passed_checks`` has the keys of the health alarms whose last
    check has passed. Such an alarm lasts until its recovery period is over.
    """

    node: RoleStatus
    peer: PeerStatus | None
    is_peer_restarting: bool  #: its agent has announced a restart, and has time left
    paths: list[PathStatus]
    virtual_ips: list[VirtualIPStatus]
    router_advertisements: list[AdvertisementStatus]
    guest_path: GuestPathStatus | None
    unanswered_s: dict[str, float]
    unanswered_by_peer: list[str]
    unreached_by_peer: list[str]  #: the ports on which the peer has lost the virtual IP
    alarms: list[AlarmStatus]
    passed_checks: list[str]
    failing_s: dict[str, float]  #: the age of each health alarm's fault, which may be older than the alarm
    pair_proofs: list[Proof]
    spare_accepts_role: NotRequired[bool]
    preference: PreferenceStatus | None
    data: CommitStatus
    arbiter: str | None
    counters: dict[str, int]


class Summary(TypedDict):
    """The part of the status that notifications need.

    ``alarms`` has only this gateway's alarms to notify about. ``has_critical_alarm`` covers both gateways.
    ``unresolved`` has the keys of all its alarms that are not known to be over, even folded and unchecked ones.
    """

    node: RoleStatus
    peer: PeerStatus | None
    readiness: ReadinessStatus
    alarms: list[AlarmStatus]
    has_critical_alarm: bool
    unresolved: list[str]
