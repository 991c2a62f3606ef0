"""Finds *suspected faults*: signs that guests get no answers although the active gateway sees nothing broken.

There are four sources: the guests' traffic, connectivity tests (test packets and the host app's guest checks), the
passive peer's probes of the virtual IP, and the :mod:`.questions` to other hosts. A guest is *served* when the internet
answers its new connection.

A served guest proves that its network works. Silence proves nothing, because the provider may be down or the guests
asleep. So a suspicion leads at most to a trial failover or a rollback, as :mod:`.choice` decides.
"""

from collections.abc import Iterator
from enum import Enum, auto

from .events import GuestsChecked, TrafficObserved
from .evidence import MAX_HOST_AGE_S, OBSERVATION_S, QUIET_S, PortEvidence
from .model import MAX_PORT_INDEX, NEVER, REFUSED, Cause, CauseKind, CheckResult, PortReport, Role, Traffic
from .questions import Questions
from .state import GatewayState
from .term_origin import Move

#: An observation of the traffic counts for this many seconds.
MAX_TRAFFIC_AGE_S = 5.0
#: A port that loses its guests and the peer within this many seconds has been cut off from both.
SAME_MOMENT_S = 0.4
#: After a failover, a guest who uses this gateway is heard within this many seconds: its ARP entry gets confirmed.
FIRST_GUEST_S = 10.0
#: A failover may be rolled back for this many seconds. After that, it counts as having worked.
PROBATION_S = 20.0


class Suspicion(Enum):
    """Why the active gateway may not be serving a network."""

    SITE_OUTAGE = auto()  #: several guests keep trying and nobody gets through, although no test fails
    OUTAGE = auto()  #: a guest gets no answer, and a test fails whose result on the peer is unknown
    OWN_FAULT = auto()  #: a guest gets no answer, and a test fails that the peer passes
    COMMON_OUTAGE = auto()  #: the guests got no answer from the peer either, and none since
    GUESTS_DROPPED = auto()  #: a guest whom the peer served gets no answer since the failover
    ADDRESS_SILENT = auto()  #: the peer has not reached the virtual IP in this term, and no guest or host answers
    GUESTS_VANISHED = auto()  #: the peer no longer reaches the virtual IP, and the guests are gone too
    ONLY_PEER_ANSWERED = auto()  #: the gateways have lost each other on a port, and only the peer reaches a host there
    GUESTS_UNHEARD = auto()  #: the peer does not reach the virtual IP, and hears guests whom this gateway misses


