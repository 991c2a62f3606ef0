"""The texts about conntrackd and the passive gateway's internet access."""

from typing import Any

import pytest

from flask_hsmx_cluster.core.health.text import Row
from flask_hsmx_cluster.services import text as services_text

TRACKING = {"state": "running", "active": False, "problem": "", "entries": {"own": 17, "peer": 4}, "last_commit": None}
WAY = {"state": "reachable", "host": "updates.example", "port": 443, "took_ms": 35.0, "through_peer": True}


def describe(**overrides: Any) -> services_text.ServicesSummary:
    services = {"problem": "", "remedy": "", "stage": "", "services": [], "hooks": [], **overrides}
    summary = services_text.describe({"services": services, "cluster": {}, "peer": None, "paths": [], "alarms": []})
    assert summary is not None
    return summary


def get_only_row(summary: services_text.ServicesSummary) -> Row:
    """A row that warns becomes the summary's text, and is not repeated below it."""
    promoted = [Row("warn", *summary.text.split(": ", 1))] if summary.kind == "warn" else []
    (row,) = (*promoted, *summary.rows)
    return row


@pytest.mark.parametrize(
    ("changes", "kind", "expected"),
    [
        ({}, "ok", "replicated from the active gateway; currently 4."),
        ({"active": True}, "ok", "replicated to the other gateway; currently 17."),
        ({"last_commit": {"took_ms": 5.2, "entries": 4}}, "ok", "Taken over in"),
        ({"state": "absent"}, "warn", "conntrackd is not installed: connections will break at a failover."),
        ({"state": "down", "problem": "no such kernel"}, "warn", "conntrackd is not running (no such kernel)"),
        ({"state": "down"}, "info", "conntrackd is starting."),
        ({"hears": False}, "info", "waiting for messages"),
        ({"problem": "nft: refused"}, "warn", "a step failed: nft: refused"),
    ],
)
def test_status_text_describes_the_state_of_connection_tracking(
    changes: dict[str, Any], kind: str, expected: str
) -> None:
    summary = describe(conntrack={**TRACKING, **changes})
    row = get_only_row(summary)
    assert (row.kind, row.name) == (kind, "Guests' connections")
    assert expected in row.text
    assert bool(summary.remedy) is (kind == "warn")
    assert summary.kind == ("warn" if kind == "warn" else "ok")


@pytest.mark.parametrize(
    ("changes", "kind", "expected"),
    [
        ({}, "ok", "updates.example port 443 is reachable through the active gateway"),
        ({"through_peer": False}, "ok", "through this gateway's own uplink"),
        ({"state": "unreachable", "problem": "timed out"}, "warn", "port 443 is not reachable: timed out"),
        ({"state": "unknown"}, "info", "not been checked yet"),
        ({"state": "lending"}, "ok", "the passive gateway reaches the internet through this gateway"),
    ],
)
def test_status_text_describes_the_passive_gateways_internet_access(
    changes: dict[str, Any], kind: str, expected: str
) -> None:
    summary = describe(passive_internet={**WAY, **changes})
    row = get_only_row(summary)
    assert row.kind == kind
    assert expected in row.text
    assert bool(summary.remedy) is (kind == "warn")


def test_status_text_omits_disabled_features() -> None:
    off = {"conntrack": {"state": "off"}, "passive_internet": {"state": "off"}}
    services = {"problem": "", "remedy": "", "stage": "", "services": [], "hooks": [], **off}
    assert (
        services_text.describe({"services": services, "cluster": {}, "peer": None, "paths": [], "alarms": []}) is None
    )


def test_stopped_service_takes_precedence_in_the_summary() -> None:
    service = {"name": "dhcp", "state": "failed", "wanted": True, "problem": "it ended", "since_s": 1.0}
    summary = describe(services=[service], conntrack={**TRACKING, "state": "absent"})
    assert summary.kind == "bad"
    assert "service" in summary.text


@pytest.mark.parametrize(("probe", "text"), [("standby", "the self-test passes"), ("served", "passes")])
def test_a_guest_check_that_passes_promises_nothing_about_the_uplink(probe: str, text: str) -> None:
    results = {name: {"state": "good" if name == probe else "unknown", "problem": ""} for name in ("standby", "served")}
    check = {"name": "dns_lan0", "port": "lan0", "address": "10.0.0.100", "active": probe == "served", **results}
    assert describe(guest_checks=[check]).rows[0].text == text
