"""Finds out whose port is dead when the gateways lose each other on a port that has its carrier.

Both gateways see the same silence, so only a third host can tell them apart. Each gateway asks the hosts that it has
heard there, by unicast ARP. One answer shows that its port works in both directions, but not that the guests are behind
it. Heartbeats tell the peer of an answer, and :mod:`.suspicions` draws the conclusions.

A silence gets one *round* of questions. Its result stands until heartbeats cross the port again. Only a gateway that
gets the role renews an old answer.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field

from ..i18n.sentence import Sentence
from . import reasons
from .events import AskHost, OtherHostSeen, UplinksFound
from .evidence import MAX_HOST_AGE_S, OBSERVATION_S, QUIET_S, REPROBE_DELAY_S, PortEvidence
from .model import NEVER, Cause, CauseKind, PortReport, Timing
from .state import GatewayState

#: The latest hosts may have left, so this many are remembered on each port. A round has no more questions than that.
MAX_HOSTS = 32
#: A frame may be lost. So where few hosts are known, each is asked up to this often, this many seconds apart.
MAX_ATTEMPTS = 4
RETRY_INTERVAL_S = 0.25
#: A host has this many seconds to answer, because a Wi-Fi device may be saving power.
ANSWER_TIMEOUT_S = 1.0
#: If the virtual IP still answers this many seconds into a silence, only the heartbeats are filtered.
#: The time is so long because a peer whose port only sends needs 10.5 s to report that the virtual IP is silent.
FILTERED_AFTER_S = 12.0
#: A host tests its address for at most 2 s after its last probe (RFC 5227, 2.1.1). One probe may have been missed.
ADDRESS_TEST_S = 5.0


def question_interval_s(ports: int) -> float:
    """Return the time between two questions on any ports, which may be VLANs on one cable.

    ARP inspection allows that cable 50 packets a second, and each port's probes need some (hard case
    ``announcements``).
    """
    return 1 / (34 - 2 * ports)


def max_round_s(timing: Timing) -> float:
    """Return for how long a round may delay a guess, within the guaranteed time of a dead port."""
    return max(QUIET_S + OBSERVATION_S - timing.path_down_s, 0.0) + timing.pace_s


@dataclass(slots=True)
class Host:
    """An IPv4 host that was heard on a port."""

    mac: bytes
    address: str
    heard_at: float
    probed_at: float = -NEVER  #: when it last tested whether an address is free


@dataclass(slots=True)
class KnownHosts:
    """The last hosts of one port by MAC, the latest last.

    A wrong VLAN has hosts too. So a host is only *known* if heartbeats arrived both before and after it was heard.
    """

    known: dict[bytes, Host] = field(default_factory=dict)
    unconfirmed: dict[bytes, Host] = field(default_factory=dict)

    def record(self, host: Host) -> None:
        _put_last(self.unconfirmed, host)

    def record_probe(self, mac: bytes, now: float) -> None:
        for hosts in (self.known, self.unconfirmed):
            if mac in hosts:
                hosts[mac].probed_at = now

    def on_heartbeat(self, follows_silence: bool) -> None:
        for host in () if follows_silence else self.unconfirmed.values():
            _put_last(self.known, host)
        self.unconfirmed.clear()


def _put_last(hosts: dict[bytes, Host], host: Host) -> None:
    hosts.pop(host.mac, None)
    hosts[host.mac] = host
    if len(hosts) > MAX_HOSTS:
        del hosts[next(iter(hosts))]


@dataclass(slots=True)
class Round:
    """The questions of one silence on one port, and their result."""

    port: PortEvidence
    crossed_at: float  #: when heartbeats last crossed the port
    began_at: float
    hosts: dict[bytes, Host]
    ends_at: float = -NEVER
    queue: deque[Host] = field(default_factory=deque)
    asked_at: dict[bytes, float] = field(default_factory=dict)  #: the last question to each host
    recent: set[bytes] = field(default_factory=set)  #: the hosts that were heard in the minute before the round
    answered: set[bytes] = field(default_factory=set)
    is_open: bool = False
    has_asked: bool = False  #: a question has certainly been sent
    peer_answered_at: float = NEVER  #: since when the peer reports an answer

    def open(self, until: float) -> None:
        self.ends_at = until
        self.queue = deque((list(self.hosts.values()) * MAX_ATTEMPTS)[:MAX_HOSTS])
        self.asked_at = {}
        self.recent = {mac for mac, host in self.hosts.items() if self.began_at - host.heard_at < MAX_HOST_AGE_S}
        self.answered = set()
        self.is_open = bool(self.queue)

    def close(self) -> None:
        self.is_open = False
        self.recent.intersection_update(self.asked_at)  # with many ports, the time may not have sufficed for all

    def has_only_answer(self) -> bool:
        """Return whether this gateway has an answer, and the peer has none."""
        return bool(self.answered) and self.peer_answered_at == NEVER

    def reaches_half(self) -> bool:
        """Return whether half of the recent hosts have answered. If there are none, any answer will do."""
        return bool(self.answered) and 2 * len(self.recent & self.answered) >= len(self.recent)

    def is_current(self) -> bool:
        """Return whether it is still the same silence, on the same cable."""
        port = self.port
        return port.both_ways_at == self.crossed_at and port.carrier and port.carrier_since <= self.crossed_at

    def question_due_at(self) -> float:
        if not (self.is_open and self.queue):
            return NEVER
        return self.asked_at.get(self.queue[0].mac, -NEVER) + RETRY_INTERVAL_S


class Questions:
    """Remembers each port's hosts, and asks them once the peer is lost there. It works in either role."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._hosts: dict[str, KnownHosts] = {}
        self._routers: frozenset[str] = frozenset()
        self._rounds: dict[str, Round] = {}
        self._silence_ended_at: dict[str, float] = {}
        self._next_question_at = -NEVER

    # Events ---------------------------------------------------------------------------------------------

    def on_uplinks_found(self, event: UplinksFound) -> None:
        self._routers = event.routers

    def on_heartbeat(self, name: str) -> None:
        """Note a message of the peer on a port, before the port's evidence records it."""
        state, hosts = self.state, self._hosts.get(name)
        if hosts and hosts.unconfirmed and (port := state.ports.get(name)):
            hosts.on_heartbeat(follows_silence=not port.hears_peer(state.now, state.plan.timing.path_down_s))

    def on_other_host(self, event: OtherHostSeen) -> bool:
        """Remember a frame's sender. Return whether the frame answers a question.

        Such a frame is no sign of guests who use the network: a printer answers too.
        """
        now = self.state.now
        hosts = self._hosts.get(event.port) or self._hosts.setdefault(event.port, KnownHosts())
        if event.is_probe:
            hosts.record_probe(event.mac, now)
        elif event.address and self._may_ask(event.port, event.address, event.is_guest):
            hosts.record(Host(event.mac, event.address, now))
        round_ = self._rounds.get(event.port)
        if not (round_ and event.is_reply and event.mac in round_.asked_at):
            return False
        if event.address != round_.hosts[event.mac].address or now > round_.ends_at + ANSWER_TIMEOUT_S:
            return False
        round_.answered.add(event.mac)
        round_.has_asked = True
        if round_.reaches_half():
            round_.is_open = False
        return True

    def on_claim(self) -> None:
        """Ask again where the answer is old. The port may have died since, and the role must then go back."""
        state = self.state
        for round_ in self._rounds.values():
            if round_.answered and state.now - round_.began_at > QUIET_S:
                round_.open(state.now + max_round_s(state.plan.timing))

    def _may_ask(self, name: str, address: str, is_guest: bool = True) -> bool:
        """On an uplink, only the router's answer shows the way out."""
        return address in self._routers if name in self.state.uplinks else is_guest

    # Timers ---------------------------------------------------------------------------------------------

    def step(self) -> bool:
        """Begin and end rounds, and send the question that is due. Return whether a round has run out of time."""
        state = self.state
        for name in [name for name, each in self._rounds.items() if not (each.is_current() and name in state.ports)]:
            del self._rounds[name]
            self._silence_ended_at[name] = state.now
        for port, report in zip(state.ports.values(), state.peer_ports(), strict=False):
            if round_ := self._rounds.get(port.port):
                round_.peer_answered_at = min(round_.peer_answered_at, state.now) if report.host_answered else NEVER
                if report.answered and state.now - round_.began_at > FILTERED_AFTER_S:
                    round_.answered.clear()  # otherwise it would hide a later fault of this port
            elif self._has_lost_peer(port, report):
                self._begin_round(port)
        if not self._rounds:
            return False
        ended = [each for each in self._rounds.values() if each.is_open and state.now >= each.ends_at]
        for round_ in ended:
            round_.close()
        due = [each for each in self._rounds.values() if state.now >= each.question_due_at()]
        if due and state.now >= self._next_question_at:
            self._ask(min(due, key=lambda each: max(each.asked_at.values(), default=-NEVER)))  # the ports take turns
        return bool(ended)

    def deadline(self) -> float:
        """Return when the next question is due or a round ends, in seconds on the boot clock."""
        deadline = NEVER
        for each in self._rounds.values():
            if each.is_open:
                deadline = min(deadline, each.ends_at, max(each.question_due_at(), self._next_question_at))
        return deadline

    def _has_lost_peer(self, port: PortEvidence, report: PortReport) -> bool:
        """Return whether heartbeats have stopped on this port, in either direction, and nothing else explains it."""
        state, path_down_s = self.state, self.state.plan.timing.path_down_s
        if report.peer_seen and port.hears_peer(state.now, path_down_s):
            return False
        has_crossed = port.carrier and report.carrier and (port.both_ways_at or -NEVER) >= port.carrier_since
        # A peer that has just come back is heard on one link before the others.
        return has_crossed and state.is_peer_fresh() and state.now - state.contact_since >= path_down_s / 2

    def _begin_round(self, port: PortEvidence) -> None:
        now, known = self.state.now, self._hosts.get(port.port, KnownHosts()).known
        hosts = {host.mac: host for host in reversed(known.values()) if self._may_ask(port.port, host.address)}
        round_ = self._rounds[port.port] = Round(port, port.both_ways_at or now, now, hosts)
        round_.open(now + max_round_s(self.state.plan.timing))

    def _ask(self, round_: Round) -> None:
        state, host = self.state, round_.queue.popleft()
        round_.asked_at[host.mac] = state.now
        if len(round_.asked_at) == len(round_.hosts):
            round_.ends_at = min(round_.ends_at, state.now + ANSWER_TIMEOUT_S)
        self._next_question_at = state.now + question_interval_s(len(state.ports))
        is_probing = state.now - host.probed_at < ADDRESS_TEST_S
        round_.has_asked |= not is_probing
        state.emit(AskHost(round_.port.port, host.mac, host.address, needs_own_address=is_probing))

    # Results --------------------------------------------------------------------------------------------

    def report(self, name: str) -> tuple[bool, bool]:
        """Return for a heartbeat whether this gateway has asked on a port, and whether it got an answer.

        If the peer's kernel answers for the virtual IP, only the heartbeats are lost, and there is nothing to report.
        """
        round_ = self._rounds.get(name)
        if round_ is None or (round_.port.answered_at or -NEVER) > round_.began_at:
            return False, False
        return round_.has_asked, bool(round_.answered)

    def has_asked_within(self, seconds: float) -> bool:
        """Return whether a question went out lately, on any port."""
        return self.state.now - self._next_question_at < seconds

    def rules_out_guess(self, name: str) -> bool:
        """Return whether the answers speak for this gateway or still may, or the port's silence has just ended."""
        round_ = self._rounds.get(name)
        if round_ is None:  # heartbeats cross a repaired port before the peer reports that it reaches the virtual IP
            return self.state.now - self._silence_ended_at.get(name, -NEVER) < QUIET_S
        if round_.is_open:
            return True
        if round_.answered:  # if the peer has an answer too, a trunk may have failed, with the guests behind it
            return round_.has_only_answer() or round_.reaches_half()
        return any(self._vouches_for(other, round_) for other in self._rounds.values())

    def _vouches_for(self, other: Round, unanswered: Round) -> bool:
        """Return whether another port's answer counts for a port without one: they may be VLANs on one cable."""
        state = self.state
        if (
            not other.has_only_answer()
            or abs(other.crossed_at - unanswered.crossed_at) >= state.plan.timing.path_down_s
        ):
            return False
        if unanswered.began_at < state.since:  # the guess would send the role back
            return unanswered.peer_answered_at == NEVER or other.port.guest_at >= state.since
        return 0 < len(unanswered.recent) <= len(other.recent & other.answered)  # IPv6 guests can't be counted

    def find_dead_ports(self) -> dict[str, float]:
        """Return the ports on which the peer got an answer and this gateway none, each with the start of its round.

        A round from before this term does not count, because its hosts may merely have left.
        """
        state = self.state
        return {
            name: each.began_at
            for name, each in self._rounds.items()
            if each.has_asked
            and not each.answered
            and state.since <= each.began_at <= state.now - ANSWER_TIMEOUT_S
            # A switch that has paused opens its ports a moment apart.
            and (state.peer_at or -NEVER) - each.peer_answered_at >= REPROBE_DELAY_S
        }

    def find_ports_with_one_answer(self, is_own: bool) -> list[str]:
        """Return the ports on which both gateways asked, and only this one (``is_own``) or the peer got an answer."""
        return [
            name
            for name, report in zip(self.state.ports, self.state.peer_ports(), strict=False)
            if (report.asked_hosts, report.host_answered) == (True, not is_own) and self.report(name) == (True, is_own)
        ]

    def explain_trial(self, causes: Collection[Cause], gets_role: bool) -> Sentence:
        """Return the reason of a trial failover for these faults, on the gateway that gives or gets the role."""
        state = self.state
        suspected = state.plan.faulty_ports(causes, [CauseKind.UNSEEN])
        measured = [name for name in self.find_ports_with_one_answer(is_own=gets_role) if name in suspected]
        return reasons.describe_trial(measured, state.plan.peer_name, has_answer=gets_role)

    def list_evidence(self) -> list[str]:
        """Return the results of this gateway's questions, as evidence for an event."""
        return [
            Sentence("a device on %(port)s answered this gateway", port=name)
            if each.answered
            else Sentence(
                "no device on %(port)s answered this gateway (asked: %(count)s)", port=name, count=len(each.asked_at)
            )
            for name, each in self._rounds.items()
            if each.has_asked
        ]
