"""Cluster states that the fake agent simulates for page tests, and the list of all pages."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from flask import Flask

from .fake_agent import (
    FAILOVER,
    FEATURE_SUPPORT,
    OWN_ID,
    PEER_ID,
    FakeAgent,
    Json,
    compared,
    data_status,
    files,
    make_file_tree_status,
    make_follower_status,
    make_peer_status,
    make_quarantine_row,
    make_unready_status,
    proof,
)

#: Pages that need arguments.
_WITH_ARGUMENTS = {
    "settings": "?tab=settings",
    "quarantine_row": f"quarantine/row?id=1&node={PEER_ID}",
    "incident": f"history/incidents/{FAILOVER['id']}",
    **{name: path for support in FEATURE_SUPPORT for name, path in support.PAGES_WITH_ARGUMENTS.items()},
}
_SILENT = "gateway-b stopped answering (no heartbeat on any link for 131 ms)"


def alarm(key: str, severity: str, text: str, remedy: str, since_s: float = 754.0) -> Json:
    return {"key": key, "severity": severity, "text": text, "remedy": remedy, "since_s": since_s}


def no_cluster(_agent: FakeAgent) -> None:
    """The fake agent begins without a cluster."""


def forming(agent: FakeAgent) -> None:
    agent.form(paired=False)
    agent.data = data_status(synchronous=False, follower=None)
    agent.since_s = 62.0
    agent.why = "it created the cluster"
    created, now = (_format_time_ago(seconds) for seconds in (62.0, 0))
    lane = {"node_id": OWN_ID, "name": "gateway-a", "periods": [{"since": created, "until": now, "state": "active"}]}
    _set_history(agent, lanes=[lane], marks=[], last_failover=None, incidents=[], total=0)


def healthy(agent: FakeAgent) -> None:
    agent.form()
    agent.data = data_status()
    agent.verified = compared()
    agent.files = files(make_file_tree_status("synchronised"), role="active")
    _record_takeover(agent, 17_280.0, "an operator requested a failover")


def dead(agent: FakeAgent) -> None:
    healthy(agent)
    agent.peer = {**make_peer_status(), "role": "unknown"}
    agent.paths_down = {"sync", "backup"}
    agent.data = data_status(synchronous=False, degraded_since_s=754.0)
    agent.readiness = make_unready_status(proof("peer", "Heartbeats", "failed", "gateway-b is unreachable."))
    agent.alarms = [
        alarm(
            "peer",
            "critical",
            "gateway-b is unreachable on every link. A failover is not possible.",
            "Check that gateway-b is powered on and its agent is running. Then check its cables.",
        )
    ]
    _record_takeover(agent, 754.0, _SILENT)


def failed_over(agent: FakeAgent) -> None:
    """The former active gateway, a moment after its cable to the guests was pulled."""
    healthy(agent)
    fault = "no cable or carrier on lan0"
    agent.role = "passive"
    agent.phase = "following"
    agent.peer = {**make_peer_status(), "role": "active"}
    agent.data = make_follower_status()
    agent.files = files(make_file_tree_status("synchronised"))
    agent.health = [{"key": "no_carrier_0", "text": fault, "moves": True}]
    agent.readiness = make_unready_status(proof("health", "Health", "failed", f"This gateway is not healthy: {fault}."))
    agent.alarms = [
        alarm("carrier_lan0", "critical", "Interface lan0 has no carrier.", "Check its cable and switch port.", 12.0)
    ]
    _record_takeover(agent, 12.0, f"gateway-a had a fault ({fault})")


def quarantine(agent: FakeAgent) -> None:
    healthy(agent)
    agent.keep(PEER_ID, make_quarantine_row(1), make_quarantine_row(2), make_quarantine_row(3))
    agent.readiness = {"ready": True, "reasons": [], "proofs": []}
    agent.alarms = [
        alarm(
            "quarantine_bbbbbbbb",
            "warning",
            "Changes of gateway-b in quarantine: 3.",
            "Apply them again or discard them.",
        )
    ]
    _record_takeover(agent, 2_400.0, _SILENT)


def _record_takeover(agent: FakeAgent, since_s: float, why: str) -> None:
    """Set the same failover in the status and in the history."""
    agent.since_s = since_s
    agent.why = why
    since, moved, until = (_format_time_ago(seconds) for seconds in (86_400, since_s, 0))
    other = agent.peer["role"] if agent.peer else "unknown"
    lanes = [
        {
            "node_id": node,
            "name": name,
            "periods": [
                {"since": since, "until": moved, "state": "passive" if role == "active" else "active"},
                {"since": moved, "until": until, "state": role},
            ],
        }
        for node, name, role in ((OWN_ID, "gateway-a", agent.role), (PEER_ID, "gateway-b", other))
    ]
    incident = FAILOVER | {
        "at": moved,
        "text": f"Became active in term 3: {why}",
        "node": "gateway-a" if agent.role == "active" else "gateway-b",
    }
    _set_history(agent, lanes=lanes, marks=[{**incident, "more": 0}], last_failover=incident, incidents=[incident])


def _format_time_ago(seconds: float) -> str:
    return (datetime.now(UTC) - timedelta(seconds=seconds)).isoformat()


def _set_history(agent: FakeAgent, **overrides: object) -> None:
    overrides |= {"since": _format_time_ago(86_400), "until": _format_time_ago(0)}
    agent.verb_history = lambda **arguments: FakeAgent.verb_history(agent, **arguments) | overrides  # type: ignore[method-assign]


SCENES: dict[str, Callable[[FakeAgent], None]] = {
    scene.__name__.replace("_", "-"): scene for scene in (no_cluster, forming, healthy, dead, failed_over, quarantine)
}


def pages(app: Flask, prefix: str = "/network/cluster/") -> dict[str, str]:
    """Return the URLs of the extension's pages, by name. Some are fragments or downloads."""
    rules = [rule for rule in app.url_map.iter_rules() if "GET" in (rule.methods or ()) and not rule.arguments]
    paths = [rule.rule.removeprefix(prefix) for rule in rules if rule.rule.startswith(prefix)]
    by_name = {path.replace("/", "-") or "status": path for path in paths if not path.startswith("api/")}
    return {name.replace("_", "-"): prefix + path for name, path in (by_name | _WITH_ARGUMENTS).items()}