class Suspicions:
    """What guests have got from this gateway in its current term, and the suspicions that follow from it."""

    def __init__(self, state: GatewayState, questions: Questions) -> None:
        self.state = state
        self.questions = questions
        self.reset()

    def reset(self) -> None:
        """Forget the observations of the last term."""
        self.current: dict[Cause, Suspicion] = {}  #: each suspected fault, with the reason for suspecting it
        #: since when this gateway could have served: the start of its term, or when its uplink got its session or lease
        self.serving_since = self.state.now
        self._traffic: tuple[Traffic, ...] = ()
        self._observed_at = -NEVER
        self._served_at: dict[str, float] = {}
        self.recovered: dict[int, str] = {}  #: the port of each network that has been online in this term, by its index
        self.guests: dict[str, int] = {}  #: how many guests each port had when it was last served
        self._last_suspected: set[str] = set()  #: the suspected guest ports when this gateway was last active
        self._checks: dict[str, CheckResult] = {}
        self.reached: set[str] = set()  #: the ports on which the peer has reached the virtual IP
        self._unplugged: set[str] = set()  #: the ports on which either gateway has lost its carrier
        self._outage_spread_to: set[str] = set()  #: the ports that the peer's outage reached only in this term

    @property
    def unanswered_by_peer(self) -> set[str]:
        """The ports of the outage for which the peer handed over."""
        return self._outage_spread_to | self.state.origin.unanswered_ports

    def is_on_probation(self) -> bool:
        """Return whether this gateway has just taken the role from its peer, and may still roll that back."""
        return self.state.origin.may_roll_back and self.state.now - self.serving_since < PROBATION_S

    def on_traffic(self, event: TrafficObserved) -> None:
        now = self._observed_at = self.state.now
        self._traffic = event.networks
        for network in sorted(event.networks, key=lambda each: each.guests):
            if network.served:
                self._served_at[network.port] = now
                self.guests[network.port] = network.guests
        self.recovered |= {
            number: one.port for number, one in enumerate(event.networks) if one.served and not one.is_offline
        }
        if event.dialling:
            self.serving_since = now

    def on_guests_checked(self, event: GuestsChecked) -> None:
        self._checks[event.name] = event.result

    def served_ports(self, within_s: float = QUIET_S) -> set[str]:
        """Return the ports on which a guest was served lately."""
        return {port for port, at in self._served_at.items() if self.state.now - at < within_s}

    def get_served_ages(self) -> dict[str, float]:
        """Return the seconds since a guest was last served on each port."""
        return {port: round(self.state.now - at, 1) for port, at in self._served_at.items()}

    def get_unanswered_ages(self) -> dict[str, float]:
        """Return the seconds for which the guests of each suspected port have had no answer in this term."""
        return {port: self.state.now - self._served_at.get(port, self.serving_since) for port in self._last_suspected}

    def update(self, is_handing_over: bool) -> dict[Cause, bool]:
        """Find the present suspicions. Return each fault that is or was suspected, and whether it still is.

        A gateway that is handing over keeps its suspicions, because its grant must tell the peer of them.
        """
        state = self.state
        if state.role is Role.PASSIVE and (is_handing_over or not self.current):
            return {}
        # A gateway that has stepped down sees no guests any more. If it fails a test that the peer passes, it keeps its
        # fault until it passes too.
        is_faulty = state.role is Role.PASSIVE and CheckResult.PASSES_ON_PEER in self._checks.values()
        found = {
            cause: Suspicion.OWN_FAULT for cause in self.current if is_faulty and cause.kind is CauseKind.UNREACHABLE
        }
        if state.role is Role.ACTIVE and state.renewed_at is not None:
            found = dict(self._find_dead_ports())
            uplink_is_silent = False
            for index, suspicion in self._find_silent_addresses():
                cause = Cause(CauseKind.UNSEEN, index)
                if state.plan.ports[index] in state.uplinks:  # weak evidence: a provider may isolate its ports
                    uplink_is_silent = True
                elif cause not in found or suspicion is Suspicion.GUESTS_UNHEARD:
                    found[cause] = suspicion
            found.update(self._find_unanswered_guests(uplink_is_silent))
            self._last_suspected = {state.plan.port_name(cause.port) for cause in found}
            if self._last_suspected & state.uplinks:  # its guests are those of the other ports
                self._last_suspected = (self._last_suspected | self._served_at.keys()) - state.uplinks
            if REFUSED in state.health.causes and REFUSED in state.health.lasting(state.now):
                found[REFUSED] = Suspicion.OUTAGE
        reports = {cause: cause in found for cause in (found.keys() | self.current.keys()) - {REFUSED}}
        self.current = found
        return reports

    def _find_dead_ports(self) -> Iterator[tuple[Cause, Suspicion]]:
        """Yield a fault for each port on which only the peer got a host's answer, until it serves a guest."""
        state = self.state
        for name, asked_at in self.questions.find_dead_ports().items():
            served = self.served_ports(within_s=state.now - asked_at - OBSERVATION_S)
            is_refuted = bool(served) if name in state.uplinks else name in served
            if state.is_peer_shown_as_reachable() and not is_refuted:
                suspicion = Suspicion.ONLY_PEER_ANSWERED if name in self.reached else Suspicion.ADDRESS_SILENT
                yield Cause(CauseKind.UNSEEN, state.plan.ports.index(name)), suspicion

    def _find_silent_addresses(self) -> Iterator[tuple[int, Suspicion]]:
        """Yield the ports on which the peer does not reach the virtual IP while no guest is served."""
        state = self.state
        if state.peer is None or state.peer.listening or not state.is_peer_shown_as_reachable():
            self.reached.clear()
            return
        for index, (port, report) in enumerate(zip(state.ports.values(), state.peer_ports(), strict=False)):
            if report.answered:
                self.reached.add(port.port)
            elif not (port.carrier and report.carrier):  # spanning tree may block the port when the carrier is back
                self.reached.discard(port.port)
                self._unplugged.add(port.port)
            elif suspicion := self._judge_silent_address(port, report):
                yield index, suspicion

    def _judge_silent_address(self, port: PortEvidence, report: PortReport) -> Suspicion | None:
        """Return what to suspect on a port where the peer's probes of the virtual IP get no answer, if anything."""
        state = self.state
        served_at = max(self.serving_since, state.contact_since, self._served_at.get(port.port, -NEVER))
        if report.unseen and self._is_cut_off(port, served_at):
            return Suspicion.GUESTS_UNHEARD
        return None if self.questions.rules_out_guess(port.port) else self._guess(port, report, served_at)

    def _is_cut_off(self, port: PortEvidence, served_at: float) -> bool:
        """Return whether this gateway has lost the guests of a port."""
        state = self.state
        # The port receives, so only a served guest shows that it can also send.
        if port.hears_peer(state.now, state.plan.timing.path_down_s):
            return state.now - served_at >= QUIET_S
        last_sign_at = max(served_at - OBSERVATION_S, port.guest_at)
        is_quiet = state.now - max(served_at, port.guest_at) >= QUIET_S
        return is_quiet or last_sign_at < (port.peer_heard_at or -NEVER) + SAME_MOMENT_S

    def _guess(self, port: PortEvidence, report: PortReport, served_at: float) -> Suspicion | None:
        """Judge a port by its guests' silence, because the hosts' answers decide nothing."""
        state = self.state
        quiet_s = state.now - max(served_at, port.guest_at)
        if port.port in self.reached:
            # The virtual IP was reachable earlier in this term. A present guest would be heard, because the kernel asks
            # for its MAC about twice a minute. A new guest broadcasts first, which the peer would have reported.
            was_served = port.port in self.served_ports(MAX_HOST_AGE_S)
            has_fallen_quiet = (was_served or state.now - port.guest_at < MAX_HOST_AGE_S) and quiet_s >= QUIET_S
            # The hosts that are heard may be those of another VLAN, unless they try to use this gateway.
            is_tried = any(network.trying for network in self._traffic if network.port == port.port)
            is_unused = not is_tried and state.now - max(served_at, port.peer_heard_at or -NEVER) >= FIRST_GUEST_S
            return Suspicion.GUESTS_VANISHED if has_fallen_quiet or (was_served and is_unused) else None
        if port.port in self._unplugged:  # that explains the silence
            return None
        # The peer has not reached the virtual IP in this term. That is normal if the switch isolates the gateways from
        # each other. But then no probe was ever answered here, and both gateways hear the guests' broadcasts.
        should_answer = port.answered_at is not None or (report.strangers and port.guest_at == -NEVER)
        is_new = should_answer and self.is_on_probation() and state.origin.move is not Move.HARD_FAULT
        return Suspicion.ADDRESS_SILENT if is_new and quiet_s >= FIRST_GUEST_S else None

    def _find_unanswered_guests(self, uplink_is_silent: bool) -> Iterator[tuple[Cause, Suspicion]]:
        """Yield a fault and its reason for each network whose traffic shows that guests get no answers."""
        state = self.state
        if state.now - self._observed_at > MAX_TRAFFIC_AGE_S or self.serving_since >= self._observed_at:
            return
        ports = state.plan.ports + state.plan.further_ports
        # A port may have several networks, and the last one yielded wins. That is the one that lost the most guests.
        for number, network in sorted(enumerate(self._traffic), key=lambda each: each[1].formerly_served):
            if network.port in ports and (suspicion := self._judge_traffic(network, uplink_is_silent)):
                if self.unanswered_by_peer and not self.recovered:  # an outage reaches one network after the other
                    self._outage_spread_to.add(network.port)
                has_outlasted_failover = network.port in self.unanswered_by_peer and number not in self.recovered
                is_common = has_outlasted_failover and not self._is_new_evidence(suspicion)
                cause = Cause(CauseKind.UNREACHABLE, min(ports.index(network.port), MAX_PORT_INDEX))
                yield cause, Suspicion.COMMON_OUTAGE if is_common else suspicion

    def _is_new_evidence(self, suspicion: Suspicion) -> bool:
        """Return whether a failed test says more than the outage that the peer has had too."""
        return suspicion is Suspicion.OWN_FAULT or (
            suspicion is Suspicion.OUTAGE and self.state.origin.ends_site_outage_trial
        )

    def _judge_traffic(self, network: Traffic, uplink_is_silent: bool) -> Suspicion | None:
        """Return what to suspect from one network's traffic and the connectivity tests, if anything."""
        results = self._checks.values()
        if network.formerly_served and self.is_on_probation():
            return Suspicion.GUESTS_DROPPED
        if network.is_silent:
            return Suspicion.ADDRESS_SILENT
        if CheckResult.FAILS_ON_BOTH in results or not (network.trying or network.in_site_outage):
            return None
        if CheckResult.PASSES_ON_PEER in results:
            return Suspicion.OWN_FAULT
        if CheckResult.FAILS_HERE in results or uplink_is_silent:
            return Suspicion.OUTAGE
        return Suspicion.SITE_OUTAGE if network.in_site_outage else None
