"""Collects alarms and events in the agent, and decides which gateway sends the notification.

The active gateway notifies for both. The passive one forwards its notices and gets the history back, so that a failover
repeats nothing. It notifies directly if it hears no active gateway or cannot forward.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm, AlarmRegistry
from ..core.health.status import provides
from ..core.rpc.dispatch import handles
from ..errors import ClusterError, RequestRefused, cause_of
from ..linux.clock import boot_time_s, wall_time
from ..peer.rpc import PeerRPC
from ..sentence import Sentence, joined, restored, with_keys
from ..values import Json
from . import api, policy
from .config import Target
from .message import Message, Notice, clean
from .policy import Limits, TargetState
from .sender import SenderProcess
from .state import StateFile

#: Key prefixes of alarms that both gateways raise for one cause. They are notified once.
SHARED = (
    "path_",
    "loss_",
    "settings_conflict",
    "settings_unfit",
    "scopes_differ",
    "quarantine_",
    "conflict_",
    "joining",
    "mtu_",
    "settings_undelivered",
)
#: Events that are notified although their severity is only info.
NOTIFIED = ("active", "joined", "left", "replaced", "maintenance", "copy_done")
#: Events that are covered by an alarm, or by the peer's event *active*.
COVERED = (
    "alarm_",
    "degraded",
    "data_stale",
    "hold",
    "wait",
    "conflict",
    "clone",
    "peer_lost",
    "settings_conflict",
    "apply_failed",
    "foreign_machine",
    "passive",
    "quarantined",
    "follow_failed",
    "stall",
    "late",
    "pairing_attempt",
    "settings_pending",
    "settings_refused",
    "preflight",
    "was_replaced",
    "terms_used_up",
)
#: The fields of an alarm in a report.
_REPORTED = ("ident", "gateway", "key", "severity", "text", "remedy")
#: Limit on the alarms in one report.
MAX_REPORTED = 200
#: A passive gateway that is not ready is an alarm after this time, s.
NOT_READY_S = 60.0
log = logging.getLogger(__name__)
LOOK_INTERVAL_S = 3.0
#: ... where there is no target.
IDLE_INTERVAL_S = 10.0
#: A passive gateway reports at least this often, s.
HAND_OVER_INTERVAL_S = 30.0
#: How long its report is valid, s.
REPORT_VALID_S = 90.0
#: A passive gateway notifies directly after failing to forward for this long, s.
ALONE_AFTER_S = 15.0
#: Messages that are on their way at once.
MAX_SENDING = 3
#: Events that are looked at after a restart.
MAX_EVENTS = 100
#: How many ids of the peer's notices are remembered.
MAX_TAKEN = 1000
#: Failures in a row after which that is an alarm of its own.
FAILURES_SHOWN = 3


def collect_alarms(rows: Iterable[Mapping[str, Any]], node: str, other: str, gateway: str) -> dict[str, Notice]:
    """Return alarms as notices, by identity.

    :param node: id of the gateway that raises them; ``gateway``: its name.
    :param other: id of its peer; empty if there is none.
    :raises KeyError, TypeError: a row is malformed.
    """
    found = {}
    for row in list(rows)[:MAX_REPORTED]:
        key = clean(row["key"])
        severity = "critical" if row["severity"] == "critical" else "warning"
        ident = identity(key, node, other)
        found[ident] = Notice("raised", ident, key, gateway, severity, clean(row["text"]), clean(row["remedy"]))
    return found


def identity(key: str, node: str, other: str) -> str:
    """Return an alarm's identity, which is equal on both gateways. One gateway's alarm ends in ``@`` and its id."""
    if key.startswith(SHARED):
        return key
    if key.startswith("peer_"):  # relayed from the peer
        return f"{key.removeprefix('peer_')}@{other}"
    return f"{key}@{node}"


def events(rows: Iterable[Mapping[str, Any]], gateway: str) -> list[Notice]:
    """Return the notices for recorded events.

    :param rows: of the verb ``events``.
    """
    return [
        Notice(
            "event",
            f"event_{gateway}_{row['id']}",
            clean(row["kind"]),
            gateway,
            "warning" if row["kind"] == "active" else row["severity"],
            clean(row["text"]),
            at=clean(row["at"]),
            user=clean(row.get("user") or ""),
        ).named()
        for row in rows
        if row["kind"] in NOTIFIED or (row["severity"] != "info" and not row["kind"].startswith(COVERED))
    ]


def not_ready(status: Mapping[str, Any]) -> Alarm | None:
    """Return the alarm that a failover would not work, if it would not and no other alarm says so."""
    explained = (
        any(alarm["severity"] == "critical" for alarm in status["alarms"]) or status["node"]["maintenance_left_s"]
    )
    if status["node"]["role"] != "active" or status["peer"] is None or status["readiness"]["ready"] or explained:
        return None
    if status["peer"].get("maintenance"):
        return None
    reasons = joined(status["readiness"]["reasons"])
    return Alarm(
        "not_ready",
        "warning",
        Sentence("A failover would not work now: %(reasons)s", reasons=reasons),
        Sentence("See the cluster's status page."),
    )


class NotifyManager(Manager):
    """Collects, decides and sends. Its job never waits for a server.

    :param status: returns node, peer, readiness and alarms as the verb ``status`` has them.
    :param send: starts to send a message; replaced in tests.
    """

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        status: Callable[[], Json],
        send: Callable[[Target, Message], SenderProcess] = SenderProcess,
    ) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._status = status
        self._send = send
        self._lock = threading.RLock()
        self._memory = StateFile.load(cluster.config.state_dir)
        self._sending: dict[str, SenderProcess] = {}
        self._matched: dict[str, Target] = {}
        self._events: list[Notice] = []
        self._recorded = -1
        self._taken: dict[str, None] = {}
        self._peer_report: tuple[float, str, dict[str, Notice]] | None = None
        self._handed: tuple[float, list[Notice]] = (0.0, [])
        self._started_at = self._in_step_at = boot_time_s()
        self._not_ready = AlarmRegistry()
        self.speaks = False
        rpc.handle("news", self._on_news)

    def periodic_jobs(self) -> Periodic:
        return {"notifications": (lambda: LOOK_INTERVAL_S if self.targets() else IDLE_INTERVAL_S, self.look)}

    def targets(self) -> dict[str, Target]:
        """Return the targets in force that are switched on, by name."""
        revision_state = self._cluster.revision_state()
        return (
            {target.name: target for target in revision_state.applied.settings.notify if target.enabled}
            if revision_state
            else {}
        )

    # -- the job ----------------------------------------------------------------------------------------------

    def look(self) -> str:
        """Collect alarms and events, send or forward them, and check on running senders."""
        targets = self.targets()
        with self._lock:
            self._match(targets)
            self._gather_results()
            self._send_put_off(targets)
        if not targets:
            self._skip_events()
            return "no targets"
        status = self._status()
        own = self._own_alarms(status)
        self._take_up_events()
        if self._follows(status) and self._hand_over(own):
            self.speaks = False
            return "forwarded to the active gateway"
        now = boot_time_s()
        self.speaks = status["node"]["role"] == "active" or now - self._in_step_at >= ALONE_AFTER_S
        if not self.speaks:
            return "waiting for the active gateway"
        with self._lock:
            self._speak(targets, own, status, now)
            self._memory.save()
            queued = sum(len(state.waiting) for state in self._states().values())
            return f"{len(self._sending)} sending, {queued} queued"

    def _states(self) -> dict[str, TargetState]:
        return self._memory.targets

    def _match(self, targets: dict[str, Target]) -> None:
        """Keep exactly one state for each target."""
        states = self._states()
        for name in [name for name in states if name not in targets]:
            del states[name]
            if name in self._sending:
                self._sending.pop(name).end()
        for name, target in targets.items():
            state = states.setdefault(name, TargetState())
            if self._matched.get(name, target) != target:  # it may have been corrected: the next message shows
                state.flaw = ""
                state.next_at = 0.0
        self._matched = targets

    def _own_alarms(self, status: Json) -> dict[str, Notice]:
        now = boot_time_s()
        rows = list(status["alarms"])
        unready = not_ready(status)
        self._not_ready.update([unready] if unready else [], now)
        if unready and self._not_ready.age_s(unready.key, now) >= NOT_READY_S:
            rows.append(unready.as_dict())
        other = status["peer"]["id"] if status["peer"] else ""
        return collect_alarms(rows, self._cluster.node_id, other, self._cluster.config.node_name)

    def _take_up_events(self) -> None:
        memory = self._memory
        recorded = self._cluster.store.recorded
        if recorded == self._recorded:
            return
        self._recorded, rows = recorded, self._cluster.store.events(MAX_EVENTS)
        newest = rows[0]["id"] if rows else 0
        if memory.seen is not None and newest > memory.seen:
            fresh = [row for row in reversed(rows) if row["id"] > (memory.seen or 0)]
            self._events = [*self._events, *events(fresh, self._cluster.config.node_name)][-MAX_EVENTS:]
        memory.seen = newest

    def _skip_events(self) -> None:
        if self._memory.seen is not None:  # a target that is added later gets no old events
            self._memory.seen = None
            self._events = []
            self._recorded = -1
            self._memory.save()

    # -- sending ------------------------------------------------------------------------------------------------

    def _speak(self, targets: dict[str, Target], own: dict[str, Notice], status: Json, now: float) -> None:
        reported, unseen = self._others_alarms(status, now)
        heard = {**reported, **own}
        wall = wall_time()
        grace = now - self._started_at < policy.GRACE_S
        known = {self._cluster.node_id, *unseen, *([status["peer"]["id"]] if status["peer"] else [])}
        for name, target in targets.items():
            state = self._states()[name]
            limits = limits_of(target)
            nodes = {ident.rpartition("@")[2] for ident in state.histories if "@" in ident}
            state.tell(self._events, now, limits)
            others = {ident: alarm for ident, alarm in heard.items() if alarm.key != f"notify_{name}"}
            state.hear(others, now, wall, limits, unseen=unseen, gone=nodes - known, grace=grace)
            due = state.due(now)
            if due and self._may_send(name):
                self._begin(name, target, due, wall)
        self._events = []

    def _others_alarms(self, status: Json, now: float) -> tuple[dict[str, Notice], set[str]]:
        """Return the peer's alarms, and its id if they are unknown at present."""
        peer = status["peer"]["id"] if status["peer"] else ""
        if self._peer_report and self._peer_report[1] == peer and now - self._peer_report[0] < REPORT_VALID_S:
            return self._peer_report[2], set()
        return {}, {peer} if peer else set()

    def _may_send(self, name: str) -> bool:
        return name not in self._sending and len(self._sending) < MAX_SENDING

    def _send_put_off(self, targets: dict[str, Target]) -> None:
        """Retry deferred recipients. This runs in either role, because the peer does not know them."""
        now = boot_time_s()
        for name, target in targets.items():
            state = self._states()[name]
            due = next((deferred for deferred in state.put_off if deferred.next_at <= now), None)
            if due is None or state.due(now) or not self._may_send(name):  # unsent notices go first
                continue
            if recipients := tuple(recipient for recipient in due.recipients if recipient in target.recipients):
                self._begin(name, replace(target, recipients=recipients), due.news, wall_time())
            else:
                state.put_off.remove(due)

    def _begin(self, name: str, target: Target, news: tuple[Notice, ...], wall: str) -> None:
        try:
            self._sending[name] = self._send(target, self._message(news, wall, self._states()[name].dropped))
        except OSError as error:
            self._states()[name].failed(_not_started(error), boot_time_s())

    def _message(self, news: tuple[Notice, ...], wall: str, dropped: int = 0) -> Message:
        config = self._cluster.config
        settings = self._cluster.require_revision_state().applied.settings
        return Message(config.node_name, settings.cluster_id, wall, news, dropped, config.language, self._link())

    def _link(self) -> str:
        """Return the URL of the status page. While this gateway is not active, the virtual IP may be dead."""
        cluster = self._cluster
        config = cluster.config
        settings = cluster.require_revision_state().applied.settings
        addresses = [virtual_ip.address.ip for virtual_ip in settings.virtual_ips]
        link = settings.link("service")
        if cluster.role() != "active" and link is not None and cluster.node_id in link.ends:
            addresses.insert(0, link.ends[cluster.node_id].address.ip)
        if not addresses:
            return ""
        host = f"[{addresses[0]}]" if addresses[0].version == 6 else str(addresses[0])
        if config.https:
            origin = f"https://{host}:{config.https.rpartition(':')[2]}".removesuffix(":443")
        else:
            origin = f"http://{host}:{config.http_port}".removesuffix(":80")
        return origin + config.peer_path.removesuffix("peer")

    def _gather_results(self) -> None:
        for name, sending in list(self._sending.items()):
            if (result := sending.result()) is None:
                continue
            del self._sending[name]
            arrived, answer = result
            _take_result(self._states()[name], sending, arrived, answer)
            self._memory.save()
            if not arrived:
                log.info("Notification target %s was not reached: %s", name, answer)
            elif sending.flaw or sending.later:
                log.info("Notification target %s was reached in part: %s", name, answer)

    # -- forwarding ---------------------------------------------------------------------------------------------

    @staticmethod
    def _follows(status: Json) -> bool:
        peer = status["peer"]
        return status["node"]["role"] != "active" and peer is not None and peer["role"] == "active"

    def _hand_over(self, own: dict[str, Notice]) -> bool:
        """Forward notices to the active gateway and adopt its history; return False on failure."""
        now = boot_time_s()
        alarms = list(own.values())
        with self._lock:
            # Notices that are being sent from here would arrive twice.
            waiting = {name: state.hand_over() for name, state in self._states().items() if name not in self._sending}
            events = list(self._events)
            (handed_at, handed) = self._handed
        if alarms == handed and not events and not any(waiting.values()) and now - handed_at < HAND_OVER_INTERVAL_S:
            self._in_step_at = now
            return True
        report = with_keys(
            {
                "events": [notice.as_dict() for notice in events],
                "alarms": [{key: getattr(alarm, key) for key in _REPORTED} for alarm in alarms],
                "waiting": {name: [notice.as_dict() for notice in news] for name, news in waiting.items()},
            }
        )
        try:
            answer = self._rpc.ask("news", timeout_s=3.0, **report)
            histories = dict(answer["told"])
            with self._lock:
                self._events = [notice for notice in self._events if notice not in events]
                for name, state in self._states().items():
                    state.forget_waiting({notice.id for notice in waiting.get(name, ())})
                    state.adopt(histories.get(name, []), now)
                self._memory.save()
        except (ClusterError, KeyError, TypeError, ValueError, AttributeError) as error:
            log.debug("Notices could not be forwarded to the active gateway: %s", error)
            return False
        self._handed = (now, alarms)
        self._in_step_at = now
        self._peer_report = None
        return True

    def _on_news(self, sender: str, report: Json) -> Json:
        """Accept the passive gateway's notices, and return the history."""
        now = boot_time_s()
        targets = self.targets()
        if self._cluster.role() != "active":
            raise RequestRefused(Sentence("This gateway is not active."), Sentence("Send the notifications directly."))
        try:
            report = restored(report, report.get("sentences"))
            other = self._cluster.node_id
            peer = self._cluster.require_revision_state().applied.settings.peer_of(other)
            alarms = collect_alarms(report["alarms"], sender, other, peer.name if peer else "")
            events = [Notice.from_dict(notice) for notice in list(report["events"])[:MAX_EVENTS]]
            waiting = {
                str(name): [Notice.from_dict(notice) for notice in list(news)[:MAX_EVENTS]]
                for name, news in list(dict(report["waiting"]).items())[:MAX_EVENTS]
            }
        except (KeyError, TypeError, ValueError, AttributeError):
            raise RequestRefused(Sentence("The forwarded notifications cannot be read.")) from None
        with self._lock:
            self._match(targets)
            self._peer_report = now, sender, alarms
            received = {notice.id for notices in (events, *waiting.values()) for notice in notices}
            new = received - self._taken.keys()  # they are repeated after a lost reply
            self._taken = dict.fromkeys([*self._taken, *new][-MAX_TAKEN:])
            for name, target in targets.items():
                fresh = [notice for notice in (*events, *waiting.get(name, ())) if notice.id in new]
                self._states()[name].tell(fresh, now, limits_of(target))
            self._memory.save()
            return {"told": {name: self._states()[name].history(now) for name in targets}}

    # -- verbs and status ---------------------------------------------------------------------------------------

    @handles(api.SendTestMessage)
    def send_test_message(self, request: api.SendTestMessage) -> Json:
        return self.test(request.name)

    def test(self, name: str) -> Json:
        """Send a test message from this gateway, and return what the server said.

        :raises RequestRefused: there is no such target, or nothing can be sent at all.
        """
        revision_state = self._cluster.require_revision_state()
        target = next(
            (candidate for candidate in revision_state.applied.settings.notify if candidate.name == name), None
        )
        if target is None:
            raise RequestRefused(
                Sentence("There is no notification target %(name)s.", name=f"{name:.40}"),
                Sentence("Check the list of targets."),
            )
        wall = wall_time()
        gateway = self._cluster.config.node_name
        text = Sentence("This is a test. Nothing is wrong.")
        notice = Notice("test", "test", "test", gateway, "info", text, at=wall).named()
        began = boot_time_s()
        try:
            sending = self._send(target, self._message((notice,), wall))
            arrived, answer = sending.wait()
        except OSError as error:
            raise RequestRefused(_not_started(error)) from None
        whole = arrived and not sending.flaw and not sending.later
        if arrived:
            with self._lock:  # the target is reachable again, so the back-off ends
                if (state := self._states().get(name)) is not None:
                    state.next_at = 0.0
                    if whole:
                        state.flaw = ""
        return {
            "delivered": whole,
            "answer": answer,
            "took_ms": round((boot_time_s() - began) * 1000),
            "gateway": gateway,
        }

    @provides(api.STATUS)
    def status(self) -> list[Json]:
        """Return how the enabled targets are, as seen from this gateway. If there are none, nobody is notified."""
        now = boot_time_s()
        targets = self.targets()
        speaks = self.speaks or self._cluster.role() == "active"
        with self._lock:
            states = {name: self._states().get(name) or TargetState() for name in targets}
            return [
                {
                    "name": name,
                    "waiting": len(state.waiting) + sum(len(deferred.news) for deferred in state.put_off),
                    "failures": state.failures,
                    "error": state.error or state.flaw,
                    "delivered_s": None if state.delivered_at is None else round(now - state.delivered_at, 1),
                    "next_s": max(0.0, round(state.next_at - now, 1)) if state.failures else None,
                    "speaks": speaks,
                }
                for name, state in states.items()
            ]

    def alarms(self) -> list[Alarm]:
        """Return which targets are not reached, or only in part."""
        with self._lock:
            return [
                Alarm(
                    f"notify_{name}",
                    "warning",
                    Sentence("Notifications to %(name)s are failing: %(error)s", name=name, error=state.error)
                    if state.failures >= FAILURES_SHOWN
                    else Sentence(
                        "Alarms may not reach every recipient of %(name)s: %(flaw)s", name=name, flaw=state.flaw
                    ),
                    Sentence("Test the target on the Notifications page."),
                )
                for name, state in self._states().items()
                if state.failures >= FAILURES_SHOWN or state.flaw
            ]

    def cancel(self) -> None:
        """Abort running senders. The next agent sends their messages again."""
        with self._lock:
            self._gather_results()  # so that delivered messages are not repeated
            for sending in self._sending.values():
                sending.end()
            self._sending = {}
            self._memory.save()


def _take_result(state: TargetState, sending: SenderProcess, arrived: bool, answer: str) -> None:
    now = boot_time_s()
    news = sending.message.news
    if again := next((deferred for deferred in state.put_off if deferred.news == news), None):
        state.put_off.remove(again)
        state.flaw = sending.flaw or state.flaw
        if left := (sending.later if arrived else again.recipients):
            state.try_later(news, left, answer, now, again.attempts + 1)
    elif not arrived and not sending.sent:
        state.failed(answer, now)
    else:
        news = tuple(notice for notice in news if arrived or notice.id in sending.sent)
        state.delivered(news, now, wall_time())
        if sending.flaw or not sending.later:  # a deferred recipient is not known to be reachable
            state.flaw = sending.flaw
        if sending.later:
            state.try_later(news, sending.later, answer, now)


def _not_started(error: OSError) -> str:
    return Sentence("The sending process cannot be started: %(why)s.", why=cause_of(error))


def limits_of(target: Target) -> Limits:
    return Limits(target.least, target.repeat_min * 60.0, target.remind_h * 3600.0)
