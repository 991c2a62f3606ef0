"""Raises an alarm if guests' traffic stopped at the time of a fault. It never moves the role.

Guests behind a hung switch cause no errors: their packets just don't arrive, as on a quiet night. So a guest port on
which nobody is served (gets an answer from the internet) is suspicious only after one of three events:

- The peer's heartbeats stopped arriving on that port while guests were using it.
- This gateway took over because those guests got no answers from the peer.
- A hard fault that cut off all guests, such as a lost carrier on the uplink, has just ended.
"""

import math
from collections.abc import Iterator, Mapping

from ..decision import reasons
from ..health.alarm_kinds import identify
from ..health.alarms import Alarm
from ..health.last_served import JUST_NOW_S, LastServed
from ..health.snapshot import Snapshot
from ..health.status import GuestPathStatus
from ..health.verdict import OBSERVATION_LAG_S, find_trouble
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from .manager import Manager
from .part import AgentCore, AgentPart
from .peer_maintenance import PeerMaintenance

#: A silence began together with a fault if a guest was served at most this many seconds before it.
TOGETHER_S = 60.0
#: A shorter silence, in seconds, raises no alarm: guests need this long to show that they are still online.
MIN_SILENCE_S = 4.0
#: A silence of this many seconds is critical.
CRITICAL_SILENCE_S = 45.0
#: For this many seconds after a trial failover, a rollback or a repair, silence counts as a suspected fault. By then,
#: guests who keep trying in vain have raised another alarm.
SUSPICION_S = 60.0
_CHECK_LINE = Sentence("Try a guest's device. If it is offline, check the modem, and ask the provider.")


class SilenceMonitor(AgentPart, Manager):
    """Raises the active gateway's alarm about guests who have not been served since a fault."""

    def __init__(self, core: AgentCore, last_served: LastServed, peer_maintenance: PeerMaintenance) -> None:
        super().__init__(core)
        self._last_served = last_served
        self._peer_maintenance = peer_maintenance
        #: When a hard fault was last seen to cut off all guests, and when it began, in seconds on the boot clock.
        self._cut_off_at = -math.inf
        self._cut_off_since = -math.inf

    def alarms(self) -> Iterator[Alarm]:
        if self._heartbeat.role != "active" and not self._heartbeat.alarms():
            return
        now = boot_time_s()
        snapshot = self._heartbeat.snapshot()
        path = snapshot["guest_path"]
        if path is None:
            return
        self._last_served.record(path, now)
        last_served_s = self._last_served.add_to(path, now)["last_served_s"]
        served_at = {port: now - ago_s for port, ago_s in last_served_s.items()}
        repaired = self._follow_outage(_measure_outage(snapshot, path), served_at, now)
        # A passive gateway raises no alarm. It tracks the outage above, because the repair may make it active.
        if path["served_s"] is None:
            return
        on_trial = snapshot["unanswered_by_peer"] if snapshot["node"]["since_s"] < SUSPICION_S else []
        # A restarted agent continues its term, but has forgotten which ports it served. The peer's report has them.
        is_resumed = reasons.get_code(snapshot["node"]["why"]) == reasons.RESUMED.code
        served_in_term_s = last_served_s if is_resumed else path["served_s"]
        for port in path["ports"]:
            served_s = served_in_term_s.get(port, math.inf)
            link_down_s = _measure_link_loss(snapshot, port)
            was_in_use = last_served_s.get(port, math.inf) < link_down_s + TOGETHER_S
            is_silent = link_down_s >= MIN_SILENCE_S and served_s >= link_down_s - OBSERVATION_LAG_S
            is_proven = port in served_in_term_s
            if was_in_use and is_silent and not (is_proven and self._is_link_loss_harmless(snapshot, port)):
                is_lasting = CRITICAL_SILENCE_S <= link_down_s < last_served_s[port] + JUST_NOW_S
                yield _build_link_loss_alarm(port, "critical" if is_lasting else "warning")
            elif port in on_trial and not is_proven:
                yield _build_trial_alarm(port)
            elif port in repaired:
                yield _build_repair_alarm(port)

    def _follow_outage(self, outage_s: float | None, served_at: Mapping[str, float], now: float) -> list[str]:
        """Track an outage. After its end, return the ports that were in use, until any guest is served again.

        The end of the fault proves little, because a modem has a carrier before it is connected to the provider.
        """
        is_answered = any(at > self._cut_off_since + OBSERVATION_LAG_S for at in served_at.values())
        is_over = is_answered or now - self._cut_off_at >= SUSPICION_S
        if outage_s is not None:
            if is_over:
                self._cut_off_since = now - outage_s
            self._cut_off_at = now
            return []
        return [] if is_over else [port for port, at in served_at.items() if at > self._cut_off_since - TOGETHER_S]

    def _is_link_loss_harmless(self, snapshot: Snapshot, port: str) -> bool:
        """Return whether the peer is silent for a harmless reason: its maintenance, or its own unplugged cable."""
        peer = self._peer_maintenance.amend_peer_status(snapshot["peer"])
        is_away = peer is not None and peer["maintenance"] and peer["role"] == "unknown"
        return is_away or any(alarm["key"] == f"peer_carrier_{port}" for alarm in snapshot["alarms"])


def _measure_outage(snapshot: Snapshot, path: GuestPathStatus) -> float | None:
    """Return for how many seconds a hard fault has cut off all guests; None if none does."""
    alarms = snapshot["alarms"]
    if snapshot["node"]["role"] != "active" and not any(alarm["key"].startswith("peer_carrier_") for alarm in alarms):
        return None
    trouble = find_trouble({alarm["key"]: alarm for alarm in alarms if not identify(alarm["key"]).of_peer}, path)
    return trouble[1]["since_s"] if trouble and trouble[0] == "offline" else None


def _measure_link_loss(snapshot: Snapshot, port: str) -> float:
    """Return for how many seconds no heartbeat has arrived on a port; 0 if its link is up, or an agent restarts."""
    links = [link for link in snapshot["paths"] if link["port"] == port]
    if {link["state"] for link in links} != {"down"}:
        return 0.0
    link_down_s = min((link["heard_ms"] or math.inf) / 1000 for link in links)
    restart_s = next((alarm["since_s"] for alarm in snapshot["alarms"] if alarm["key"] == "restart"), -math.inf)
    return link_down_s if link_down_s > restart_s + MIN_SILENCE_S else 0.0


def _build_link_loss_alarm(port: str, severity: str) -> Alarm:
    text = Sentence(
        "The gateways have lost each other on %(port)s, and the guests there have fallen silent.", port=port
    )
    remedy = Sentence("Try a guest's device. If it is offline, check the guest switch and its VLANs, or restart it.")
    return Alarm("silence_*", severity, text, remedy, subject=port)


def _build_repair_alarm(port: str) -> Alarm:
    text = Sentence("Guests on %(port)s were cut off a moment ago, and none has been served since.", port=port)
    return Alarm("silence_*", "warning", text, _CHECK_LINE, subject=port)


def _build_trial_alarm(port: str) -> Alarm:
    text = Sentence("Guests on %(port)s got no answer before the failover, and none has been served since.", port=port)
    return Alarm("silence_*", "warning", text, _CHECK_LINE, subject=port)
