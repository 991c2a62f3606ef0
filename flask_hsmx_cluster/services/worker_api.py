"""The agent's requests to the services worker, with the set-up and the report of each of its own participants.

A set-up is read from ``{}`` while its participant has nothing to do.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Generic, NotRequired, TypedDict, TypeVar

from ..core.health.alarms import AlarmJson
from ..core.rpc.request import WorkerRequest
from ..core.values import OMIT_DEFAULT, Json
from .api import (
    CheckStatus,
    ConntrackStatus,
    GuestCheckStatus,
    HookStatus,
    PassiveInternetStatus,
    ServiceStatus,
)
from .config import Argv, Check, GuestCheck, Hook, Service

Report = TypeVar("Report")


class WorkerSetup(TypedDict):
    bound_s: float  #: Active-only services are stopped after the agent has been silent for this many seconds.
    #: The configuration of each participant as JSON, keyed by the participant's name.
    participants: dict[str, dict[str, object]]


class Configure(WorkerRequest[None], name="configure", timeout_s=10.0):
    """Give each participant its set-up."""

    setup: WorkerSetup


class ParticipantReport(TypedDict, total=False):
    """The keys that any participant's status report may have. ``proofs`` is used only on the passive gateway."""

    alarms: list[AlarmJson]
    proofs: list[Json]  #: each a written :class:`.Proof`


class WorkerReport(TypedDict):
    stage: str
    ticked_at: float | None  #: When the worker's periodic loop last ran, in seconds on the boot clock.
    participants: dict[str, ParticipantReport]


class GetReport(WorkerRequest[WorkerReport], name="look", timeout_s=3.0):
    """Return the stage and each participant's report."""


class ParticipantReportKey(Generic[Report]):
    """The name that identifies a participant in messages to and from the worker, and the type of its report."""

    def __init__(self, name: str) -> None:
        self.name = name

    def extract_report(self, reports: Mapping[str, Any]) -> Report | None:
        report: Report | None = reports.get(self.name)
        return report


# -- services, hooks and checks -------------------------------------------------------------------------------


@dataclass(frozen=True)
class ServicesSetup:
    """The declared services. ``owner`` is the state directory, which identifies this gateway's processes."""

    owner: str = ""
    services: tuple[Service, ...] = ()


class RefreshDaemons(WorkerRequest[None], name="refresh_daemons", timeout_s=1.5):
    """Ask each service that has a refresh socket to catch up, and wait for it."""


class ServicesReport(ParticipantReport):
    services: list[ServiceStatus]


@dataclass(frozen=True)
class HooksSetup:
    owner: str = ""
    hooks: tuple[Hook, ...] = ()
    runner: Argv = ()


class HooksReport(ParticipantReport):
    ready: bool  #: True if the app is loaded, or if no hook needs the app.
    hooks: list[HookStatus]


@dataclass(frozen=True)
class ChecksSetup:
    owner: str = ""
    checks: tuple[Check, ...] = ()
    runner: Argv = ()


class ChecksReport(ParticipantReport):
    checks: list[CheckStatus]


@dataclass(frozen=True)
class GuestCheckTarget:
    """A guest check, with the address and device that it probes.

    :param address: the shared address on the check's port; empty if the settings have none.
    :param device: the network device that has this address on the active gateway.
    :param fallback: the virtual IP. The check also passes on this address until the servers serve a new guest network.
    """

    check: GuestCheck
    address: str
    device: str
    fallback: Annotated[str, OMIT_DEFAULT] = ""


@dataclass(frozen=True)
class GuestChecksSetup:
    checks: tuple[GuestCheckTarget, ...] = ()


class GuestChecksReport(ParticipantReport):
    checks: list[GuestCheckStatus]


# -- traffic --------------------------------------------------------------------------------------------------


class LinkEndpoints(TypedDict):
    """A link between the gateways: the local port and both addresses."""

    port: str
    own: str
    peer: str


class ConntrackSetup(TypedDict):
    """The configuration of conntrackd, as the agent sends it to the worker."""

    program: str
    directory: str
    links: list[LinkEndpoints]
    lease_s: float
    shared: list[str]
    aliases: NotRequired[list[str]]
    is_peer_older: NotRequired[bool]
    peer_addresses: NotRequired[dict[str, str]]  #: The port of each of the other gateway's own addresses.


class ConntrackReport(ConntrackStatus, ParticipantReport):
    pass


class PassiveInternetSetup(TypedDict, total=False):
    """The configuration of the passive gateway's internet access, as the agent sends it to the worker.

    If only ``marker`` is given, the worker removes leftover routes and rules.
    """

    marker: str
    target: str
    link: LinkEndpoints


class PassiveInternetReport(PassiveInternetStatus, ParticipantReport):
    pass


SERVICES = ParticipantReportKey[ServicesReport]("services")
HOOKS = ParticipantReportKey[HooksReport]("hooks")
CHECKS = ParticipantReportKey[ChecksReport]("checks")
GUEST_CHECKS = ParticipantReportKey[GuestChecksReport]("guest_checks")
CONNTRACK = ParticipantReportKey[ConntrackReport]("conntrack")
PASSIVE_INTERNET = ParticipantReportKey[PassiveInternetReport]("passive_internet")
