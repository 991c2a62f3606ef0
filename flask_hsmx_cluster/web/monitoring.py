"""``/metrics`` in Prometheus's text format 0.0.4, ``/health`` and ``/role``."""

from __future__ import annotations

import hmac
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any

from flask import Blueprint, Response, current_app, jsonify, request

from ..errors import ClusterError
from ..extension import state
from .access import monitored
from .page import wants_json

#: Of the content.
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_PREFIX = "hsmx_cluster_"
_ROLES = ("active", "passive", "standalone")
Sample = tuple[dict[str, Any], float | int | None]
_PLAIN = "text/plain; charset=utf-8"
#: Anybody may ask for health and role, if the host says so: the agent is asked once in this time, s. A flood of
#: them must leave room for the operator.
FRESH_S = 0.5
_KEPT = "hsmx_cluster_monitor"
_asking = threading.Lock()


def text(status: Mapping[str, Any]) -> str:
    """Return the metrics of an answer to ``status``. What is not known is left out."""
    lines: list[str] = []
    for name, kind, words, samples in _metrics(status):
        # By their labels: two alarms can have one key, and Prometheus takes no series twice.
        known = {_labels(labels): value for labels, value in samples if value is not None}
        if known:
            lines += [f"# HELP {_PREFIX}{name} {words}", f"# TYPE {_PREFIX}{name} {kind}"]
            lines += [f"{_PREFIX}{name}{labels} {_number(value)}" for labels, value in known.items()]
    return "\n".join(lines) + "\n"


