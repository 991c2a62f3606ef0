"""Tells a silence that began together with a fault from a quiet night.

Guests behind a hung switch do not fail visibly: nothing of them arrives.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from ..health.alarms import Alarm
from ..health.last_served import LastServed
from ..health.snapshot import Snapshot
from ..health.verdict import OBSERVATION_LAG_S
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from .manager import Manager
from .part import AgentCore, AgentPart
from .peer_maintenance import PeerMaintenance

#: A silence began together with a fault if a guest was served at most this many seconds before it.
TOGETHER_S = 60.0
#: Busy guests show within this many seconds that a fault has not cut them off.
MIN_SILENCE_S = 4.0
#: A trial or a return leaves a doubt for this many seconds. Guests who still try raise another alarm by then.
TRIAL_DOUBT_S = 60.0


class SilenceMonitor(AgentPart, Manager):
    """Raises the active gateway's alarm about guests who have not been served since a fault."""

    def __init__(self, core: AgentCore, last_served: LastServed, peer_maintenance: PeerMaintenance) -> None:
        super().__init__(core)
        self._last_served = last_served
        self._peer_maintenance = peer_maintenance

    def alarms(self) -> Iterator[Alarm]:
        if self._heartbeat.role != "active":
            return
        now = boot_time_s()
        snapshot = self._heartbeat.snapshot()
        path = snapshot["guest_path"]
        if path is None or path["served_s"] is None:
            return
        self._last_served.record(path, now)
        last_served_s = self._last_served.add_to(path, now)["last_served_s"]
        on_trial = snapshot["unanswered_by_peer"] if snapshot["node"]["since_s"] < TRIAL_DOUBT_S else []
        for port in path["ports"]:
            served_s = path["served_s"].get(port, math.inf)
            parted_s = _measure_parting(snapshot, port)
            was_in_use = last_served_s.get(port, math.inf) < parted_s + TOGETHER_S
            is_silent = parted_s >= MIN_SILENCE_S and served_s >= parted_s - OBSERVATION_LAG_S
            is_proven = port in path["served_s"]
            if was_in_use and is_silent and not (is_proven and self._is_due_to_spare(snapshot, port)):
                yield _build_parting_alarm(port)
            elif port in on_trial and not is_proven:
                yield _build_trial_alarm(port)

    def _is_due_to_spare(self, snapshot: Snapshot, port: str) -> bool:
        """Return whether the passive gateway is unheard for a known reason, which costs guests nothing."""
        peer = self._peer_maintenance.amend_peer_status(snapshot["peer"])
        is_away = peer is not None and peer["maintenance"] and peer["role"] == "unknown"
        return is_away or any(alarm["key"] in ("restart", f"peer_carrier_{port}") for alarm in snapshot["alarms"])


def _measure_parting(snapshot: Snapshot, port: str) -> float:
    """Return for how many seconds the other gateway has been lost on a port; 0 if it is not."""
    links = [link for link in snapshot["paths"] if link["port"] == port]
    if {link["state"] for link in links} != {"down"}:
        return 0.0
    return min((link["heard_ms"] or math.inf) / 1000 for link in links)


def _build_parting_alarm(port: str) -> Alarm:
    text = Sentence(
        "The gateways have lost each other on %(port)s, and the guests there have fallen silent.", port=port
    )
    remedy = Sentence("Try a guest's device. If it is offline, check the guest switch and its VLANs, or restart it.")
    return Alarm("silence_*", "warning", text, remedy, subject=port)


def _build_trial_alarm(port: str) -> Alarm:
    text = Sentence("Guests on %(port)s got no answer before the failover, and none has been served since.", port=port)
    remedy = Sentence("Try a guest's device. If it is offline, check the modem, and ask the provider.")
    return Alarm("silence_*", "warning", text, remedy, subject=port)
