"""A renewal's real steps, computed from dictated reports: a simulated gateway has no certificate or firmware."""

import time
from dataclasses import replace
from typing import Any

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.renewal.certificate import DAY_S, Certificate
from flask_hsmx_cluster.renewal.status import build_status
from flask_hsmx_cluster.renewal.steps import (
    GatewayReport,
    GatewayStateBeforeRenewal,
    Kind,
    Renewal,
    check_failover,
    compute_progress,
)

from .real_agent import OWN_ID, PEER_ID, RealAgent


def certificate(number: int, days: float = 365, names: tuple[str, ...] = ("wifi.hotel.example",)) -> Certificate:
    """Return a certificate that expires in ``days`` days."""
    end = int(time.time() + days * DAY_S)
    return Certificate(f"{number:064x}", names, "CN=Example CA", min(end, int(time.time())) - 300 * DAY_S, end)


def make_gateway_report(node: str, name: str, **changes: Any) -> GatewayReport:
    fields: dict[str, Any] = {
        "node_id": node,
        "name": name,
        "boot": f"{name} 1",
        "https": True,
        "certificate": certificate(1, 20),
        "problem": "",
        "firmware": "5.2.03",
        "version": "0.1.0",
        "protocol": 4,
        "protocol_least": 1,
        **changes,
    }
    return GatewayReport(**fields)


class DictatedRenewal:
    """The reports of both gateways, and the state of their renewal."""

    def __init__(self, agent: RealAgent) -> None:
        self.reports = {
            OWN_ID: make_gateway_report(OWN_ID, "gateway-a"),
            PEER_ID: make_gateway_report(PEER_ID, "gateway-b", certificate=certificate(2, 20)),
        }
        self.renewal: Renewal | None = None
        self._agent = agent
        agent.dictate(
            renewal=self.get_status, renewal_look=self.get_status, renewal_begin=self.begin, renewal_end=self.end
        )
        agent.amend("status", renewal=lambda _status: self.get_status())

    def begin(self, kind: Kind) -> dict[str, Any]:
        before = GatewayStateBeforeRenewal.of(self.reports[PEER_ID]), GatewayStateBeforeRenewal.of(self.reports[OWN_ID])
        self.renewal = Renewal(1, kind, "2030-05-06T07:08:09+00:00", "gateway-a", before)
        return self.get_status()

    def end(self) -> dict[str, Any]:
        self.renewal = None
        return self.get_status()

    def renew(self, node: str, **changes: Any) -> None:
        """Simulate a gateway's reboot with a new certificate, or with the given changes."""
        now = self.reports[node]
        self.reports[node] = replace(now, boot=f"{now.boot}+", **(changes or {"certificate": certificate(77)}))

    def get_status(self) -> dict[str, Any]:
        now = time.time()
        renewal = self.renewal
        reports = self.reports
        active, passive = (OWN_ID, PEER_ID) if self._agent.role == "active" else (PEER_ID, OWN_ID)
        state = compute_progress(renewal, reports, active, now) if renewal else None
        findings = (
            check_failover(renewal.kind, reports.get(passive), reports[active], renewal.before, now)
            if renewal and state and state.is_failover_step_due
            else ()
        )
        return build_status(
            renewal, state, findings, reports, dict.fromkeys(reports, boot_time_s()), active, OWN_ID, now
        )
