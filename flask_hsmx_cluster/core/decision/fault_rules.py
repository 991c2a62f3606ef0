"""Works out the conditions on which the tables in :mod:`.choice` decide whether a fault moves the role.

The active gateway asks here whenever it has a fault and hears a passive peer. Hard faults and failed checks are weighed
by what they cost guests on each gateway. For suspected faults, the question is whether trying the peer is worthwhile.
"""

from .choice import Costs, Situation, Stay, TrialConditions, choose
from .comparison import HealthComparison
from .evidence import QUIET_S
from .failover_history import FailoverHistory
from .model import (
    DATABASE_DOWN,
    DISK_FULL,
    HARD_FAULTS,
    NEVER,
    REFUSED,
    UPLINK_DOWN,
    Cause,
    CauseKind,
    Heartbeat,
    select,
)
from .newest_data import NewestData
from .state import GatewayState
from .suspicions import Suspicions
from .term_origin import Move

#: A switch that is turned off or on changes the two gateways' carriers within this many seconds.
CARRIER_GRACE_S = 5.0


class FaultRules:
    """Says whether the active gateway should hand over for a fault."""

    def __init__(
        self,
        state: GatewayState,
        comparison: HealthComparison,
        history: FailoverHistory,
        newest: NewestData,
        suspicions: Suspicions,
    ) -> None:
        self.state = state
        self.comparison = comparison
        self.history = history
        self.newest = newest
        self.suspicions = suspicions
        self._own_faults: dict[Cause, float] = {}  #: since when only this gateway has each fault
        self._shared_faults: set[Cause] = set()  #: its present faults that the peer has had too

    def step(self) -> None:
        """Note since when each fault is this gateway's alone. This runs with each heartbeat."""
        self._own_faults = {cause: self._own_faults.get(cause, self.state.now) for cause in self._list_own_faults()}
        if peer := self.state.peer:
            self._shared_faults = (self._shared_faults | peer.causes) & self.state.health.causes

    def choose_move(self) -> Move | None:
        """Return the kind of failover that is due now; None if the active gateway keeps the role."""
        choice = self.state.peer and self.choose(self.state.peer)
        return choice if isinstance(choice, Move) else None

    def choose(self, peer: Heartbeat) -> Move | Stay:
        """Return why the active gateway hands over now, or why it does not. This changes nothing."""
        state = self.state
        lasting = state.health.lasting(state.now) - self.history.tolerated
        dead_here = self.comparison.find_dead_ports(lasting)
        return choose(
            Situation(
                self._weigh_faults(peer, lasting - self._list_faults_in_grace(), dead_here),
                self._weigh_trial(peer, dead_here),
                began_by=state.origin.move,
                term_s=state.now - state.since,
                peer_in_maintenance=peer.maintenance,
                is_peer_app_down=state.is_peer_app_down,
                are_checks_rate_limited=not self.history.check_damping.allows(state.now),
            )
        )

    # Hard faults and failed checks ----------------------------------------------------------------------

    def _weigh_faults(self, peer: Heartbeat, mine: frozenset[Cause], dead_here: set[str]) -> Costs:
        state, weigh = self.state, self.comparison.weigh
        # To guests, a peer that would accept no writes is as bad as one without a database.
        peer_refuses_writes = state.is_peer_app_down or self._would_failover_stop_writes(mine)
        theirs = peer.causes | {DATABASE_DOWN} if peer_refuses_writes else peer.causes
        lost_by_failover = (self.comparison.find_ports_lost_with(peer) | state.ports_without_peer()) - dead_here
        confirmed = mine if self._do_references_count(peer) else mine - {Cause(CauseKind.NO_REFERENCE)}
        return Costs(
            peer=weigh(theirs, lost_by_failover),
            peer_as_reported=weigh(peer.causes, lost_by_failover),
            hard_faults=weigh(select(mine, HARD_FAULTS) | (mine & theirs)),
            urgent=weigh(confirmed & (theirs | {DISK_FULL})),
            confirmed=weigh(confirmed),
            has_unconfirmed=bool(state.health.causes - self.history.tolerated - confirmed),
            cuts_all_off=self.comparison.cuts_all_guests_off(mine),
            peer_misses_port=bool(lost_by_failover),
            may_lose_writes=DATABASE_DOWN not in mine and self.newest.is_writing_alone(),
        )

    def _would_failover_stop_writes(self, mine: frozenset[Cause]) -> bool:
        """Return whether the peer would stay read-only for lack of writes, so that writers are better off here."""
        peer_would_wait = self.state.plan.waits_when_behind and self.newest.is_peer_lagging()
        peer_can_fetch_from_full_disk = DISK_FULL in mine and self.state.has_data_link()
        return peer_would_wait and DATABASE_DOWN not in mine and not peer_can_fetch_from_full_disk

    def _do_references_count(self, peer: Heartbeat) -> bool:
        """Return whether unreachable reference addresses may move the role. They only hint that guests are offline."""
        state = self.state
        has_outage_outlasted_rollback = state.origin.move is Move.ROLLBACK and not self.suspicions.served_ports(NEVER)
        was_peer_tried = peer.failed_takeover or has_outage_outlasted_rollback
        is_term_new = state.now - state.since < QUIET_S
        are_guests_served = bool(self.suspicions.served_ports())
        return not (was_peer_tried or is_term_new or are_guests_served)

    def _list_faults_in_grace(self) -> set[Cause]:
        """Return the lost carriers that a switch may explain, which changes both gateways' carriers a moment apart.

        The peer has just regained such a carrier, or may be about to lose it. A port in use cannot wait to see that.
        """
        state = self.state
        own, unused_ports = self._list_own_faults(), self.comparison.find_unused_ports()
        carriers = {cause for cause in own if cause.kind is CauseKind.NO_CARRIER}
        shared = own & self._shared_faults & {*carriers, UPLINK_DOWN}
        unused = {cause for cause in carriers if state.plan.port_name(cause.port) in unused_ports}
        return {
            cause for cause in shared | unused if state.now - self._own_faults.get(cause, state.now) < CARRIER_GRACE_S
        }

    def _list_own_faults(self) -> set[Cause]:
        state = self.state
        return state.health.causes - state.peer.causes if state.peer else set()

    # Suspected faults -----------------------------------------------------------------------------------

    def _weigh_trial(self, peer: Heartbeat, dead_here: set[str]) -> TrialConditions:
        state, count_guests = self.state, self.comparison.count_guests
        suspicions = {
            cause: suspicion
            for cause, suspicion in self.suspicions.current.items()
            if cause not in self.history.tolerated
        }
        suspected = state.plan.suspected_ports(suspicions) - dead_here
        served_in_term = set(self.suspicions.recovered.values())
        lost_by_failover = self._find_ports_lost_by_trial(peer, suspected) - dead_here
        is_address_refused = REFUSED in suspicions  # this fault names no port, and counts as one guest
        helps_more_than_it_harms = count_guests(suspected) + is_address_refused > count_guests(lost_by_failover)
        spares_served_guests = lost_by_failover.isdisjoint(self.suspicions.served_ports())
        concerns_only_idle_ports = self.comparison.are_idle(suspected) and not is_address_refused
        has_peer_failed_guests = state.origin.move is Move.ROLLBACK and bool(self.suspicions.unanswered_by_peer)
        return TrialConditions(
            suspicions=tuple(suspicions.values()),
            rate_limited=frozenset(filter(self.history.is_rate_limited, suspicions.values())),
            gains_guests=helps_more_than_it_harms and spares_served_guests,
            risks_writes_for_idle_ports=concerns_only_idle_ports and not self._would_peer_accept_writes(peer),
            peer_lacks_writes=self.newest.is_peer_lagging(),
            is_worth_read_only=state.plan.is_lossless and bool(suspected & served_in_term),
            may_roll_back=self._may_roll_back(suspected, served_in_term),
            has_served=bool(served_in_term),
            peer_failed_and_is_cut_off=has_peer_failed_guests and not self.suspicions.reached,
        )

    def _find_ports_lost_by_trial(self, peer: Heartbeat, suspected: set[str]) -> set[str]:
        """Return the ports that the peer might not serve. On suspected ports, only its own report counts."""
        failed_before = self.suspicions.unanswered_by_peer if peer.failed_takeover else set()
        unproven = self.state.ports_without_peer() | failed_before
        return self.comparison.find_ports_lost_with(peer) | (unproven - suspected)

    def _would_peer_accept_writes(self, peer: Heartbeat) -> bool:
        has_database_fault = bool(peer.causes & {DATABASE_DOWN, DISK_FULL})
        return not (has_database_fault or self.state.is_peer_app_down or self.newest.is_peer_lagging())

    def _may_roll_back(self, suspected: set[str], served_in_term: set[str]) -> bool:
        """Return whether the failover to this gateway has yet to prove itself."""
        failed_on_peer = self.suspicions.unanswered_by_peer
        awaits_first_guest = self.state.origin.may_roll_back and bool(failed_on_peer) and not served_in_term
        has_done_only_good = bool(served_in_term & failed_on_peer) and suspected <= failed_on_peer
        return (self.suspicions.is_on_probation() or awaits_first_guest) and not has_done_only_good
