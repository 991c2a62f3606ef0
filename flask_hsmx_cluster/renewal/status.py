"""Builds the status of certificates, versions and a renewal."""

from collections.abc import Iterable, Mapping

from ..core.linux.clock import boot_time_s
from ..core.values import write
from ..errors import Finding
from .api import BaselineStatus, CertificateStatus, GatewayStatus, RenewalStatus
from .certificate import Certificate, CertificateJson
from .steps import GatewayReport, GatewayStateBeforeRenewal, Progress, Renewal


def build_status(
    renewal: Renewal | None,
    progress: Progress | None,
    findings: Iterable[Finding],
    reports: Mapping[str, GatewayReport],
    reported_at: Mapping[str, float],
    active_id: str | None,
    own_id: str,
    now: float,
) -> RenewalStatus:
    """Return both gateways' certificates and versions, and the progress of the renewal.

    :param renewal: the latest renewal, which may have ended.
    :param progress: the renewal's progress; None if no renewal is under way.
    :param reported_at: when each gateway last reported, in seconds on the boot clock, keyed by node id.
    :param now: the current Unix time.
    """
    running = renewal if progress else None
    baselines = {baseline.node_id: baseline for baseline in running.before} if running else {}
    names = {report.node_id: report.name for report in reports.values()}
    names |= {baseline.node_id: baseline.name for baseline in renewal.before} if renewal else {}
    checks = [finding.as_dict() for finding in findings]
    is_blocked = any(check["blocking"] for check in checks)

    gateways = []
    for node_id in sorted(dict.fromkeys([*baselines, *reports]), key=lambda node_id: node_id != own_id):
        gateway: GatewayStatus = {
            "node": node_id,
            "name": names[node_id],
            "own": node_id == own_id,
            "role": _get_role(node_id, active_id),
            "renewed": progress is not None and node_id in progress.renewed,
            "before": _describe_state_before_renewal(baselines[node_id]) if node_id in baselines else None,
            "known": node_id in reports,
        }
        if node_id in reports:
            gateway = _add_report(gateway, reports[node_id], reported_at.get(node_id), now)
        gateways.append(gateway)

    return {
        "kind": running.kind if running else None,
        "began_at": running.began_at if running else "",
        "by": running.by if running else "",
        "ended_at": renewal.ended_at if renewal else "",
        "first": names[progress.first] if progress else "",
        "finished": progress is not None and progress.finished,
        "steps": [
            {"key": step.key, "node": step.node_id, "name": names[step.node_id], "state": step.state, "note": step.note}
            for step in (progress.steps if progress else ())
        ],
        "may_fail_over": progress is not None and progress.is_failover_step_due and not is_blocked,
        "checks": checks,
        "gateways": gateways,
    }


def _get_role(node_id: str, active_id: str | None) -> str:
    if active_id is None:
        return "unknown"
    return "active" if node_id == active_id else "passive"


def _describe_state_before_renewal(baseline: GatewayStateBeforeRenewal) -> BaselineStatus:
    return {
        "fingerprint": baseline.fingerprint,
        "not_after": baseline.not_after,
        "firmware": baseline.firmware,
        "version": baseline.version,
    }


def _add_report(gateway: GatewayStatus, report: GatewayReport, reported_at: float | None, now: float) -> GatewayStatus:
    return {
        **gateway,
        "age_s": None if reported_at is None or reported_at < 0 else round(boot_time_s() - reported_at, 1),
        "https": report.https,
        "problem": report.problem,
        "certificate": _describe_certificate(report.certificate, now) if report.certificate else None,
        "firmware": report.firmware,
        "version": report.version,
        "protocol": report.protocol,
    }


def _describe_certificate(certificate: Certificate, now: float) -> CertificateStatus:
    fields: CertificateJson = write(certificate)
    return {
        **fields,
        "days_left": certificate.days_left(now),
        "validity": certificate.validity(now),
        "severity": certificate.severity(now),
    }
