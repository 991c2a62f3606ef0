"""Assembles the support file from the parts of both agents. It runs in the web app and on the command line."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime

from flask import current_app

from ..errors import AgentUnavailable, ClusterError
from ..extension import state
from ..linux.clock import wall_time
from ..settings.redaction import redacted, secrets_in
from ..values import Json
from . import machine
from .config import SUPPORT_PARTS

#: The other gateway is not asked for further parts after this time, s. A web worker must not be held for long.
PEER_TIMEOUT_S = 12.0
#: Most pages of one gateway's events.
MAX_PAGES = 40
NO_JOURNAL = (
    "The systemd journal is missing, because the agent cannot read it. The agent's own last log lines since its start "
    "are included; those of its workers are not. To add the journal, run on this gateway as root: "
    "journalctl -u hsmx-cluster-agent -n 3000"
)
UNREAD_JOURNAL = (
    "The agent does not answer, and the systemd journal is empty or may not be read by this user. To add the journal, "
    "run on this gateway as root: journalctl -u hsmx-cluster-agent -n 3000"
)
NO_PEER = "Only this gateway's agent can ask it. If there is another gateway, download its own support file, too."
NOTE = "Passwords, keys, tokens, pairing codes, rows' values and the paths of URLs are replaced by [redacted]."
NOT_SEARCHED = "Without the agent, the journal could not be searched for the passwords of the cluster settings."


def file_name() -> str:
    return f"cluster-support-{datetime.now(UTC):%Y%m%d-%H%M%S}.json"


class _Agent:
    """Asks the agent until it fails. An agent that hangs would make each further part wait for its timeout."""

    def __init__(self, call: Callable[..., Json]) -> None:
        self._call = call
        self.failure: ClusterError | None = None

    def __call__(self, verb: str, **arguments: object) -> Json:
        if self.failure:
            raise self.failure
        try:
            return self._call(verb, **arguments)
        except ClusterError as error:
            # An agent that cannot read its node store refuses every verb.
            self.failure = error if verb == "status" or isinstance(error, AgentUnavailable) else None
            raise


def collect(call: Callable[..., Json]) -> Json:
    """Return the content of the support file. ``missing`` names each part that it lacks, and why."""
    agent = _Agent(call)
    missing = list[Json]()
    try:
        status = agent("status")
    except ClusterError:
        status = {"node": {"name": state().config.node_name, "id": ""}, "peer": None}
        missing.append({"gateway": "the other gateway", "part": "everything", "why": NO_PEER})
    name = status["node"]["name"]
    nodes = [(status["node"], False), *([(status["peer"], True)] if status["peer"] else [])]
    found = {
        "format": 1,
        "created_at": wall_time("seconds"),
        "created_on": name,
        "note": NOTE,
        "agent_error": None,
        "missing": missing,
        "gateways": [_gateway(agent, node, peer, missing) for node, peer in nodes],
        "graphs": _graphs(agent, name, missing),
    }
    if agent.failure:
        _add_without_agent(found, agent.failure)
    return found


def _add_without_agent(found: Json, failure: ClusterError) -> None:
    """Add the agent's error, and those missing parts of this gateway that this process can read itself."""
    own = found["gateways"][0]
    secrets = _secrets()
    added = {}
    if own["versions"] is None:
        added["versions"] = redacted(machine.versions(_firmware()), secrets)
    if own["journal"] is None and (lines := machine.journal()):
        added["journal"] = {"systemd": redacted(lines, secrets), "agent": []}
        found["note"] += f" {NOT_SEARCHED}"
    own |= added
    found["agent_error"] = redacted(failure.as_dict(), secrets)
    missing = [gap for gap in found["missing"] if gap["gateway"] != own["name"] or gap["part"] not in added]
    for gap in missing:
        if (gap["gateway"], gap["part"]) == (own["name"], "journal"):
            gap["why"] = UNREAD_JOURNAL
    found["missing"] = redacted(missing, secrets)


def _firmware() -> str:
    try:
        return state().config.firmware()
    except ClusterError as error:  # this may be why the agent does not start
        return error.message


def _secrets() -> set[str]:
    """Return the secrets of the app's configuration. The journal may quote them, if the app failed to load."""
    config = {key: value for key, value in current_app.config.items() if isinstance(value, str)}
    found = secrets_in([config, {"secret": current_app.secret_key}])
    with suppress(ClusterError):
        found |= secrets_in(state().database_url())
    return found


def _gateway(call: Callable[..., Json], node: Json, peer: bool, missing: list[Json]) -> Json:
    found: Json = {"name": node["name"], "node_id": node["id"], **dict.fromkeys(SUPPORT_PARTS)}
    deadline = time.monotonic() + PEER_TIMEOUT_S
    why = ""
    for part in SUPPORT_PARTS:
        if part == "events" or not (peer and time.monotonic() > deadline):
            try:
                found[part] = _events(call, peer) if part == "events" else _part(call, part, peer)
            except ClusterError as error:
                why = f"{error.message} {error.remedy}".strip()
        if found[part] is None:
            missing.append({"gateway": node["name"], "part": part, "why": why or "The gateway answered too slowly."})
    if peer and found["status"] is None:
        found["versions"] = found["versions"] or {"extension": node.get("version"), "firmware": node.get("firmware")}
    if peer and found["status"] is None and found["events"] is not None:
        missing.append(
            {
                "gateway": node["name"],
                "part": "latest events",
                "why": "Only the events that were copied from this gateway earlier are included.",
            }
        )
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
