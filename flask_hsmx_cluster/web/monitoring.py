"""``/metrics`` in Prometheus's text format 0.0.4, ``/health``, ``/ready`` and ``/role``.

Monitors have no session: they send the configured token, unless the host has made all but the metrics public.
"""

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

#: Content type of ``/metrics``.
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_PREFIX = "hsmx_cluster_"
_ROLES = ("active", "passive", "standalone")
Sample = tuple[dict[str, Any], float | int | None]
_PLAIN = "text/plain; charset=utf-8"
#: Cache time of the status, s. These endpoints may be public, and a flood of requests
#: must not lock out the operator.
FRESH_S = 0.5
_CACHE_KEY = "hsmx_cluster_monitor"
_cache_lock = threading.Lock()


def metrics_text(status: Mapping[str, Any]) -> str:
    """Return the metrics of an answer to ``status``. Unknown values are left out."""
    lines: list[str] = []
    for name, kind, words, samples in _metrics(status):
        # Deduplicate by labels: two alarms can share a key, and Prometheus rejects duplicate series.
        known = {_labels(labels): value for labels, value in samples if value is not None}
        if known:
            lines += [f"# HELP {_PREFIX}{name} {words}", f"# TYPE {_PREFIX}{name} {kind}"]
            lines += [f"{_PREFIX}{name}{labels} {_number(value)}" for labels, value in known.items()]
    return "\n".join(lines) + "\n"


