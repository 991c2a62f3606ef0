"""Graceful restart of an agent: the addresses stay, and the peer waits.

The active gateway asks first. If the peer agrees, or there is no peer, it extends the write lease and the address
lease, and sends a shutdown notice with the duration. If the peer is silent, the usual leases must suffice, which
:mod:`.lease_length` makes long for the addresses of a lone gateway. The new process continues the term (hard case
``agent_restart``); meanwhile the kernel answers for the addresses. The peer takes over if the new process is late or
the machine dies.

The *address lease* is the addresses' lifetime in the kernel. The *write lease* is the time for which the database
accepts writes without a renewal by the agent. :mod:`.peer_restart` tracks how long a restarting peer may be away.
"""

from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from .events import ExtendAddressLease, ExtendWriteLease, HandoverEnded, RestartRequested, Send, WriteLeaseExtended
from .model import NEVER, HandoverReason, Heartbeat, MessageType, Phase, Role
from .peer_restart import OFFER_MARGIN_S

if TYPE_CHECKING:
    from .core import Core

#: Timeout for extending the write lease, in seconds. After it, the database refuses writes until the new agent runs.
EXTEND_TIMEOUT_S = 0.3
#: The error message for a restart that is refused because nobody has confirmed this gateway's role.
ROLE_UNCONFIRMED = Sentence("The arbiter has not recently confirmed that this gateway may serve")
#: The shutdown notice is sent this many times over every path.
SHUTDOWN_NOTICES = 3
#: A new agent has started its workers and passed its readiness checks this many seconds after its start-up delay.
SETTLE_S = 30.0


