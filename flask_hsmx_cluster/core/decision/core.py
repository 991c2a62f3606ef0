"""The decision core of one gateway: events in, effects out.

The agent's heartbeat loop calls ``handle()`` with each event, and ``wake()`` at the time that ``deadline()`` names.
Both return effects, which the loop performs in order. The core itself does no input or output, so a simulation can run
it.

This file wires the parts together, and has the two changes of role: ``claim()`` and ``step_down()``. :mod:`.active` and
:mod:`.passive` decide when to call them. ``README.md`` has a map of all parts.
"""

from collections.abc import Mapping

from ..i18n.sentence import Sentence
from . import events, reasons
from .active import Active
from .announcements import Announcements
from .arbiter import Arbiter
from .commit_mode import CommitMode
from .comparison import HealthComparison
from .events import Effect, Event, ProbeAddresses, Send
from .evidence import PathEvidence, PortEvidence
from .failback import Failback
from .failover_history import FailoverHistory
from .fault_rules import FaultRules
from .graceful_restart import Restart
from .guest_ports import GuestPorts
from .handback import Handback
from .lease_length import LeaseLength
from .model import (
    NEVER,
    REFUSED,
    CauseKind,
    HandoverReason,
    Heartbeat,
    MessageType,
    Phase,
    Plan,
    PortInfo,
    PortReport,
    Role,
    Start,
    Term,
)
from .newest_data import NewestData
from .own_stall import OwnStall
from .passive import Passive
from .peer_restart import PeerRestart
from .port_monitor import PortMonitor
from .questions import Questions
from .stalls import StallTracker
from .state import GatewayState
from .suspicions import Suspicions
from .takeover import Takeover
from .term_origin import Move
from .terms import Terms

#: With at least this many working paths, each heartbeat uses only half of them, alternately.
#: That saves a third of the agent's processor time, and each heartbeat still takes two independent paths.
SPREAD_PATHS = 4
#: A clone is another machine with this gateway's identity, such as a copied virtual machine.
#: It blocks claims for this many seconds after its last proof of life (hard case ``clones``).
CLONE_TIMEOUT_S = 5.0
#: Retry interval of a claim when the term counter is exhausted, in seconds.
CLAIM_RETRY_INTERVAL_S = 60.0


