"""The order and progress of a rolling renewal. Pure logic.

Only the start is stored. Progress is derived from the gateways' current state, so days, restarts and failovers may lie
between two steps, and no step needs a confirmation.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal, get_args

from ..core.i18n.sentence import Sentence
from ..core.values import REQUIRED, Text, between, matches, printable, read
from ..errors import Finding
from .certificate import Certificate, Names, Timestamp

Kind = Literal["certificate", "firmware", "extension"]
#: The kinds of renewal, in the page's order.
KINDS: tuple[Kind, ...] = get_args(Kind)
StepKey = Literal["install", "reboot", "seen", "failover"]
State = Literal["done", "now", "next"]
#: Maximum length of a text in a gateway's report.
MAX_TEXT = 128
#: The peer's renewal number may exceed this gateway's by at most this much. A larger jump could exhaust the counter.
MAX_NUMBER_LEAD = 1000


@dataclass(frozen=True)
class GatewayReport:
    """A gateway's current state.

    :param boot: the kernel's boot id, which changes with each reboot.
    :param https: whether its HTTPS address is configured.
    :param certificate: the last certificate that the gateway's HTTPS port served since the boot, or None.
    :param problem: why there is no certificate; may be empty.
    :param protocol_least: the oldest protocol that it still understands.
    """

    node_id: Text
    name: Text
    boot: Text
    https: bool
    certificate: Certificate | None
    problem: Annotated[str, printable(MAX_TEXT)]
    firmware: Text
    version: Text
    protocol: Annotated[int, between(0, 65535)]
    protocol_least: Annotated[int, between(0, 65535)]


@dataclass(frozen=True)
class GatewayStateBeforeRenewal:
    """A gateway's state at the start of a renewal.

    :param fingerprint: the fingerprint of the gateway's certificate; empty if no certificate was seen.
    :param not_after: when that certificate expires, as a Unix time; 0 without a certificate.
    """

    node_id: Text
    name: Text
    boot: Text
    fingerprint: Annotated[str, matches("([0-9a-f]{64})?")]
    names: Names
    not_after: Timestamp
    firmware: Text
    version: Text

    @classmethod
    def of(cls, report: GatewayReport) -> GatewayStateBeforeRenewal:
        certificate = report.certificate
        return cls(
            report.node_id,
            report.name,
            report.boot,
            certificate.fingerprint if certificate else "",
            certificate.names if certificate else (),
            certificate.not_after if certificate else 0,
            report.firmware,
            report.version,
        )


@dataclass(frozen=True)
class Renewal:
    """A certificate renewal or an upgrade, in progress or ended.

    :param number: a counter that rises with each renewal.
    :param began_at: when the renewal began, in ISO format.
    :param by: name of the gateway on which it was begun.
    :param before: each gateway's certificate and versions at the start. The gateway that was passive comes first.
    :param ended_at: when the renewal ended, in ISO format; empty while it is under way.
    """

    number: Annotated[int, between(1, 2**31 - 1)]
    kind: Kind
    began_at: Text
    by: Text
    before: tuple[GatewayStateBeforeRenewal, GatewayStateBeforeRenewal]
    ended_at: Annotated[Text, REQUIRED] = ""

    def is_newer_than(self, other: Renewal | None) -> bool:
        """Return whether this renewal supersedes another. Equal renewals do not supersede each other."""
        if self.number - (other.number if other else 0) > MAX_NUMBER_LEAD:
            return False
        return other is None or self._sort_key() > other._sort_key()

    def _sort_key(self) -> tuple[int, bool, str, str, str]:
        return self.number, bool(self.ended_at), self.began_at, self.by, self.ended_at

    @classmethod
    def from_dict(cls, data: object) -> Renewal:
        """Parse a renewal from its JSON data.

        :raises ValueError: it is malformed.
        """
        renewal = read(cls, data)
        if renewal.before[0].node_id == renewal.before[1].node_id:
            raise ValueError("one gateway twice")
        if any(not gateway.fingerprint and (gateway.names or gateway.not_after) for gateway in renewal.before):
            raise ValueError("a certificate without a fingerprint")
        return renewal


@dataclass(frozen=True)
class Step:
    """One step of a renewal.

    :param node_id: the gateway on which the step is done. For a failover, this is the gateway that becomes active.
    :param note: why the step is not done yet, if that is known. ``same`` means that the gateway restarted without a
        change. ``unseen`` means that it serves no certificate. ``expired`` and ``not_yet`` mean that the new
        certificate is not valid.
    """

    key: StepKey
    node_id: str
    state: State
    note: str = ""


@dataclass(frozen=True)
class Progress:
    """The progress of a renewal.

    :param first: id of the gateway that goes first.
    :param renewed: ids of the renewed gateways.
    """

    first: str
    steps: tuple[Step, ...]
    renewed: frozenset[str]

    @property
    def finished(self) -> bool:
        return len(self.renewed) == 2

    @property
    def is_failover_step_due(self) -> bool:
        return any(step.key == "failover" and step.state == "now" for step in self.steps)


def compute_progress(
    renewal: Renewal, reports: Mapping[str, GatewayReport], active: str | None, now: float
) -> Progress:
    """Return the progress of a renewal.

    Only the passive gateway is worked on, so an unplanned failover changes which gateway goes first. The second
    gateway's turn begins when the renewed gateway is active.

    :param reports: each gateway's last known report, keyed by node id. A gateway that never reported is missing.
    :param active: the id of the active gateway; None if that is unknown.
    :param now: the current Unix time.
    """
    baselines = {gateway.node_id: gateway for gateway in renewal.before}
    renewed = frozenset(
        node
        for node, baseline in baselines.items()
        if _is_gateway_renewed(renewal.kind, baseline, reports.get(node), now)
    )
    first, second = (gateway.node_id for gateway in renewal.before)
    if (len(renewed) == 1 and second in renewed) or (not renewed and active == first):
        first, second = second, first
    moved = len(renewed) == 2 or (first in renewed and active == first)
    steps = (
        *_list_gateway_steps(renewal.kind, baselines[first], reports.get(first), True, now),
        Step("failover", first, "done" if moved else "now" if first in renewed else "next"),
        *_list_gateway_steps(renewal.kind, baselines[second], reports.get(second), moved, now),
    )
    return Progress(first, steps, renewed)


def _list_gateway_steps(
    kind: Kind, before: GatewayStateBeforeRenewal, report: GatewayReport | None, has_turn: bool, now: float
) -> Iterator[Step]:
    """Yield the steps on one gateway.

    An installation is detected only when it takes effect. A certificate needs a reboot for that.

    :param has_turn: whether it is this gateway's turn.
    """
    pending: State = "now" if has_turn else "next"
    restarted = _has_gateway_rebooted(kind, before, report)
    changed = _has_certificate_or_version_changed(kind, before, report)
    done = _is_gateway_renewed(kind, before, report, now)
    note = (
        _explain_why_gateway_is_not_renewed(kind, report, changed, now) if has_turn and restarted and not done else ""
    )
    reboot_done = restarted and note != "same"
    yield Step("install", before.node_id, "done" if changed else pending, "same" if note == "same" else "")
    if kind == "certificate":
        yield Step("reboot", before.node_id, "done" if reboot_done else pending)
    yield Step(
        "seen",
        before.node_id,
        "done" if done else pending if reboot_done else "next",
        "" if note == "same" else note,
    )


def _explain_why_gateway_is_not_renewed(kind: Kind, report: GatewayReport | None, changed: bool, now: float) -> str:
    """Return why a gateway that was restarted is not renewed yet."""
    if kind == "extension" or report is None:
        return ""
    if kind == "certificate" and report.certificate is None:
        return "unseen"
    if not changed:
        return "same"
    validity = report.certificate.validity(now) if report.certificate else ""
    return "" if validity == "valid" else validity


def _has_gateway_rebooted(kind: Kind, before: GatewayStateBeforeRenewal, report: GatewayReport | None) -> bool:
    """Return whether the gateway has started what was installed. New versions prove that without a reboot."""
    if report is None:
        return False
    return (
        report.boot != before.boot or kind == "extension" or (kind == "firmware" and report.firmware != before.firmware)
    )


def _has_certificate_or_version_changed(
    kind: Kind, before: GatewayStateBeforeRenewal, report: GatewayReport | None
) -> bool:
    if report is None:
        return False
    if kind == "certificate":
        return report.certificate is not None and report.certificate.fingerprint != before.fingerprint
    return report.firmware != before.firmware if kind == "firmware" else report.version != before.version


def _is_gateway_renewed(
    kind: Kind, before: GatewayStateBeforeRenewal, report: GatewayReport | None, now: float
) -> bool:
    if (
        report is None
        or not _has_gateway_rebooted(kind, before, report)
        or not _has_certificate_or_version_changed(kind, before, report)
    ):
        return False
    return kind != "certificate" or (report.certificate is not None and report.certificate.validity(now) == "valid")


def check_failover(
    kind: Kind,
    target: GatewayReport | None,
    other: GatewayReport,
    before: Sequence[GatewayStateBeforeRenewal],
    now: float,
) -> Iterator[Finding]:
    """Yield the reasons against a failover at this point of a renewal. A blocking finding forbids the failover.

    :param target: the report of the gateway that would become active; None if it has not reported.
    :param other: the report of the gateway that is active now.
    :param before: both gateways' certificates and versions at the start of the renewal.
    :param now: the current Unix time.
    """
    if target is None:
        yield Finding(
            "renewal_unknown",
            Sentence("The other gateway's status is unknown."),
            Sentence("Check that it is running and reachable."),
        )
    elif kind == "certificate":
        yield from _check_certificate(target, before, now)
    else:
        yield from _check_versions(target, other)


def _check_certificate(
    target: GatewayReport, before: Sequence[GatewayStateBeforeRenewal], now: float
) -> Iterator[Finding]:
    name = target.name
    certificate = target.certificate
    if not target.https:
        yield Finding(
            "renewal_unstated",
            Sentence("The certificate of %(name)s is unknown: its HTTPS port is not configured.", name=name),
            Sentence("Set HSMX_CLUSTER_HTTPS on %(name)s.", name=name),
        )
    elif certificate is None:
        yield Finding(
            "renewal_unseen",
            Sentence(
                "%(name)s serves no certificate: %(problem)s.",
                name=name,
                problem=target.problem or Sentence("not checked yet"),
            ),
            Sentence(
                "Check that the web server on %(name)s is running, and that the certificate matches its key.", name=name
            ),
        )
    elif (validity := certificate.validity(now)) != "valid":
        text = (
            Sentence("The certificate of %(name)s has expired.", name=name)
            if validity == "expired"
            else Sentence("The certificate of %(name)s is not valid yet.", name=name)
        )
        yield Finding(
            "renewal_invalid",
            text,
            Sentence("Install a valid certificate on %(name)s and reboot it. Also check its clock.", name=name),
        )
    else:
        former = next((gateway.names for gateway in before if gateway.node_id == target.node_id), ())
        if lost_names := [host for host in former if host not in certificate.names]:
            names = ", ".join(lost_names)
            yield Finding(
                "renewal_names",
                Sentence("The certificate of %(name)s no longer covers %(names)s.", name=name, names=names),
                Sentence("If that is not intended, request a certificate with the previous names."),
                blocking=False,
            )
        if certificate.severity(now) is not None:
            yield Finding(
                "renewal_soon",
                describe_expiry(name, certificate.days_left(now)),
                Sentence("Check that the new certificate is installed."),
                blocking=False,
            )


def describe_expiry(name: str, days: int) -> str:
    """Return when a gateway's certificate expires."""
    if days == 0:
        return Sentence("The certificate of %(name)s expires within 24 hours.", name=name)
    if days == 1:
        return Sentence("The certificate of %(name)s expires in 1 day.", name=name)
    return Sentence("The certificate of %(name)s expires in %(days)s days.", name=name, days=days)


def _check_versions(target: GatewayReport, other: GatewayReport) -> Iterator[Finding]:
    common = min(target.protocol, other.protocol)
    if common < max(target.protocol_least, other.protocol_least):
        yield Finding(
            "renewal_protocol",
            Sentence(
                "The gateways' versions are incompatible: %(name)s supports protocol "
                "%(protocol_least)s to %(protocol)s, %(other)s %(other_protocol_least)s to "
                "%(other_protocol)s.",
                name=target.name,
                protocol_least=target.protocol_least,
                protocol=target.protocol,
                other=other.name,
                other_protocol_least=other.protocol_least,
                other_protocol=other.protocol,
            ),
            Sentence("Install an intermediate version first."),
        )