class Restart:
    """Prepares a planned restart of this gateway's agent, and reacts to one of the peer's agent."""

    def __init__(self, core: Core) -> None:
        self.core = core
        #: the shutdown notice is sent; this process does nothing more
        self.over = False
        self._settled_at = -NEVER
        self.reset()

    def reset(self) -> None:
        """Note that no restart is under way here, unless the shutdown notice is sent."""
        if not self.over:
            self.within_s = 0.0  #: how long the new process may take, in seconds
            self.agreed = False  #: the peer has confirmed that it waits for the restart
            self._extending = False
            self.timeout_at = NEVER

    def is_recent(self) -> bool:
        """Return whether either agent is being restarted on purpose, or may still be catching up after that."""
        return self.over or self.core.peer_restart.is_under_way() or self.core.now < self._settled_at

    # This gateway ---------------------------------------------------------------------------------------

    def on_back_in_time(self) -> None:
        """Note that this process is the new agent of a planned restart, and needs a while to settle."""
        self._settled_at = self.core.now + self.core.start.hold_s + SETTLE_S

    def begin(self, event: RestartRequested) -> None:
        """Prepare for the restart. :class:`.HandoverEnded` tells the agent whether it may exit."""
        core = self.core
        if core.role is not Role.ACTIVE:
            self.within_s = event.within_s
            self._send_shutdown_notice()
            core.emit(HandoverEnded(True, "", 0.0))
        elif busy := core.active.describe_change_of_role():
            core.emit(HandoverEnded(False, busy, 0.0))
        elif core.plan.peer and core.is_peer_fresh():
            self.within_s = event.within_s
            core.active.begin_handover(HandoverReason.RESTART)
        elif not core.arbiter.is_role_confirmed():
            core.emit(HandoverEnded(False, ROLE_UNCONFIRMED, 0.0))
        else:
            # A peer that has not agreed may take over, so the lease must not exceed an ordinary one.
            self.within_s = min(event.within_s, core.plan.timing.lease_s) if core.plan.peer else event.within_s
            core.active.begin_handover(HandoverReason.RESTART)
            self.on_restart_confirmed_by_peer()

    def on_restart_confirmed_by_peer(self) -> None:
        """Extend the write lease first, so that it ends before the address lease (hard case ``database_lease``)."""
        if self.agreed:
            return
        self.agreed = True
        if self.core.commit_mode.writable:
            self.timeout_at = self.core.now + EXTEND_TIMEOUT_S
            self.core.emit(ExtendWriteLease(self.core.term, self.within_s))
        else:
            self._extend_address_lease()

    def on_write_lease_extended(self, event: WriteLeaseExtended) -> None:
        if self.timeout_at == NEVER:
            return
        if not event.ok:
            self.core.log_event(
                "data_not_kept",
                "warning",
                Sentence("The database refuses writes until this gateway's agent is back"),
                (Sentence("the database did not extend the write lease"),),
            )
        self._extend_address_lease()

    def _extend_address_lease(self) -> None:
        self.timeout_at = NEVER
        if self.within_s <= self.core.plan.timing.lease_s and not self.core.arbiter.is_role_confirmed():
            self.core.active.end_handover(False, ROLE_UNCONFIRMED)
            return
        self._extending = True
        self.core.emit(ExtendAddressLease(self._choose_address_lease_s()))

    def _choose_address_lease_s(self) -> float:
        """Return the time for the restart, or the lease of a lone gateway if that is longer."""
        usual_s = self.core.lease_length.choose_s()
        return max(self.within_s, usual_s) if usual_s > self.core.plan.timing.lease_s else self.within_s

    def on_address_lease_extended(self) -> None:
        """Send the shutdown notice, now that the kernel has accepted the long lease."""
        core = self.core
        if not self._extending:
            return
        core.log_event(
            "restart",
            "info",
            Sentence(
                "This gateway's agent is restarting. The virtual IPs stay for %(seconds)s s",
                seconds=f"{core.leased_s:.0f}",
            ),
        )
        self._send_shutdown_notice()
        core.active.end_handover(True, "")

    def _send_shutdown_notice(self) -> None:
        for _ in range(SHUTDOWN_NOTICES):
            self.core.emit(Send(MessageType.BYE, motive=HandoverReason.RESTART))
        self.over = True

    def remaining_lease_to_report_s(self, kind: MessageType, renewed_at: float | None) -> float:
        """Return the remaining lease to report, in seconds. A passive gateway reports how long its restart may take."""
        if renewed_at is None:
            return self.within_s if self.over else 0.0
        lease_s = self.core.leased_s
        if self.within_s and kind is MessageType.OFFER:
            lease_s = self.within_s + OFFER_MARGIN_S
        return max(0.0, renewed_at + lease_s - self.core.now)

    # The peer -------------------------------------------------------------------------------------------

    def on_heartbeat(self, beat: Heartbeat) -> bool:
        """Track the peer's restart from its message. Return True if the message is the peer's shutdown notice."""
        core = self.core
        if core.peer_restart.is_under_way() or (beat.listening and self.is_recent()):
            self._settled_at = core.now + SETTLE_S
            for path in core.paths.values():
                path.beats.clear()  # the pause is no packet loss
        core.peer_restart.on_heartbeat(beat)
        restarts = beat.motive is HandoverReason.RESTART
        if not (restarts and beat.kind is MessageType.BYE and (beat.role, core.role) == (Role.ACTIVE, Role.PASSIVE)):
            return False
        core.passive.on_peer_left_for_restart()
        if core.phase in (Phase.FOLLOWING, Phase.SUSPECTING):
            core.log_event(
                "peer_restarts",
                "info",
                Sentence("%(peer)s's agent is restarting", peer=core.plan.peer_name),
                (
                    Sentence(
                        "it keeps the virtual IPs for up to %(seconds)s s",
                        seconds=f"{core.peer_restart.until - core.now:.0f}",
                    ),
                ),
            )
            core.passive.begin_waiting_for_peer_lease()
        return True

    def has_peer_died(self) -> bool:
        """Return whether a restarting peer's machine has died: all direct cables are down and its address is silent.

        Silence alone is not enough. A restarting peer sends no heartbeats, so a LAN fault would make both gateways
        active.
        """
        core = self.core
        read = [port for port in core.ports.values() if port.is_silence_evidence(not core.peer_was_active)]
        silent = bool(read) and all(port.unanswered >= core.required_probes() for port in read)
        return core.peer_restart.is_under_way() and core.port_monitor.direct_cables_down_since() is not None and silent
