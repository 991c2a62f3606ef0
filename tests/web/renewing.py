"""The fake agent's renewal: the real steps, computed from gateway reports that a test sets."""

from __future__ import annotations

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

OWN = "a" * 32
PEER = "b" * 32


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


class FakeRenewal:
    """The reports of both gateways, and the state of their renewal."""

    def __init__(self) -> None:
        self.reports = {
            OWN: make_gateway_report(OWN, "gateway-a"),
            PEER: make_gateway_report(PEER, "gateway-b", certificate=certificate(2, 20)),
        }
        self.renewal: Renewal | None = None

    def begin(self, kind: Kind) -> None:
        before = GatewayStateBeforeRenewal.of(self.reports[PEER]), GatewayStateBeforeRenewal.of(self.reports[OWN])
        self.renewal = Renewal(1, kind, "2030-05-06T07:08:09+00:00", "gateway-a", before)

    def renew(self, node: str, **changes: Any) -> None:
        """Simulate a gateway's reboot with a new certificate, or with the given changes."""
        now = self.reports[node]
        self.reports[node] = replace(now, boot=f"{now.boot}+", **(changes or {"certificate": certificate(77)}))

    def get_status(self, active: str | None, alone: bool) -> dict[str, Any]:
        now = time.time()
        renewal = self.renewal
        visible_reports = {node: info for node, info in self.reports.items() if node == OWN or not alone}
        state = compute_progress(renewal, visible_reports, active, now) if renewal else None
        passive = next((node for node in visible_reports if node != active), "")
        findings = (
            check_failover(renewal.kind, visible_reports.get(passive), visible_reports[active], renewal.before, now)
            if renewal and state and active and state.is_failover_step_due
            else ()
        )
        return build_status(
            renewal, state, findings, visible_reports, dict.fromkeys(visible_reports, boot_time_s()), active, OWN, now
        )
