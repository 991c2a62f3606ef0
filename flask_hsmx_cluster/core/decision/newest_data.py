"""Addresses move at once, but only an up-to-date copy gets the right to write.

Each gateway remembers how it last served, and sends that as its :class:`.Position`. An active gateway's writes wait for
a peer whose position shows that it may know more. That peer then compares the data itself (:class:`.DataCompared`). The
wait ends when this gateway has fetched what it lacks, has given the role back, or overrules the peer.

Two states say what the gateways may lack of each other:

=================  ===================================================  ========================================
state              meaning                                              effect
=================  ===================================================  ========================================
``Lack.NOTHING``   This gateway has every confirmed write, or has       It writes as soon as it is active.
                   overruled the peer.
``Lack.NEWS``      It has started, stalled or been cut off, and has     Writes wait, unless it has served alone.
                   not heard the peer since.
``Lack.WRITES``    The peer may have confirmed writes alone.            Writes wait, if the positions agree.
``Lack.COPY``      Its first copy is unfinished.                        Writes wait without an end.
``Lead.UNKNOWN``   This gateway is active, or has not compared yet.     The positions decide.
``Lead.ROWS``      It is passive, and has rows that the peer lacks.     The peer hands over, or fetches them.
``Lead.FILES``     The peer lacks only files or bulk rows.              A peer that sells keeps the role.
``Lead.NONE``      The peer has all its rows, or has overruled them.    The peer need not wait.
=================  ===================================================  ========================================
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from .comparison import would_peer_sell
from .evidence import QUIET_S
from .model import DATABASE_DOWN, NEVER, URGENT, HandoverReason, Heartbeat, MessageType, Phase, Position, Role

if TYPE_CHECKING:
    from .core import Core
    from .events import DataCompared

#: A handover to the gateway with the newer data is tried at most once in this many seconds.
RETRY_INTERVAL_S = 10.0
#: The positions alone decide if the peer has not compared the data after this many seconds.
COMPARISON_TIMEOUT_S = 35.0
#: A stopping agent waits this many seconds for the peer to catch up. Its unit allows 10 s for the whole stop.
DELIVERY_TIMEOUT_S = 5.0
#: After the peer's clean stop, writes wait so many times as long, to outlast its reboot.
REBOOT_FACTOR = 10


class Lack(Enum):
    """What this gateway may lack of the peer's."""

    NOTHING = auto()
    NEWS = auto()
    WRITES = auto()
    COPY = auto()


class Lead(Enum):
    """What the peer lacks of this passive gateway's. If writes never wait, all data counts as rows."""

    UNKNOWN = auto()
    ROWS = auto()
    FILES = auto()
    NONE = auto()


