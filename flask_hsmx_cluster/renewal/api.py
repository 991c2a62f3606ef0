"""The requests about certificates and rolling renewals, and their section of the status."""

from typing import Literal, NotRequired, TypedDict

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest
from ..core.values import named
from ..errors import FindingJson
from .certificate import CertificateJson, Severity, Validity
from .steps import Kind


class CertificateStatus(CertificateJson):
    days_left: int
    validity: Validity
    severity: Severity | None


class BaselineStatus(TypedDict):
    """A gateway's certificate and versions at the start of the renewal."""

    fingerprint: str
    not_after: int
    firmware: str
    version: str


class GatewayStatus(TypedDict):
    """One gateway's certificate and versions.

    The optional keys are present only if ``known`` is true. ``age_s`` is the seconds since the gateway last reported.
    ``is_away`` says that its heartbeats don't arrive, so that everything else is from that report.
    """

    node: str
    name: str
    own: bool
    role: str
    renewed: bool
    before: BaselineStatus | None
    known: bool
    is_away: NotRequired[bool]
    age_s: NotRequired[float | None]
    https: NotRequired[bool]
    problem: NotRequired[str]
    certificate: NotRequired[CertificateStatus | None]
    firmware: NotRequired[str]
    version: NotRequired[str]
    protocol: NotRequired[int]


class StepStatus(TypedDict):
    """One step of a renewal. ``node`` and ``name`` are the id and the name of the gateway that the step concerns."""

    key: str
    node: str
    name: str
    state: Literal["done", "now", "next"]
    note: str


@named("Renewal")
class RenewalStatus(TypedDict):
    """Both gateways, and the progress of a renewal. ``kind`` is None while none is under way."""

    kind: Kind | None
    began_at: str
    by: str
    ended_at: str
    first: str
    finished: bool
    steps: list[StepStatus]
    may_fail_over: bool
    checks: list[FindingJson]
    gateways: list[GatewayStatus]


STATUS = Section[RenewalStatus]("renewal")


class GetRenewal(ControlRequest[RenewalStatus], name="renewal", rest="GET renewal"):
    """Certificates, versions and a renewal that is under way."""


class ReadCertificates(
    ControlRequest[RenewalStatus], name="renewal_look", changes=True, timeout_s=20, rest="POST renewal/look", slow=True
):
    """Read both certificates again."""


class BeginRenewal(
    ControlRequest[RenewalStatus],
    name="renewal_begin",
    changes=True,
    timeout_s=30,
    rest="POST renewal/begin",
    slow=True,
):
    """Begin a renewal."""

    kind: Kind


class EndRenewal(
    ControlRequest[RenewalStatus], name="renewal_end", changes=True, timeout_s=20, rest="POST renewal/end", slow=True
):
    """End the renewal."""


CERTIFICATES_TOPIC = Topic("certificates", Sentence("Open certificates and upgrades"), view="renewal")
declare_alarms(
    CERTIFICATES_TOPIC.name,
    #: The HTTPS certificate expires soon or is invalid. Fix: Renew it.
    AlarmKind("certificate", Sentence("certificate"), risk=None),
    # The delay is longer than a restart of the web server.
    #: The HTTPS port shows no certificate. Fix: Check the web server and ``HSMX_CLUSTER_HTTPS``.
    AlarmKind("certificate_unseen", Sentence("certificate"), risk=None, delay_s=120),
)
