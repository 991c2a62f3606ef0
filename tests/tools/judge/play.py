"""Plays an episode on a pair of either stage."""

from collections.abc import Callable, Collection
from typing import Protocol

from .harms import HEALTHY
from .headlines import HEADLINE_S, OFFLINE, Sight, list_wrong_headlines
from .record import FOREVER, Absence, Blow, Quarantine, Record, Write, other
from .schedule import Episode, Fault, Step

POLL_S = 1.0
#: A repair that waits for a sale follows it within this time.
SALE_POLL_S = 0.02
#: While a fault lasts, the headlines are counted this often.
LOOK_S = 5.0
#: After the last repair, a pair gets this long to be whole: without a critical alarm, and with every write in service.
RECOVERY_S = 120.0
#: It must stay so for this many polls.
STEADY_POLLS = 5
#: Faults and repairs that follow each other faster than this do not wait for the headlines.
QUICK_S = 3.0

Repair = Callable[[], None]


class NotJudged(Exception):
    """The stage has failed, so the episode says nothing of the product."""


class Pair(Protocol):
    """A formed pair with guests. It enters their outages, its moves and its writes in the episode's record."""

    #: Whether guests log in and buy.
    selling: bool

    def now(self) -> float:
        """Return the seconds since the episode began."""

    def wait(self, seconds: float) -> None: ...

    def inject(self, fault: Fault, gateway: str) -> Repair | None:
        """Cause a fault. Return None if it cannot happen now, as when the product refuses an operator's request."""

    def is_serving(self) -> bool:
        """Return whether guests get everything that they try."""

    def list_critical_alarms(self) -> set[str]: ...

    def look(self) -> Sight | None:
        """Return what guests get and what the gateways say; None on a stage without pages."""

    def find_absent(self, writes: Collection[Write]) -> dict[Write, bool]:
        """Return the writes that the active gateway lacks, and for each whether a gateway has it in quarantine."""

    def empty_quarantine(self) -> Quarantine | None:
        """Discard the rows in quarantine, and return what they were; None if there were none."""