def _metrics(status: Mapping[str, Any]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    node = status["node"]
    peer = status["peer"]
    about = {key: node[key] for key in ("name", "firmware", "version")}
    yield "info", "gauge", "This gateway.", [(about, 1)]
    yield (
        "role",
        "gauge",
        "1 for the role that this gateway has.",
        [({"role": role}, int(node["role"] == role)) for role in _ROLES],
    )
    yield "role_seconds", "gauge", "Time in the current role, s.", [({}, float(node["since_s"]))]
    yield (
        "takeovers_total",
        "counter",
        "Takeovers in this cluster so far, by either gateway.",
        [({}, (status["cluster"] or {"takeovers": 0}).get("takeovers"))],
    )
    yield "ready", "gauge", "Whether a failover would work now.", [({}, int(status["readiness"]["ready"]))]
    yield (
        "proven",
        "gauge",
        "Whether a part that a failover depends on was recently seen working.",
        [
            ({"key": proof["key"], "gateway": proof["gateway"]}, int(proof["state"] == "proven"))
            for proof in status["readiness"].get("proofs", ())
        ],
    )
    yield (
        "maintenance",
        "gauge",
        "Whether this gateway is in maintenance.",
        [({}, int(node["maintenance_left_s"] is not None))],
    )
    yield (
        "peer_heard_seconds",
        "gauge",
        "Time since the last heartbeat of the other gateway, s.",
        [({}, _seconds(peer and peer["heard_ms"]))],
    )
    yield (
        "alarms",
        "gauge",
        "Alarms at present, by severity.",
        [
            ({"severity": severity}, sum(alarm["severity"] == severity for alarm in status["alarms"]))
            for severity in ("warning", "critical")
        ],
    )
    yield (
        "alarm",
        "gauge",
        "Each alarm at present.",
        [({"key": alarm["key"], "severity": alarm["severity"]}, 1) for alarm in status["alarms"]],
    )
    yield (
        "alarm_cause",
        "gauge",
        "Each alarm that follows from another one, with the key of that cause.",
        [({"key": alarm["key"], "cause": alarm["cause"]}, 1) for alarm in status["alarms"] if alarm.get("cause")],
    )
    yield from _paths(status["paths"])
    yield (
        "virtual_ip_held",
        "gauge",
        "Whether this gateway holds a virtual IP.",
        [({"address": vip["address"], "port": vip["port"]}, int(vip["held"])) for vip in status["virtual_ips"]],
    )
    yield from _data(status["data"] or {})
    yield from _jobs(status["jobs"])
    yield (
        "events_total",
        "counter",
        "Counters of the heartbeat, such as messages and refusals.",
        [({"what": what}, count) for what, count in sorted(status["counters"].items())],
    )
    yield (
        "certificate_expires_timestamp_seconds",
        "gauge",
        "When a gateway's certificate ends, s since 1970.",
        [
            ({"gateway": gateway["name"]}, gateway["certificate"]["not_after"])
            for gateway in (status.get("renewal") or {"gateways": ()})["gateways"]
            if gateway.get("certificate")
        ],
    )
    arbiter = status.get("arbiter")
    yield (
        "arbiter_answers",
        "gauge",
        "Whether the arbiter answers this gateway.",
        [({}, int(arbiter["answers"]) if arbiter else None)],
    )
    yield (
        "arbiter_granted",
        "gauge",
        "Whether this gateway serves on the arbiter's grant alone.",
        [({}, int(arbiter["word"] == "granted") if arbiter else None)],
    )
    yield (
        "notifications_waiting",
        "gauge",
        "Notifications that wait to be sent.",
        [({"target": target["name"]}, target["waiting"]) for target in status.get("notify") or []],
    )
    yield (
        "notifications_failing",
        "gauge",
        "Attempts in a row that have failed.",
        [({"target": target["name"]}, target["failures"]) for target in status.get("notify") or []],
    )


def _paths(paths: list[Mapping[str, Any]]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    named = [({"path": path["name"]}, path) for path in paths]
    yield (
        "path_up",
        "gauge",
        "Whether heartbeats come over a path.",
        [(label, int(path["state"] == "up")) for label, path in named],
    )
    yield (
        "path_heard_seconds",
        "gauge",
        "Time since the last heartbeat over a path, s.",
        [(label, _seconds(path["heard_ms"])) for label, path in named],
    )
    yield (
        "path_rtt_seconds",
        "gauge",
        "Round trip over a path, s.",
        [(label, _seconds(path["rtt_ms"])) for label, path in named],
    )
    yield (
        "path_loss_ratio",
        "gauge",
        "Heartbeats lost over a path, 0 to 1.",
        [(label, float(path["loss_percent"]) / 100) for label, path in named],
    )


def _data(data: Mapping[str, Any]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    follower = data.get("follower") or {}
    if data:
        yield (
            "data_synchronous",
            "gauge",
            "Whether writes are confirmed by both gateways.",
            [({}, int(bool(data.get("synchronous"))))],
        )
        yield (
            "data_degraded_seconds",
            "gauge",
            "How long writes have been confirmed by this gateway only, s.",
            [({}, data.get("degraded_since_s"))],
        )
    yield (
        "replication_lag_bytes",
        "gauge",
        "WAL that the other gateway has not applied yet, bytes.",
        [({}, follower.get("lag_bytes"))],
    )
    yield (
        "replication_kept_bytes",
        "gauge",
        "WAL that is kept for the other gateway, bytes.",
        [({}, follower.get("kept_bytes"))],
    )
    yield (
        "replication_brake_seconds",
        "gauge",
        "Delay of each write while the other gateway catches up, s.",
        [({}, _seconds(follower.get("brake_ms")))],
    )
    yield (
        "replication_streaming",
        "gauge",
        "Whether the other gateway replicates.",
        [({}, int(bool(follower["streaming"])) if "streaming" in follower else None)],
    )
    yield (
        "quarantine_waiting",
        "gauge",
        "Changes that wait in quarantine.",
        [({"gateway": gateway["name"]}, gateway["waiting"]) for gateway in data.get("quarantine") or []],
    )


def _jobs(jobs: list[Mapping[str, Any]]) -> Iterator[tuple[str, str, str, list[Sample]]]:
    yield (
        "job_last_run_seconds",
        "gauge",
        "Time since a job of the agent last started, s.",
        [({"job": job["name"]}, job["last_run_s"]) for job in jobs],
    )
    yield (
        "job_took_seconds",
        "gauge",
        "How long its last run took, s.",
        [({"job": job["name"]}, _seconds(job["took_ms"])) for job in jobs],
    )
    yield (
        "job_failed",
        "gauge",
        "Whether its last run has failed.",
        [({"job": job["name"]}, int(str(job["result"]).startswith("failed"))) for job in jobs],
    )


def _number(value: float) -> str:
    """Format a value with 15 significant digits: more would show rounding noise."""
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


def register(blueprint: Blueprint) -> None:
    """Add the endpoints."""
    blueprint.add_url_rule("/metrics", view_func=metrics)
    blueprint.add_url_rule("/health", view_func=health)
    blueprint.add_url_rule("/ready", view_func=ready)
    blueprint.add_url_rule("/role", view_func=role)


def _has_token() -> bool:
    """Return whether the request carries the configured token."""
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
        return Response(metrics_text(state().call("status")), content_type=CONTENT_TYPE)
    except ClusterError as error:
        return Response(f"# {error.message}\n", 503, content_type=CONTENT_TYPE)


@monitored(_is_public)
def health() -> Response:
    """Return 200 if this gateway's agent runs, and the gateway does what its role asks of it; else 503."""
    status = _cached_status()
    if status is None:
        return _answer(503, "unhealthy", healthy=False, why="the agent does not answer")
    node = status["node"]
    why = "the cluster settings are not in force" if node["phase"] == "out_of_force" else ""
    if node["health"]:
        why = "; ".join(str(problem["text"]) for problem in node["health"])
    return _answer(503 if why else 200, "unhealthy" if why else "healthy", healthy=not why, why=why)


@monitored(_is_public)
def ready() -> Response:
    """Return 200 if a failover would work now; else 503 with the parts that are not proven."""
    status = _cached_status()
    if status is None:
        return _answer(503, "not ready", ready=False, why="the agent does not answer")
    readiness = status["readiness"]
    if readiness["ready"]:
        return _answer(200, "ready", ready=True, why="")
    # Only keys: the reasons name paths and addresses, and this answer may be public.
    keys = dict.fromkeys(proof["key"] for proof in readiness.get("proofs", ()) if proof["state"] != "proven")
    return _answer(503, "not ready", ready=False, why=", ".join(keys))


@monitored(_is_public)
def role() -> Response:
    """Return 200 on the active gateway, and 503 on any other."""
    status = _cached_status()
    name = "unknown" if status is None else str(status["node"]["role"])
    return _answer(200 if name == "active" else 503, name, role=name)


def _cached_status() -> dict[str, Any] | None:
    """Return the status; None without an agent."""
    extensions = current_app.extensions
    status: dict[str, Any] | None
    with _cache_lock:
        fetched_at, status = extensions.get(_CACHE_KEY, (float("-inf"), None))
        if time.monotonic() - fetched_at >= FRESH_S:
            try:
                status = state().call("status")
            except ClusterError:
                status = None
            extensions[_CACHE_KEY] = time.monotonic(), status
        return status


def _answer(code: int, word: str, **content: Any) -> Response:
    """Return a word, or JSON on request. Anonymous callers learn nothing more."""
    if wants_json():
        response = jsonify(content)
        response.status_code = code
        return response
    why = f": {content['why']}" if content.get("why") else ""
    return Response(f"{word}{why}\n", code, content_type=_PLAIN)