class NewestData:
    """Orders this gateway's data and the peer's."""

    def __init__(self, core: Core) -> None:
        self.core = core
        #: how this gateway last served; None if it has followed the peer since
        self.served = core.start.served
        #: the data may be older than the peer's
        self.behind = core.plan.data and core.start.behind
        self._lack = _find_lack_at_start(core)
        self._lead = Lead.UNKNOWN
        self._has_followed = False
        #: this gateway has followed the peer, and its database has not been writable since
        self.is_unwritten = False
        #: the position that the peer had before its restart, if its disk has not kept it
        self._forgotten: int = Position.BEHIND
        self._offered_at = self._awaited_at = -NEVER
        self._peer_stopped_at = core.began if core.start.awaits_reboot else -NEVER

    @property
    def lacks_copy(self) -> bool:
        return self._lack is Lack.COPY

    @property
    def has_delivered(self) -> bool:
        """Whether the peer need not wait for any row of this passive gateway."""
        return self._lead in (Lead.FILES, Lead.NONE)

    @property
    def position(self) -> Position:
        if self._lead in (Lead.ROWS, Lead.FILES):
            return Position.NEWER
        return self.served or (Position.BEHIND if self.behind else Position.IN_STEP)

    def _rank(self, peer: Heartbeat) -> int:
        return max(peer.position, Position.ALONE if self.lacks_copy else self._forgotten)

    def is_strict(self) -> bool:
        """Return whether writes wait whenever this gateway is behind, and not only after its start."""
        plan = self.core.plan
        return plan.data and plan.synchronous and plan.waits_when_behind

    # The wait -------------------------------------------------------------------------------------------

    def writes_wait(self) -> bool:
        """Return whether this gateway is active, but keeps its database read-only for a peer that may know more."""
        return self._lack is not Lack.NOTHING and self.core.role is Role.ACTIVE

    def wait_ends_at(self) -> float:
        """Return when this gateway overrules the peer, in seconds on the boot clock."""
        wait_s = self.core.plan.timing.stale_wait_s
        if self.lacks_copy or (wait_s and self._can_peer_deliver()):
            return NEVER
        ends_at = max(self.core.passive.boot_until, self._awaited_at) + wait_s
        return max(ends_at, self._peer_stopped_at + REBOOT_FACTOR * wait_s) if wait_s < NEVER else NEVER

    def awaits_reboot(self) -> bool:
        """Return whether the peer was stopped cleanly with writes that this gateway may lack."""
        return self._lack is not Lack.NOTHING and self._peer_stopped_at > -NEVER

    def is_standby_starting_alone(self) -> bool:
        """Return whether this former standby needs proof that its ports pass frames before it claims."""
        core = self.core
        is_early = core.now < core.passive.boot_until + core.plan.timing.stale_wait_s
        return self._lack is not Lack.NOTHING and self.served is None and core.peer is None and is_early

    def is_peer_newer(self) -> bool:
        """Return whether the peer has writes that this gateway lacks, and this gateway has accepted none."""
        core = self.core
        return core.peer is not None and core.peer.position == Position.NEWER and core.is_peer_shown_as_reachable()

    def awaits_peer(self) -> bool:
        """Return whether writes wait for a peer that has served later. Its rows then outrank this gateway's."""
        peer = self.core.peer
        return self.writes_wait() and peer is not None and self._rank(peer) > self.position

    def may_fetch(self) -> bool:
        """Return whether this active gateway replicates from the passive one, which cannot take the role back."""
        peer = self.core.peer
        if peer is None or peer.listening or not self.writes_wait():
            return False
        return self.is_peer_newer() and self._can_peer_deliver() and not self.can_peer_serve()

    def delays_stop(self, has_peer_files: bool) -> bool:
        """Return whether the peer lacks writes of this active gateway, and could get them before its clean stop."""
        core = self.core
        if not core.is_active() or self.writes_wait() or not self.has_data_link():
            return False
        lacks_rows = self.is_strict() and not core.data.is_peer_in_step()
        return not has_peer_files or (lacks_rows and DATABASE_DOWN not in core.health.present())

    def _can_peer_deliver(self) -> bool:
        """Return whether the peer is heard, and its working database may have rows that this gateway needs."""
        core = self.core
        peer = core.peer
        if peer is None or DATABASE_DOWN in peer.causes or not core.is_peer_shown_as_reachable():
            return False
        return self.lacks_copy or (self.is_strict() and not peer.synchronous and self._rank(peer) >= self.position)

    def _may_peer_know_more(self) -> bool:
        core = self.core
        peer = core.peer
        if not core.plan.data or not core.plan.peer:
            return False
        if peer is None or self._lack is Lack.NEWS:
            return self.position < Position.ALONE
        is_unfit = peer.maintenance or peer.causes - core.health.causes - {DATABASE_DOWN}
        if peer.synchronous and is_unfit and self._has_followed and not (peer.listening or self.lacks_copy):
            return False  # only files or bulk rows are left, and the role cannot go back for them
        return self._rank(peer) >= min(max(self.position, Position.SERVED), Position.ALONE)

    def on_copy_completed(self) -> None:
        if self.lacks_copy:
            self._lack = Lack.WRITES

    def _set_lack(self, lack: Lack) -> None:
        if not self.lacks_copy:  # no message replaces the first copy
            self._lack = lack

    def _end_wait(self, in_doubt: bool) -> None:
        core = self.core
        self._lack = Lack.NOTHING
        self._peer_stopped_at = -NEVER
        if in_doubt or (core.peer is not None and (core.peer.role is Role.PASSIVE or self.served is Position.ALONE)):
            self.behind = in_doubt
        if core.renewed_at is not None:
            core.active.renew_soon()  # a renewal makes the database writable

    def end_wait_on_request(self, by: str) -> None:
        """Accept writes now, because an operator has asked for it."""
        core = self.core
        self._end_wait(in_doubt=True)
        core.log_event(
            "data_wait_ended",
            "warning",
            Sentence("%(by)s ended the wait for the data of %(peer)s", by=by, peer=core.plan.peer_name),
        )

    # Events ---------------------------------------------------------------------------------------------

    def on_heartbeat(self, beat: Heartbeat, before: Heartbeat | None) -> None:
        """Record what a message says about the peer's writes."""
        core = self.core
        if self._lack is Lack.NEWS:
            self._lack = Lack.WRITES
        if core.role is Role.PASSIVE and beat.role is Role.ACTIVE:
            self._on_active_peer(beat)
        if not self.is_strict():
            return
        if core.role is Role.PASSIVE and beat.role is Role.ACTIVE:
            self._set_lack(Lack.WRITES if self.behind else Lack.NOTHING)
        elif core.role is Role.PASSIVE and beat.synchronous:  # a handover has delivered the rest
            self._set_lack(Lack.NOTHING)
            self.behind = False
        if beat.synchronous or beat.role is Role.ACTIVE:
            self._forgotten = Position.BEHIND
        elif before and core.contact_since == core.now and _has_forgotten_term(before, beat):
            self._forgotten = Position.ALONE
        is_farewell = beat.kind is MessageType.BYE and beat.motive is not HandoverReason.RESTART
        if not beat.synchronous and (is_farewell or beat.motive is HandoverReason.STOP):
            self._peer_stopped_at = core.now
        elif beat.synchronous or (core.contact_since > self._peer_stopped_at and _has_started(beat)):
            self._peer_stopped_at = -NEVER

    def _on_active_peer(self, beat: Heartbeat) -> None:
        core = self.core
        if beat.synchronous:
            self.served = None
            self._lack = Lack.NOTHING
            self._drop_lead()
        self._has_followed |= core.phase is not Phase.LISTENING
        was_behind = self.behind
        self.behind = core.plan.data and not beat.synchronous and self.position is not Position.NEWER
        if self.behind and not was_behind:
            core.send(MessageType.BEAT)  # the peer's commits wait for this acknowledgement

    def on_data_compared(self, event: DataCompared) -> None:
        if self.core.role is Role.ACTIVE:
            return
        if self.is_strict() and (event.newer is False or event.delivered):
            self._lead = Lead.FILES if event.newer else Lead.NONE
        elif event.newer:
            self._lead = Lead.ROWS
        else:
            self._drop_lead()
        if event.newer is False:
            self.served = None

    def _drop_lead(self) -> None:
        self._lead = Lead.NONE if self.has_delivered else Lead.UNKNOWN

    def on_follower_report(self, caught_up: bool) -> None:
        if caught_up:  # the peer has set its unreplicated writes aside, so this gateway's data is current
            self.behind = False

    def on_promoted(self) -> None:
        self.is_unwritten = False

    def on_stall(self) -> None:
        """Note that the peer may have written alone while this gateway stood still."""
        if self.is_strict() and self._lack is Lack.NOTHING and self.served is None:
            self._lack = Lack.NEWS

    def on_cut_off(self) -> None:
        """Note that this passive gateway's own cables explain the silence, so the peer may be writing alone."""
        if self.is_strict() and self._lack is Lack.NOTHING:
            self._lack = Lack.NEWS
            self.behind |= self.served is None

    def on_role_granted(self, delivered: bool) -> None:
        """End a term by a handover. The peer may write at once if it has every confirmed write."""
        if self.is_strict() and not self.writes_wait():
            self._lead = Lead.NONE if delivered else Lead.UNKNOWN
            self.served = Position.SERVED if delivered else max(self.position, Position.ALONE)

    def on_claim(self, grant: Heartbeat | None) -> None:
        """Start a term, and decide whether its writes wait."""
        core = self.core
        self._lead = Lead.UNKNOWN
        self.is_unwritten = self.served is None and core.term != core.start.adopt
        if not self.is_strict():
            if self._has_followed and not core.faults.began_in_doubt():
                self._set_lack(Lack.NOTHING)
        elif grant and grant.motive not in URGENT:  # an operator or a comparison has chosen this gateway's data
            self._set_lack(Lack.NOTHING)
            self.behind &= grant.motive is not HandoverReason.DATA
        elif core.peer is not None:
            self._awaited_at = core.now
        self._update_own_position()

    def forget_peer(self) -> None:
        self.behind = False
        self._lack = Lack.NOTHING
        self._lead = Lead.UNKNOWN

    # With each heartbeat of the active gateway -----------------------------------------------------------

    def step(self) -> None:
        """End the wait, or hand the role to a peer with newer data."""
        core = self.core
        if core.active.handover is not None or core.renewed_at is None:
            return
        self._update_own_position()
        if core.peer and core.peer.synchronous and not self.writes_wait():
            return  # the peer's rows have arrived, and it would not get the sales made since
        is_due = self.is_peer_newer() or (self.awaits_peer() and self._can_peer_deliver() and not self._can_compare())
        if is_due and core.now - self._offered_at >= RETRY_INTERVAL_S and self.can_peer_serve():
            self._offered_at = core.now
            core.active.begin_handover(HandoverReason.DATA, forced=not self.is_strict())

    def _update_own_position(self) -> None:
        core = self.core
        if self.writes_wait():
            if self._can_peer_deliver():
                self._awaited_at = core.now
            in_doubt = self._may_peer_know_more()
            if in_doubt and core.now < self.wait_ends_at():
                return
            self._end_wait(in_doubt)
        commits_wait = core.plan.data and core.plan.synchronous
        if core.data.is_peer_in_step() if commits_wait else core.is_peer_shown_as_reachable():
            self.served = Position.SERVED
        else:
            self.served = Position.OVERRULING if self.behind else Position.ALONE

    def _can_compare(self) -> bool:
        core = self.core
        is_overdue = core.now >= max(core.since, core.contact_since) + COMPARISON_TIMEOUT_S
        return self.has_data_link() and not is_overdue and not self.lacks_copy

    def has_data_link(self) -> bool:
        """Return whether the peer is heard on the sync link or the backup link."""
        core = self.core
        since = core.now - core.plan.timing.path_down_s
        return any(path.path.direct and (path.heard_at or -NEVER) > since for path in core.paths.values())

    def can_peer_serve(self) -> bool:
        """Return whether guests lose nothing if the peer gets the role."""
        core = self.core
        peer = core.peer
        if peer is None or peer.role is Role.ACTIVE or peer.listening or peer.maintenance or peer.failed_takeover:
            return False
        is_blocked = any(  # a switch port passes nothing for a while after its carrier has come up
            port.hears_other_hosts(core.now) and not (report.strangers or report.answered or report.peer_seen)
            for port, report in zip(core.ports.values(), core.peer_ports(), strict=False)
            if port.port not in core.guest_ports.idle()
        )
        if is_blocked:
            return False
        # By then the networks in use are known, and a quick fetch is over.
        if self.writes_wait() and core.now - core.since >= QUIET_S:
            return would_peer_sell(core, peer)
        return (
            peer.causes <= core.health.causes
            and not (core.faults.began_in_doubt() or core.lan.ports_without_peer())
            and core.faults.check_damping.allows(core.now)
        )


def _find_lack_at_start(core: Core) -> Lack:
    start = core.start
    if core.plan.data and start.lacks_copy:
        return Lack.COPY
    return Lack.NOTHING if start.claim or (start.adopt and not start.writes_waited) else Lack.NEWS


def _has_started(peer: Heartbeat) -> bool:
    return not peer.listening and DATABASE_DOWN not in peer.causes


def _has_forgotten_term(before: Heartbeat, after: Heartbeat) -> bool:
    """Return whether the peer served without this gateway, and no longer says so after its absence."""
    has_served = before.position >= Position.SERVED and not before.synchronous
    return has_served and after.position < min(before.position, Position.ALONE)
