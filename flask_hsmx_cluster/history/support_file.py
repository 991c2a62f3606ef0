"""Assembles the support file from the parts of both agents. It runs in the web app and on the command line."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime

from ..errors import AgentUnavailable, ClusterError
from ..settings.values import Json
from .config import SUPPORT_PARTS

#: The other gateway is not asked for further parts after this time, s. A web worker must not be held for long.
PATIENCE_S = 12.0
#: Most pages of one gateway's events.
MAX_PAGES = 40
NO_JOURNAL = (
    "The systemd journal is missing, because the agent cannot read it. The agent's own last log lines since its start "
    "are included; those of its workers are not. To add the journal, run on this gateway as root: "
    "journalctl -u hsmx-cluster-agent -n 3000"
)


def file_name() -> str:
    return f"cluster-support-{datetime.now(UTC):%Y%m%d-%H%M%S}.json"


def collect(call: Callable[..., Json]) -> Json:
    """Return the content of the support file. ``missing`` names each part that it lacks, and why.

    :raises AgentUnavailable: this gateway's agent does not run.
    """
    status, missing = call("status"), list[Json]()
    nodes = [(status["node"], False), *([(status["peer"], True)] if status["peer"] else [])]
    return {
        "format": 1,
        "created_at": datetime.now(UTC).isoformat(timespec="seconds"),
        "created_on": status["node"]["name"],
        "note": "Passwords, keys, tokens, pairing codes and the paths of URLs are replaced by [redacted].",
        "missing": missing,
        "gateways": [_gateway(call, node, peer, missing) for node, peer in nodes],
        "graphs": _graphs(call, status["node"]["name"], missing),
    }


def _gateway(call: Callable[..., Json], node: Json, peer: bool, missing: list[Json]) -> Json:
    found: Json = {"name": node["name"], "node_id": node["id"], **dict.fromkeys(SUPPORT_PARTS)}
    deadline, why = time.monotonic() + PATIENCE_S, ""
    for part in SUPPORT_PARTS:
        if part == "events" or not (peer and time.monotonic() > deadline):
            try:
                found[part] = _events(call, peer) if part == "events" else _part(call, part, peer)
            except AgentUnavailable:
                raise
            except ClusterError as error:
                why = f"{error.message} {error.remedy}".strip()
        if found[part] is None:
            missing.append({"gateway": node["name"], "part": part, "why": why or "The gateway answered too slowly."})
    if peer and found["status"] is None:
        found["versions"] = found["versions"] or {"extension": node.get("version"), "firmware": node.get("firmware")}
        missing.append({"gateway": node["name"], "part": "latest events",
                        "why": "Only the events that were copied from this gateway earlier are included."})  # fmt: skip
    if isinstance(found["journal"], dict) and not found["journal"].get("systemd"):
        missing.append({"gateway": node["name"], "part": "systemd journal", "why": NO_JOURNAL})
    return found


def _part(call: Callable[..., Json], part: str, peer: bool) -> object:
    return call("support_part", part=part, peer=peer)["content"]


def _events(call: Callable[..., Json], peer: bool) -> list[Json]:
    events: list[Json] = []
    for _ in range(MAX_PAGES):
        page = call("support_part", part="events", peer=peer, after=events[-1]["id"] if events else 0)["content"]
        if not page:
            break
        events += page
    return events


def _graphs(call: Callable[..., Json], name: str, missing: list[Json]) -> Json | None:
    try:
        return {span: call("graphs", span=span) for span in ("day", "month")}
    except ClusterError as error:
        missing.append({"gateway": name, "part": "graphs", "why": f"{error.message} {error.remedy}".strip()})
        return None