class Player:
    """Deals the faults, and waits for the pair only between steps."""

    def __init__(self, episode: Episode, pair: Pair, record: Record) -> None:
        self._episode = episode
        self._pair = pair
        self._record = record
        self._healthy = True
        self._deed_at = pair.now()

    def play(self) -> None:
        """Play all steps, or those until the pair does not become whole."""
        for step in self._episode.steps:
            self._play_faults(step)
            if not self._recover():
                self._record.broken["not whole"] = ", ".join(sorted(self._pair.list_critical_alarms()))
                return
            self._pair.selling = True
            self._wait(step.rest_s)
            self._check_headlines()

    def _play_faults(self, step: Step) -> None:
        events = [(fault.at, 0, number) for number, fault in enumerate(step.faults)]
        events += [(fault.end, 1, number) for number, fault in enumerate(step.faults)]
        if step.last_sale_at is not None:
            events.append((step.last_sale_at, 2, 0))
        dealt: dict[int, tuple[Blow, Repair]] = {}
        gateway = self._record.holder
        before = 0.0
        for at, event, number in sorted(events):
            wait = self._await_sale if event == 1 and step.faults[number].ends_at_sale else self._watch
            wait(at - before)  # a slow deed, such as a boot, delays all that follow
            if at - before >= (HEADLINE_S if step.punctual else QUICK_S):
                self._check_headlines()
            before = at
            if event == 0:
                fault = step.faults[number]
                holder = self._record.holder
                targets = {"active": holder, "passive": other(holder), "other": other(gateway), "same": gateway}
                gateway = targets[fault.target]
                if done := self._deal(fault, gateway):
                    dealt[number] = done
                elif self._episode.cell and fault is not step.faults[-1]:
                    raise NotJudged(f"the state was not reached, because {fault.kind} was refused")
            elif event == 2:
                self._pair.selling = False
            elif number in dealt:
                blow, repair = dealt[number]
                began = self._pair.now()
                repair()
                blow.end = self._pair.now()
                blow.repaired_in_s = blow.end - began
            self._deed_at = self._pair.now()
        last = dealt.get(len(step.faults) - 1)
        self._record.event = last[0] if last else None

    def _await_sale(self, seconds: float) -> None:
        """Wait for the next confirmed write, or for so long."""
        end = self._pair.now() + seconds
        count = len(self._record.writes)
        while len(self._record.writes) == count and self._pair.now() < end:
            self._pair.wait(SALE_POLL_S)

    def _watch(self, seconds: float) -> None:
        """Wait, and count the headlines once they have had their time."""
        end = self._pair.now() + seconds
        self._wait(min(seconds, HEADLINE_S))
        while end - self._pair.now() > LOOK_S and (sight := self._pair.look()):
            self._record.looks.update(map(sight.describe, sight.states))
            self._wait(LOOK_S)
        self._wait(end - self._pair.now())

    def _check_headlines(self) -> None:
        """Let the present state last until each gateway's verdict is right, or its time is over."""
        record = self._record
        faults = [blow for blow in record.blows if blow.end == FOREVER]
        if any(self._episode.site.kinds[fault.kind].longest_s < HEADLINE_S for fault in faults):
            return
        limit_s = max([HEADLINE_S, *(fault.harm.buy_s for fault in faults)])
        while sight := self._pair.look():
            now = self._pair.now()
            wrong = list(list_wrong_headlines(sight, faults, record.holder, now))
            if not wrong or now - self._deed_at >= limit_s:
                record.headlines += len(sight.states)
                record.wrong_headlines += wrong
                record.logs += [sight.evidence] if wrong else []
                return
            self._wait(POLL_S)

    def _deal(self, fault: Fault, gateway: str) -> tuple[Blow, Repair] | None:
        kind = self._episode.site.kinds[fault.kind]
        struck = None if kind.whole else gateway
        blow = Blow(fault.kind, kind.harm, struck, self._pair.now(), traits=kind.traits, signs=kind.signs)
        repair = self._pair.inject(fault, gateway)
        if repair is None:
            return None
        blow.dealt_in_s = self._pair.now() - blow.start
        self._healthy &= kind.harm in HEALTHY
        self._record.blows.append(blow)
        return blow, repair

    def _wait(self, seconds: float) -> None:
        end = self._pair.now() + seconds
        while (left := end - self._pair.now()) > 1e-6:
            self._pair.wait(min(left, POLL_S))
            if self._healthy:
                self._note_alarms()

    def _note_alarms(self) -> None:
        keys = self._pair.list_critical_alarms()
        if all(blow.harm in HEALTHY for blow in self._record.blows) and (sight := self._pair.look()):
            keys |= {f"{gateway} says {state}" for gateway, state in sight.states.items() if state in OFFLINE}
        for key in sorted(keys):
            self._record.alarms.setdefault(key, self._pair.now())

    def _recover(self) -> bool:
        """Wait until the pair is whole, note the writes that are not in service, and return whether it is whole."""
        pair = self._pair
        reported = {absence.write for absence in self._record.absences}
        writes = [write for write in self._record.writes if write not in reported]
        deadline = pair.now() + RECOVERY_S
        steady = 0
        while steady < STEADY_POLLS and pair.now() < deadline:
            self._wait(POLL_S)
            whole = pair.is_serving() and not pair.list_critical_alarms() and all(pair.find_absent(writes).values())
            steady = steady + 1 if whole else 0
        self._note_alarms()
        if quarantine := pair.empty_quarantine():
            self._record.quarantines.append(quarantine)
        now = pair.now()
        self._record.audits.append(now)
        self._record.absences += [Absence(write, now, kept) for write, kept in pair.find_absent(writes).items()]
        self._healthy = True
        return steady > 0