class Core(GatewayState):
    """One gateway's state with all the parts that decide on it. It routes each event, and acts on their results."""

    def __init__(self, plan: Plan, start: Start, began: float) -> None:
        super().__init__(plan, start, began)
        self.heartbeat_due = False  #: whether the current call of :meth:`wake` sends a heartbeat
        self._next_beat = began
        self._beats = 0
        self._peer_asked_at = self._clone_at = -NEVER

        # These parts observe and advise. Each reads the state, and the earlier parts that it is given.
        state: GatewayState = self
        self.terms = Terms(state)
        self.announcements = Announcements(state)
        self.port_monitor = PortMonitor(state)
        self.stalls = StallTracker(state)
        self.lease_length = LeaseLength(state)
        self.peer_restart = PeerRestart(state)
        self.guest_ports = GuestPorts(state)
        self.questions = Questions(state)
        self.suspicions = Suspicions(state, self.questions)
        self.arbiter = Arbiter(state, self.peer_restart)
        self.own_stall = OwnStall(state)
        self.commit_mode = CommitMode(state, self.arbiter, self.peer_restart, self.own_stall)
        self.newest = NewestData(state, self.commit_mode)
        self.history = FailoverHistory(state, self.guest_ports, self.suspicions)
        comparison = HealthComparison(state, self.guest_ports, self.suspicions)
        self.failback = Failback(state, self.guest_ports, self.commit_mode, self.questions)
        self.handback = Handback(state, comparison, self.history, self.newest)
        self.faults = FaultRules(state, comparison, self.history, self.newest, self.suspicions)

        # These parts change the role, and call each other through the core.
        self.takeover = Takeover(self)
        self.restart = Restart(self)
        self.active = Active(self)
        self.passive = Passive(self, self.boot_until, self.start.adopt)

        self.replan(self.plan, self.began)
        if self.start.claim:
            self.claim(reasons.CREATED, ())
        elif self.start.adopt is not None:
            self.passive.begin_probing(Sentence("its agent was restarted while the virtual IPs were still leased"))

    # Called by the agent ---------------------------------------------------------------------------------

    def replan(self, plan: Plan, now: float) -> None:
        """Apply new settings. Keep observations on remaining paths and ports, and drop those about a former peer."""
        former = self.plan
        self.plan = plan
        self.now = now
        self.arbiter.on_settings_applied()
        self.stalls.on_settings_applied()
        if (former.preferred, former.preferred_delay_s) != (plan.preferred, plan.preferred_delay_s):
            self.failback.reset()
        if former.peer != plan.peer:
            self._forget_peer()
        self.paths = {path.name: self.paths.get(path.name) or PathEvidence(path, now) for path in plan.paths}
        for path in plan.paths:
            self.paths[path.name].path = path
        self.ports = {name: self.ports.get(name) or PortEvidence(name, carrier_since=now) for name in plan.ports}
        # Health faults refer to ports by index, so they become invalid when the port list changes.
        if (former.ports, former.further_ports) != (plan.ports, plan.further_ports):
            self.health.forget((CauseKind.NO_CARRIER, CauseKind.UNSEEN, CauseKind.ENSLAVED, CauseKind.UNREACHABLE))
        if (former.ports, former.addresses) == (plan.ports, plan.addresses):
            self.compatible_revisions.add(plan.revision)
        else:
            self.compatible_revisions = {plan.revision}
            self.reset_probe_counts()
            self.passive.restart_probe_round()  # it used the old addresses
        self.active.renew_soon(plan.timing.renew_s)
        self._next_beat = min(self._next_beat, now + plan.timing.interval_s)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process one event and return its effects."""
        if self.restart.over:
            return []
        self._advance_to(now)
        match event:
            case events.HeartbeatReceived():
                self._on_heartbeat(event)
            case events.AddressSeen():
                self._on_address_seen(event)
            case events.OtherHostSeen():
                is_answer = self.questions.on_other_host(event)
                if not is_answer:
                    self.port_monitor.on_other_host(event)
            case events.CloneHeard():
                self._on_clone_heard(event)
            case events.ProbeNotSent():
                if port := self.ports.get(event.port):
                    port.record_unsent_probe(now)
            case events.Carrier():
                self._on_carrier(event)
            case events.AddressLeaseRenewed():
                self.active.on_lease_renewed(event)
            case events.HealthReport():
                self.health.report(event.cause, event.bad, now - event.age_s, event.has_grace)
                self.active.fail_over_for_fault()
            case events.UplinksFound():
                self.uplinks = event.ports
                self.questions.on_uplinks_found(event)
                self._update_carrier_faults()
            case events.TrafficObserved():
                self.suspicions.on_traffic(event)
                self.guest_ports.on_served(self.suspicions.served_ports())
            case events.PortsServed():
                self.guest_ports.on_served(event.ports)
            case events.GuestsChecked():
                self.suspicions.on_guests_checked(event)
            case events.Refused():
                self.active.on_addresses_refused(event)
            case events.FailoverRequested():
                self.active.on_failover_requested(event)
            case events.TakeOverRequested():
                self.passive.take_over(event)
            case events.AppChecked():
                self.app_works = event.works
                self.is_peer_app_down = event.is_peer_down
            case events.FailbackBlocked():
                self.failback.set_blocked(event.why)
            case events.SettingsExpected():
                self.stalls.expect_settings()
            case events.RestartRequested():
                self.restart.begin(event)
            case events.WriteLeaseExtended():
                self.restart.on_write_lease_extended(event)
            case events.MaintenanceSet():
                self._on_maintenance_set(event)
            case events.DatabasePromoted():
                self.takeover.on_database_promoted(event)
            case events.DatabaseWritesStopped():
                self.takeover.on_database_writes_stopped(event)
            case events.FollowerStateReported():
                self._on_follower_report(event)
            case events.DataCompared():
                self.newest.on_data_compared(event)
            case events.CopyCompleted():
                self.newest.on_copy_completed()
            case events.CommitModeChanged():
                self.commit_mode.on_commit_mode_set(event.on)
            case events.CommitProbeFinished():
                self.commit_mode.on_test_commit(event.waited)
            case events.ServicesReady():
                self.takeover.on_services_ready(event)
            case events.ArbiterAnswered():
                self._on_arbiter_reply(event)
            case events.TermsReserved():
                self.terms.on_terms_reserved_on_disk(event)
        return self._drain()

    def wake(self, now: float) -> list[Effect]:
        """Run the timers that are due. Call this at :meth:`deadline`, and after each batch of events."""
        if self.restart.over:
            return []
        self._advance_to(now)
        self.heartbeat_due = now >= self._next_beat
        if self.arbiter.use:
            if timeout := self.arbiter.find_timeout():
                self._on_arbiter_reply(timeout)
            if dismissal := self.arbiter.step():
                self.active.on_dismissed(dismissal)
        has_round_run_out = self.questions.step()
        if has_round_run_out:  # at slow heartbeats, the next one would come after the guaranteed time
            self._update_suspected_faults()
            self.active.fail_over_for_fault()
        if self.heartbeat_due:
            self._next_beat = max(self._next_beat + self.plan.timing.interval_s, now)
            self.port_monitor.step()
            self.faults.step()
            self._update_suspected_faults()
            self.history.step()
            if self.role is Role.PASSIVE and REFUSED in self.health.causes and now >= self.passive.yield_until:
                self.health.forget((REFUSED.kind,))  # the rejected addresses may be tried again
            self.active.fail_over_for_fault()
            self.active.fail_back_if_due()
            if self.role is Role.ACTIVE:
                self.active.settle_newest_data()
                self.active.renew_before_heartbeat()
            self._beats += 1
            self.emit(Send(MessageType.BEAT, self._select_heartbeat_paths()))
        if self.now >= self.takeover.timeout_at:
            self.takeover.on_timeout()
        if self.plan.data:
            self.commit_mode.step()
        if self.now >= self.restart.timeout_at:
            self.restart.on_write_lease_extended(events.WriteLeaseExtended(False))
        if self.active.handover:
            self.active.advance_handover(self.active.handover)
        if self.role is Role.ACTIVE:
            self.active.step()
        else:
            self.passive.step()
        return self._drain()

    def deadline(self) -> float:
        """Return the latest time at which :meth:`wake` must be called, in seconds on the boot clock.

        The time is never in the past. Otherwise work that a role change makes due would look like a stalled loop.
        """
        role: Active | Passive = self.active if self.role is Role.ACTIVE else self.passive
        handover = self.active.handover
        if self.restart.over:
            return NEVER
        handover_at = handover.next_at if handover else NEVER
        arbiter_at = self.arbiter.deadline() if self.arbiter.use else NEVER
        data_at = self.commit_mode.deadline() if self.plan.data else NEVER
        return max(
            self.now,
            min(
                self._next_beat,
                role.deadline(),
                handover_at,
                arbiter_at,
                data_at,
                self.questions.deadline(),
                self.takeover.timeout_at,
                self.restart.timeout_at,
            ),
        )

    def recover_from_stall(self, gap_s: float, now: float) -> list[Effect]:
        """Distrust all timers and listen again after the loop was frozen, starved or suspended.

        A valid lease is kept (hard case ``agent_restart``). A lapsed one is never renewed (hard case ``stalls``).
        """
        if self.restart.over:
            return []
        self._advance_to(now)
        timing = self.plan.timing
        self.passive.end_claim_attempt()
        self.active.end_handover(False, Sentence("This gateway's agent stalled during the failover"))
        self.log_event(
            "late",
            "warning",
            Sentence("This gateway's agent stalled for %(ms)s ms", ms=f"{gap_s * 1000:.0f}"),
            (Sentence("the agent resets its timers and waits for heartbeats before it acts"),),
        )
        if self.role is Role.ACTIVE:
            if self.renewed_at is None or self.is_lease_expired(now):
                self.step_down(Sentence("its lease expired while its agent was stalled"), Phase.LISTENING)
                self.passive.listen_for(max(3 * timing.pace_s, timing.lease_s / 2))
        else:
            self.phase = Phase.LISTENING
            self.passive.listen_for(max(self.passive.listen_until - self.now, 3 * timing.pace_s))
        self.passive.observe_peer_anew()
        self._next_beat = now
        self.newest.on_stall()
        self.lease_length.on_stall(gap_s)
        return self._drain()

    def beat(
        self,
        kind: MessageType,
        motive: HandoverReason = HandoverReason.REQUEST,
        port_info: Mapping[str, PortInfo] = {},
        forwards: bool = False,
    ) -> Heartbeat:
        """Build the next heartbeat from the state of each port (``port_info``) and of IP forwarding (``forwards``)."""
        holds = self.role is Role.ACTIVE and self.renewed_at is not None
        left_s = self.restart.remaining_lease_to_report_s(kind, self.renewed_at if holds else None)
        return Heartbeat(
            kind=kind,
            role=self.role,
            term=self.term,
            motive=HandoverReason.RESTART if self.restart.agreed else motive,
            listening=self.phase is Phase.LISTENING,
            maintenance=self.maintenance,
            served=self.role is Role.ACTIVE and self.has_served_guests() and not self.commit_mode.may_be_replaced(),
            synchronous=self.commit_mode.is_peer_in_sync() or self.newest.has_delivered,
            spread=kind is MessageType.BEAT and bool(self._select_heartbeat_paths()),
            forwards=forwards,
            lease_left_ms=int(left_s * 1000),
            position=self.newest.position,
            revision=self.plan.revision,
            arbiter=self.arbiter.use,
            causes=frozenset(self.health.causes),
            ports=tuple(
                [self._build_port_report(port, port_info.get(name), holds) for name, port in self.ports.items()]
            ),
            failed_takeover=self.active.is_rolling_back()
            if kind is MessageType.GRANT
            else self.history.failed_takeover,
        )

    def _build_port_report(self, port: PortEvidence, info: PortInfo | None, holds: bool) -> PortReport:
        passive = self.role is Role.PASSIVE
        hears_peer = port.hears_peer(self.now, self.plan.timing.path_down_s)
        silent = port.is_address_silent(hears_peer)
        has_answered = not port.was_silent and (port.answered_at or -NEVER) >= max(self.since, port.carrier_since)
        asked_hosts, host_answered = self.questions.report(port.port)
        return PortReport(
            info.mac if info else bytes(6),
            port.carrier,
            holds,
            port.hears_other_hosts(self.now),
            peer_seen=hears_peer,
            unseen=passive and silent and self.is_peer_fresh() and port.hears_guests_since_silence(self.now),
            answered=passive and not silent and has_answered,
            asked_hosts=asked_hosts,
            host_answered=host_answered,
        )

    # Events ---------------------------------------------------------------------------------------------

    def _advance_to(self, now: float) -> None:
        self.now = max(self.now, now)
        if self.now > self._next_beat and self.is_active() and self.commit_mode.is_peer_in_sync():
            self.own_stall.check(self._next_beat)

    def _on_heartbeat(self, event: events.HeartbeatReceived) -> None:
        beat = event.beat
        path = self.paths.get(event.path)
        if path is None:
            return
        if path.silent_s(self.now) > self.plan.timing.path_down_s:
            path.beats.clear()  # an outage does not count as packet loss
            self.announcements.on_link_back(path)
        if not event.stale:
            self._excuse_silence()
        every = (2 if beat.spread else 1) if beat.kind is MessageType.BEAT else 0
        path.record_message(self.now, event.rtt_s, every, self.plan.timing.interval_s)
        self.questions.on_heartbeat(path.path.port)
        self.port_monitor.on_heartbeat(path.path.port, beat)
        self.arbiter.on_heartbeat(beat.kind, event.echo_at)
        if beat.kind is MessageType.PROBE:
            self._peer_asked_at = self.now
            self.emit(Send(MessageType.ANSWER, (event.path,)))
        if event.stale:
            return  # the path works, but the message is a duplicate or was delayed, so its sender may be dead
        self.stalls.on_heartbeat(beat)
        if self.peer_lost and self.role is Role.ACTIVE:
            self.announcements.on_peer_back(beat)
        self.own_stall.on_heartbeat(event)
        if self.peer_at is None or self.now - self.peer_at > self.plan.timing.path_down_s / 2:
            self.contact_since = self.now
        self.peer_at = self.now
        self.lease_length.on_heartbeat()
        if beat.kind is MessageType.BEAT:
            self._align_next_heartbeat()
        before = self.peer
        self.peer = beat
        self.port_monitor.record_peer_macs()
        self.terms.observe(beat.term)
        if beat.revision not in self.compatible_revisions:  # the peer may have other addresses
            self.reset_probe_counts()
        if self.peer_lost:
            self.peer_lost = False
            self.log_event(
                "peer_back",
                "info",
                Sentence(
                    "Heartbeats from %(peer)s arrive again on %(path)s", peer=self.plan.peer_name, path=event.path
                ),
            )
        if self.restart.on_heartbeat(beat):
            return  # a shutdown notice is not a sign of life
        self.passive.stop_suspecting_peer_failure(event.path)
        self.newest.on_heartbeat(beat, before)
        if beat.role is Role.ACTIVE:
            self.peer_was_active = True
            self.peer_synchronous = beat.synchronous
            if self.role is Role.PASSIVE:
                self.commit_mode.on_following()
        self.passive.note_peer_role(beat, before)
        if self.role is Role.ACTIVE:
            if self.plan.data:
                self.commit_mode.switch_to_async_if_due()
            self.active.on_heartbeat(beat)
        else:
            self.passive.on_heartbeat(beat)

    def _excuse_silence(self) -> None:
        """Keep a silence on all paths out of the estimate of packet loss.

        At short heartbeat intervals a busy agent skips some heartbeats, and no cable is to blame for that.
        """
        timing = self.plan.timing
        if timing.is_quick and self.peer_at is not None and self.now - self.peer_at > timing.suspect_s:
            for path in self.paths.values():
                path.is_gap_excused = True

    def _on_address_seen(self, event: events.AddressSeen) -> None:
        """Handle an answer for a virtual IP. While the peer's MAC is unknown, any answer counts as the peer's."""
        port = self.ports.get(event.port)
        if port is None:
            return
        if event.mac == (self.peer_mac(event.port) or event.mac) and self.plan.peer:
            self.stalls.on_sign_of_life()
            port.answered(self.now)
            if self.role is Role.ACTIVE and self.active.handover is None and not self.passive.adopting:
                self.active.on_duplicate_address(port)
        else:
            self.port_monitor.on_address_conflict(port, event)

    def _on_carrier(self, event: events.Carrier) -> None:
        self.announcements.on_carrier(event)
        self.port_monitor.on_carrier(event)
        self._update_carrier_faults()
        if not event.up and any(path.direct and path.port == event.port for path in self.plan.paths):
            self.arbiter.on_carrier_lost()
            self.passive.on_direct_cable_down(event.port)

    def _update_carrier_faults(self) -> None:
        """Record lost carriers as health faults, and act on a change at once."""
        before = frozenset(self.health.causes)
        for cause, is_present in self.port_monitor.check_carriers().items():
            self.health.report(cause, is_present, self.now)
        if self.health.causes != before:
            self.send(MessageType.BEAT)
            self.active.fail_over_for_fault()

    def _update_suspected_faults(self) -> None:
        """Record suspected faults as health faults, so that the peer and the status pages learn of them."""
        for cause, is_present in self.suspicions.update(is_handing_over=self.active.handover is not None).items():
            self.health.report(cause, is_present, self.now)

    def _on_follower_report(self, event: events.FollowerStateReported) -> None:
        if self.is_active() and self.plan.peer:
            self.newest.on_follower_report(event.caught_up)
            self.commit_mode.on_follower_report(event, is_stopping_writes=self.takeover.is_stopping_writes)

    def _on_arbiter_reply(self, event: events.ArbiterAnswered) -> None:
        was_awaited = self.arbiter.on_reply(event)
        if was_awaited and self.role is Role.PASSIVE:
            self.passive.on_arbiter_reply()

    def _on_clone_heard(self, event: events.CloneHeard) -> None:
        if not self.is_clone_alive():
            self.log_event(
                "clone_alive",
                "critical",
                Sentence("Another machine with this gateway's identity is running"),
                (
                    Sentence("it answered this gateway's challenge on %(path)s", path=event.path),
                    Sentence(
                        "this gateway does not take over while the clone is running; if it is already active, "
                        "it stays active"
                    ),
                ),
            )
        self._clone_at = self.now

    def is_clone_alive(self) -> bool:
        """Return whether a clone was recently proven alive. It could claim at the same time."""
        return self.now - self._clone_at < CLONE_TIMEOUT_S

    def _on_maintenance_set(self, event: events.MaintenanceSet) -> None:
        if self.maintenance != event.on:
            self.maintenance = event.on
            self.log_event(
                "maintenance", "info", Sentence("Maintenance started") if event.on else Sentence("Maintenance ended")
            )
            self.send(MessageType.BEAT)

    # Used by the roles ----------------------------------------------------------------------------------

    def _enter_role(self, role: Role, phase: Phase, why: str) -> None:
        self.role = role
        self.phase = phase
        self.why = why
        self.since = self.now
        self.renewed_at = None
        self.passive.end_claim_attempt()
        self.active.stop_renewing()  # renewals start only when the addresses are claimed

    def step_down(
        self, why: str, phase: Phase, evidence: tuple[str, ...] = (), keep_handover: bool = False, cause: str = ""
    ) -> None:
        """Release the addresses and become passive. ``why``, ``evidence`` and ``cause`` go to the event log.

        :param keep_handover: this is a step of a handover, which goes on with the grant.
        """
        self.takeover.release()
        self.arbiter.leave()
        self._enter_role(Role.PASSIVE, phase, why)
        self.passive.observe_peer_anew()
        if not keep_handover:
            self.active.end_handover(False, Sentence("This gateway became passive: %(why)s", why=why))
        self.reset_probe_counts()
        self.log_event(
            "passive",
            "warning" if not keep_handover else "info",
            Sentence("Became passive: %(why)s", why=why),
            evidence,
            reasons.get_code(why),
            cause,
        )
        if not keep_handover:
            self.send(MessageType.BEAT)

    def reset_probe_counts(self) -> None:
        """Discard unanswered probes: they say nothing about the peer's present state."""
        for port in self.ports.values():
            port.reset_probe_count()

    def claim(
        self,
        why: str,
        evidence: tuple[str, ...],
        term: Term | None = None,
        after_lease_wait: bool = False,
        released: bool = False,
        grant: Heartbeat | None = None,
    ) -> None:
        """Become active. ``why`` and ``evidence`` go to the event log.

        :param term: the term to resume after a restart of the agent; None starts a new one.
        :param after_lease_wait: this gateway has waited for the silent peer's address lease to end.
        :param released: the peer stopped its active-only services before it handed over.
        :param grant: the message with which the peer has handed the role over, if it has.
        """
        if term is None and self.terms.is_exhausted():
            self._refuse_claim()
            return
        self._enter_role(Role.ACTIVE, Phase.LEADING, why)
        self.term = term = term or self.terms.allocate()
        self.active.end_handover(False, Sentence("This gateway became active again: %(why)s", why=why))
        self.served_since = self.now
        if term != self.start.adopt:
            self.failback.on_term_started(grant.motive if grant else None)
        self.health.forget((CauseKind.UNSEEN, CauseKind.UNREACHABLE))
        self.suspicions.reset()
        self.questions.on_claim()
        self.origin = self.history.on_term_started(grant, resumed=term == self.start.adopt)
        self.newest.on_claim(grant)
        self.commit_mode.on_claim(grant, has_newest_data=not (self.newest.behind or self.newest.writes_wait()))
        self.active.on_claim(after_lease_wait)
        # After a wait for the peer's lease, the peer's services have stopped: none outlives its agent that long.
        released = released or after_lease_wait or not self.plan.peer
        self.takeover.take_over(released, after_fault=self.origin.move is Move.HARD_FAULT)
        self.send(MessageType.BEAT)
        self.log_event(
            "active",
            "info",
            Sentence("Became active in term %(term)s: %(why)s", term=term, why=why),
            evidence,
            reasons.get_code(why),
        )
        if not self.terms.is_reserved(term):
            self.log_event(
                "term_not_on_disk",
                "critical",
                Sentence("Term %(term)s could not be reserved on disk before the takeover", term=term),
            )
        self.terms.observe(term)

    def _refuse_claim(self) -> None:
        """Stay passive when the term counter is exhausted: a reused term could override a later one."""
        self.log_event(
            "terms_used_up",
            "critical",
            Sentence("This gateway cannot become active: the term counter is exhausted"),
            (Sentence("remove both gateways from the cluster and create it again to reset the counter"),),
        )
        self.phase = Phase.WAITING
        self.passive.end_claim_attempt()
        self.passive.wait_for(CLAIM_RETRY_INTERVAL_S)
        self.passive.yield_for(CLAIM_RETRY_INTERVAL_S)

    def _forget_peer(self) -> None:
        """Forget a former peer, except its term: later terms must stay above it."""
        self._reset_peer()
        self.commit_mode.forget_peer()
        self.newest.forget_peer()
        self.peer_restart.forget_peer()
        for port in self.ports.values():
            port.forget_peer()
        self.arbiter.forget_peer()
        self.active.end_handover(False, Sentence("The other gateway has left the cluster"))
        self.passive.forget_peer()

    def _align_next_heartbeat(self) -> None:
        """Send our heartbeat early when the peer's arrives shortly before it is due, which saves one wake-up.

        Waking up costs ten times as much as the work itself. The gateway that sends first wakes twice, so the next
        heartbeat is slightly early and the gateways may take turns. Sending much earlier would distort the peer's
        estimate of packet loss.
        """
        interval_s = self.plan.timing.interval_s
        if self._next_beat - self.now < interval_s / 2:
            self._next_beat = self.now - interval_s / 100

    def _select_heartbeat_paths(self) -> tuple[str, ...]:
        """Return the paths for this heartbeat: alternating halves while all paths work, else an empty value for all.

        A peer that sends probes is missing our heartbeats, so it gets them on every path.
        """
        quiet_s = self.plan.timing.path_down_s
        if len(self.paths) < SPREAD_PATHS or self.now - self._peer_asked_at < quiet_s:
            return ()
        for path in self.paths.values():
            if path.heard_at is None or self.now - path.heard_at > quiet_s:
                return ()
        return tuple(self.paths)[self._beats % 2 :: 2]

    def probe_addresses(self) -> None:
        """Ask on each port who has the virtual IP. A probe counts as unanswered until its answer arrives."""
        for port in self.ports.values():
            if port.carrier:
                port.unanswered += 1
        self.stalls.on_probe_sent()
        self.emit(ProbeAddresses())