def _metrics(status: Mapping[str, Any]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    node, peer = status["node"], status["peer"]
    about = {key: node[key] for key in ("name", "firmware", "version")}
    yield "info", "gauge", "This gateway.", [(about, 1)]
    yield "role", "gauge", "1 for the role that this gateway has.", [
        ({"role": role}, int(node["role"] == role)) for role in _ROLES
    ]
    yield "role_seconds", "gauge", "Since when it has this role, s.", [({}, float(node["since_s"]))]
    yield "takeovers_total", "counter", "Take-overs in this cluster so far, by either gateway (the term).", [
        ({}, node["term"])
    ]
    yield "ready", "gauge", "Whether a fail-over would work now.", [({}, int(status["readiness"]["ready"]))]
    yield "maintenance", "gauge", "Whether this gateway is in maintenance.", [
        ({}, int(node["maintenance_left_s"] is not None))
    ]
    yield "peer_heard_seconds", "gauge", "Since the other gateway was heard last, s.", [
        ({}, _seconds(peer and peer["heard_ms"]))
    ]
    yield "alarms", "gauge", "Alarms at present, by severity.", [
        ({"severity": severity}, sum(one["severity"] == severity for one in status["alarms"]))
        for severity in ("warning", "critical")
    ]
    yield "alarm", "gauge", "Each alarm at present.", [
        ({"key": one["key"], "severity": one["severity"]}, 1) for one in status["alarms"]
    ]
    yield from _paths(status["paths"])
    yield "virtual_ip_held", "gauge", "Whether this gateway holds a virtual IP.", [
        ({"address": one["address"], "port": one["port"]}, int(one["held"])) for one in status["virtual_ips"]
    ]
    yield from _data(status["data"] or {})
    yield from _jobs(status["jobs"])
    yield "events_total", "counter", "What the heartbeat counts, such as messages and refusals.", [
        ({"what": what}, count) for what, count in sorted(status["counters"].items())
    ]
    yield "certificate_expires_timestamp_seconds", "gauge", "When a gateway's certificate ends, s since 1970.", [
        ({"gateway": one["name"]}, one["certificate"]["not_after"])
        for one in (status.get("renewal") or {"gateways": ()})["gateways"] if one.get("certificate")
    ]
    arbiter = status.get("arbiter")
    yield "arbiter_answers", "gauge", "Whether the arbiter answers this gateway.", [
        ({}, int(arbiter["answers"]) if arbiter else None)
    ]
    yield "arbiter_granted", "gauge", "Whether this gateway serves by the arbiter's word alone.", [
        ({}, int(arbiter["word"] == "granted") if arbiter else None)
    ]
    yield "notifications_waiting", "gauge", "Notifications that wait to be sent.", [
        ({"target": one["name"]}, one["waiting"]) for one in status.get("notify") or []
    ]
    yield "notifications_failing", "gauge", "Attempts in a row that have failed.", [
        ({"target": one["name"]}, one["failures"]) for one in status.get("notify") or []
    ]


def _paths(paths: list[Mapping[str, Any]]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    named = [({"path": one["name"]}, one) for one in paths]
    yield "path_up", "gauge", "Whether heartbeats come over a path.", [
        (label, int(one["state"] == "up")) for label, one in named
    ]
    yield "path_heard_seconds", "gauge", "Since the last heartbeat over a path, s.", [
        (label, _seconds(one["heard_ms"])) for label, one in named
    ]
    yield "path_rtt_seconds", "gauge", "Round trip over a path, s.", [
        (label, _seconds(one["rtt_ms"])) for label, one in named
    ]
    yield "path_loss_ratio", "gauge", "Heartbeats lost over a path, 0 to 1.", [
        (label, float(one["loss_percent"]) / 100) for label, one in named
    ]


def _data(data: Mapping[str, Any]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    follower = data.get("follower") or {}
    if data:
        yield "data_synchronous", "gauge", "Whether writes are confirmed by both gateways.", [
            ({}, int(bool(data.get("synchronous"))))
        ]
        yield "data_degraded_seconds", "gauge", "Since when writes are confirmed by this gateway only, s.", [
            ({}, data.get("degraded_since_s"))
        ]
    yield "replication_lag_bytes", "gauge", "WAL that the other gateway has not applied yet, bytes.", [
        ({}, follower.get("lag_bytes"))
    ]
    yield "replication_kept_bytes", "gauge", "WAL that is kept for the other gateway, bytes.", [
        ({}, follower.get("kept_bytes"))
    ]
    yield "replication_brake_seconds", "gauge", "Delay of each write while the other gateway catches up, s.", [
        ({}, _seconds(follower.get("brake_ms")))
    ]
    yield "replication_streaming", "gauge", "Whether the other gateway follows.", [
        ({}, int(bool(follower["streaming"])) if "streaming" in follower else None)
    ]
    yield "quarantine_waiting", "gauge", "Changes that wait in quarantine.", [
        ({"gateway": one["name"]}, one["waiting"]) for one in data.get("quarantine") or []
    ]


def _jobs(jobs: list[Mapping[str, Any]]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    yield "job_last_run_seconds", "gauge", "Since a job of the agent began last, s.", [
        ({"job": one["name"]}, one["last_run_s"]) for one in jobs
    ]
    yield "job_took_seconds", "gauge", "How long its last run took, s.", [
        ({"job": one["name"]}, _seconds(one["took_ms"])) for one in jobs
    ]
    yield "job_failed", "gauge", "Whether its last run has failed.", [
        ({"job": one["name"]}, int(str(one["result"]).startswith("failed"))) for one in jobs
    ]


def _number(value: float) -> str:
    """Return a value with the 15 digits that a float is sure of: more would show the noise of a division."""
    return f"{value:.15g}" if isinstance(value, float) else str(int(value))


def _seconds(milliseconds: float | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def _labels(labels: Mapping[str, Any]) -> str:
    if not labels:
        return ""
    escaped = {
        key: str(value).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") for key, value in labels.items()
    }
    return "{" + ",".join(f'{key}="{value}"' for key, value in escaped.items()) + "}"


# What monitors and load balancers ask: ``/metrics``, ``/health`` and ``/role``.
# They have no session: a token from the configuration, or the host's word that anybody may ask, stands in for one.


def register(blueprint: Blueprint) -> None:
    """Add the endpoints."""
    blueprint.add_url_rule("/metrics", view_func=metrics)
    blueprint.add_url_rule("/health", view_func=health)
    blueprint.add_url_rule("/role", view_func=role)


def _has_token() -> bool:
    """Tell whether the request carries the configured token."""
    wanted = state().config.metrics_token
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    given = scheme.lower() == "bearer" and hmac.compare_digest(token.strip().encode(), wanted.encode())
    return bool(wanted) and given


def _is_public() -> bool:
    return state().config.public_health or _has_token()


@monitored(_has_token)
def metrics() -> Response:
    """Return this gateway's metrics; 503 without an agent."""
    try:
        return Response(text(state().call("status")), content_type=CONTENT_TYPE)
    except ClusterError as error:
        return Response(f"# {error.message}\n", 503, content_type=CONTENT_TYPE)


@monitored(_is_public)
def health() -> Response:
    """Return 200 if this gateway's agent runs, and the gateway does what its role asks of it; else 503."""
    node = _node()
    if node is None:
        return _answer(503, "unhealthy", healthy=False, why="the agent does not answer")
    why = "the cluster settings are not in force" if node["phase"] == "out_of_force" else ""
    if node["health"]:
        why = "; ".join(str(one["text"]) for one in node["health"])
    return _answer(503 if why else 200, "unhealthy" if why else "healthy", healthy=not why, why=why)


@monitored(_is_public)
def role() -> Response:
    """Return 200 on the active gateway, and 503 on any other."""
    node = _node()
    found = "unknown" if node is None else str(node["role"])
    return _answer(200 if found == "active" else 503, found, role=found)


def _node() -> dict[str, Any] | None:
    """Return what the status says of this gateway, as it was a moment ago at most; None without an agent."""
    kept = current_app.extensions
    with _asking:
        at, node = kept.get(_KEPT, (float("-inf"), None))
        if time.monotonic() - at >= FRESH_S:
            try:
                node = state().call("status")["node"]
            except ClusterError:
                node = None
            kept[_KEPT] = time.monotonic(), node
        found: dict[str, Any] | None = node
        return found


def _answer(code: int, word: str, **content: Any) -> Response:
    """Return a word, or JSON for who asks for it. Who is not known learns no more than that."""
    if wants_json():
        response = jsonify(content)
        response.status_code = code
        return response
    why = f": {content['why']}" if content.get("why") else ""
    return Response(f"{word}{why}\n", code, content_type=_PLAIN)
