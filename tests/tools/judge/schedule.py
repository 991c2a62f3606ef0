"""Draws the episodes of a seed: sequences of faults and repairs, the same fault again, and faults on both gateways."""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from .harms import BOOT_S, DEATH, FACT, SILENT, Harm, Sign, Trait

#: A role when the fault begins, or the gateway that the step's previous fault has spared or struck.
Target = Literal["active", "passive", "other", "same"]
ROLES: tuple[Target, ...] = ("active", "passive")
#: A fault that guests do not notice lasts about this long, so that the product can.
NOTICE_S = 10.0
#: A restarting modem has no carrier for this long. Its line stays down until the repair.
MODEM_BOOT_S = 5.0
#: Writes wait if the standby has one of the first faults, and the active gateway gets one of the second.
#: Each has its weight in the draw.
_LAGS = {"pull_links": 4, "pull_all": 2, "cut_links": 1, "main_table_locked": 1}
_FAILURES = {"pull_wan": 4, "pull_lan": 2, "reboot": 2, "power_cut": 1, "stop_agent": 1, "stop_database": 1}
#: Their repairs are at most this far apart. One that waits for a sale has twice as long.
REPAIRS_APART_S = 10.0
#: An ordinary event lasts longer than any rule needs to take it for a fault.
ORDINARY_S = 45.0
#: A fault that is repeated for the history lasts between these times, and so does the pause before its repetition.
REPEATED_S = (6.0, 10.0)


@dataclass(frozen=True)
class Kind:
    """A kind of fault.

    :param roles: the gateways on which it can happen.
    :param whole: it strikes the pair, not one gateway.
    :param alone: nothing else may happen meanwhile, because it takes away what a second fault needs.
    :param longest_s: it ends by then.
    :param signs: what it breaks, on a stage with a history.
    """

    harm: Harm
    roles: tuple[Target, ...] = ROLES
    whole: bool = False
    alone: bool = False
    longest_s: float = float("inf")
    traits: Trait = Trait.NONE
    signs: tuple[Sign, ...] = ()

    @property
    def is_watched(self) -> bool:
        return any(sign.watched for sign in self.signs)


@dataclass(frozen=True)
class Site:
    """A kind of hotel.

    :param kinds: what can happen there, by name.
    :param own_s: what its provider's dialling or its required arbiter adds to each limit.
    """

    name: str
    kinds: Mapping[str, Kind] = field(repr=False)
    own_s: float = 0.0


@dataclass(frozen=True)
class Fault:
    """One fault and its repair.

    :param at: s after the step's beginning.
    :param amount: from 0 to 1; it chooses the fault's strength or variant.
    :param ends_at_sale: its repair comes early, with the first sale after the judge's previous deed.
    """

    kind: str
    target: Target
    at: float
    lasts_s: float
    amount: float = 0.5
    ends_at_sale: bool = False

    @property
    def end(self) -> float:
        return self.at + self.lasts_s


@dataclass(frozen=True)
class Step:
    """Faults that follow each other without a wait for the pair. After them it must become whole.

    :param last_sale_at: nobody buys from then until the pair is whole.
    :param rest_s: the time without faults that follows.
    :param punctual: no fault or repair is put off for a headline.
    """

    faults: tuple[Fault, ...]
    last_sale_at: float | None = None
    rest_s: float = 0.0
    punctual: bool = False


@dataclass(frozen=True)
class Episode:
    """What happens to one newly formed pair.

    :param cell: its name in the table, if it is not drawn.
    """

    seed: int
    number: int
    site: Site
    steps: tuple[Step, ...]
    cell: str = ""


@dataclass(frozen=True)
class Pace:
    """How much time a stage can afford.

    :param steps: the most steps of an episode.
    :param repeats: how often the same fault comes at most.
    :param longest_s: of the faults and rests that are drawn to be long.
    :param waits: the share of the steps that make writes wait, and end that wait by two repairs.
    :param tries_history: each episode ends with one more step, which tempts the history to guess.
    """

    steps: int
    repeats: int
    longest_s: float
    waits: float = 0.0
    tries_history: bool = False


def draw_episode(seed: int, number: int, sites: list[Site], pace: Pace) -> Episode:
    """Return an episode. The sites take turns, and each begins its episodes with another kind of fault."""
    turn, place = divmod(number - 1, len(sites))
    site = sites[place]
    deck = random.Random(f"{seed} {site.name}").sample(sorted(site.kinds), len(site.kinds))
    dealer = _Dealer(random.Random(f"{seed} {number}"), site, pace)
    count = dealer.dice.randint((pace.steps + 1) // 2, pace.steps)
    names = [deck[turn % len(deck)], *(dealer.draw_kind() for _ in range(count - 1))]
    steps = tuple(map(dealer.draw_step, names))
    return Episode(seed, number, site, (*steps, dealer.draw_history_step()) if pace.tries_history else steps)


def try_kinds(site: Site, names: list[str]) -> tuple[Step, ...]:
    """Return a step for each kind, on the active gateway if possible, and just longer than its limit."""
    kinds = [(name, site.kinds[name]) for name in names]
    return tuple(
        Step((Fault(name, kind.roles[0], 0.0, min(_measure_limit(site, kind.harm) + 3, kind.longest_s)),))
        for name, kind in kinds
    )


def _measure_limit(site: Site, harm: Harm) -> float:
    """Return how long a fault must last to show its effect."""
    return site.own_s + max(map(harm.limit_s, harm.stops)) if harm.stops else NOTICE_S


class _Dealer:
    """Draws the steps of one episode. Each pattern builds a step around one kind of fault."""

    def __init__(self, dice: random.Random, site: Site, pace: Pace) -> None:
        self.dice = dice
        self._kinds = site.kinds
        self._site = site
        self._pace = pace

    def draw_kind(self, fits: Callable[[Kind], bool] = lambda _kind: True) -> str:
        """Return a kind. Half of them are those that take guests offline, however many others there are."""
        names = sorted(name for name, kind in self._kinds.items() if fits(kind))
        harm = self.dice.choice([FACT, DEATH, SILENT, None, None, None])
        return self.dice.choice([name for name in names if self._kinds[name].harm is harm] or names)

    def draw_step(self, name: str) -> Step:
        if self._pace.waits and self.dice.random() < self._pace.waits:
            return self._end_of_a_wait()
        kind = self._kinds[name]
        if kind.alone:
            patterns = [self._once]
        elif kind.harm is DEATH:
            patterns = [self._once, self._again, self._in_turn, self._on_both, self._blackout]
        elif kind.harm.stops:
            patterns = [self._once, self._again, self._in_turn, self._on_both]
        else:
            patterns = [self._once, self._on_both, self._before_a_power_cut]
        step = self.dice.choice(patterns)(name)
        return replace(step, rest_s=self.dice.choice([0.0, 0.0, 3.0, self.dice.uniform(0, self._pace.longest_s)]))

    def draw_history_step(self) -> Step:
        """A maintenance ends while the other gateway is off. Then the first one has the same fault twice."""
        maintenance = Fault("maintenance", self.dice.choice(ROLES), 0.0, 6.0)
        cut = Fault("power_cut", "other", 3.0, self.dice.uniform(*REPEATED_S))
        name = self.dice.choice(sorted(name for name, kind in self._kinds.items() if _can_repeat(kind)))
        first = self._lasting(self._draw_fault(name, cut.end + BOOT_S, "other"), self.dice.uniform(*REPEATED_S))
        pause_s = max(self._kinds[name].harm.recovery_s, self.dice.uniform(*REPEATED_S))
        second = self._lasting(self._draw_fault(name, first.end + pause_s, "same"), self.dice.uniform(*REPEATED_S))
        return Step((maintenance, cut, first, second), punctual=True)

    def _once(self, name: str) -> Step:
        return Step((self._draw_fault(name, 0.0),))

    def _again(self, name: str) -> Step:
        return self._chain([name] * self.dice.randint(2, self._pace.repeats))

    def _in_turn(self, name: str) -> Step:
        others = [self.draw_kind(_can_follow) for _ in range(self.dice.randrange(1, self._pace.repeats))]
        return self._chain([name, *others])

    def _on_both(self, name: str) -> Step:
        """The second fault begins while the first lasts, and either may be repaired first."""
        first = self._draw_fault(name, 0.0)
        kind = self._kinds[name]
        second = name if _can_follow(kind) and self.dice.random() < 0.4 else self.draw_kind(_can_follow)
        at = self.dice.choice([0.0, self.dice.uniform(0, first.lasts_s)])
        return Step((first, self._draw_fault(second, at, "active" if kind.whole else "other")))

    def _before_a_power_cut(self, name: str) -> Step:
        """A fault that guests do not notice must not spoil the next takeover."""
        first = self._draw_fault(name, 0.0)
        cut = self._draw_fault("power_off", first.lasts_s, self.dice.choice(["active", "active", "passive"]))
        return Step((self._lasting(first, cut.end + 1), cut))

    def _blackout(self, name: str) -> Step:
        """One gateway fails, the other one sells alone and fails too. Either is back first, and nobody buys."""
        first = self._draw_fault("power_off", 0.0)
        second = self._draw_fault(name, DEATH.buy_s + 3, "other")
        apart_s = self.dice.choice([0.0, self.dice.uniform(-BOOT_S, 2 * BOOT_S), self._draw_duration(DEATH)])
        first = self._lasting(first, second.end + max(0.0, -apart_s))
        return Step((first, self._lasting(second, second.lasts_s + max(0.0, apart_s))), second.at - 1)

    def _end_of_a_wait(self) -> Step:
        """The standby falls behind, and the active gateway fails. Either is repaired first."""
        lag = self._draw_fault(self._draw_weighted(_LAGS), 0.0, "passive")
        failure = self._draw_fault(self._draw_weighted(_FAILURES), self.dice.uniform(3, 10), "active")
        at = failure.at + self.dice.uniform(1, 15)
        first, last = self.dice.sample([lag, failure], 2)
        at_sale = self.dice.random() < 0.4
        apart_s = REPAIRS_APART_S * (2 if at_sale else self.dice.choice([0, self.dice.random(), self.dice.random()]))
        last = replace(self._lasting(last, at + apart_s - last.at), ends_at_sale=at_sale)
        return Step((self._lasting(first, at - first.at), last), punctual=True)

    def _draw_weighted(self, weights: Mapping[str, int]) -> str:
        names = [name for name in weights if name in self._kinds]
        return self.dice.choices(names, [weights[name] for name in names])[0]

    def _chain(self, names: list[str]) -> Step:
        """Each fault strikes the active gateway, soon after the repair of the one before."""
        faults: list[Fault] = []
        at = 0.0
        for name in names:
            kind = self._kinds[name]
            faults.append(self._draw_fault(name, at, kind.roles[0]))
            at = faults[-1].end + self.dice.choice([1.0, 3.0, 7.0, 15.0]) + self.dice.choice([0, kind.harm.recovery_s])
        return Step(tuple(faults))

    def _draw_fault(self, name: str, at: float, target: Target | None = None) -> Fault:
        kind = self._kinds[name]
        fault = Fault(name, target or self.dice.choice(kind.roles), round(at, 2), 0.0, round(self.dice.random(), 3))
        return self._lasting(fault, self._draw_duration(kind.harm))

    def _draw_duration(self, harm: Harm) -> float:
        """Most faults outlast their limit: else the repair would hide a missing failover."""
        limit_s = _measure_limit(self._site, harm)
        beyond_s = limit_s + self.dice.uniform(2, 5)
        long_s = max(beyond_s, self.dice.uniform(0, self._pace.longest_s))
        return self.dice.choice([self.dice.uniform(0.1, limit_s), beyond_s, beyond_s, beyond_s, long_s])

    def _lasting(self, fault: Fault, seconds: float) -> Fault:
        return replace(fault, lasts_s=round(min(seconds, self._kinds[fault.kind].longest_s), 2))


def _can_follow(kind: Kind) -> bool:
    """Return whether a kind can strike either gateway at any moment."""
    return bool(kind.harm.stops) and kind.roles == ROLES and not (kind.whole or kind.alone)


def _can_repeat(kind: Kind) -> bool:
    """Return whether a kind needs its line in the history, whichever gateway it strikes."""
    return kind.is_watched and kind.roles == ROLES and kind.longest_s >= REPEATED_S[1]


def _list_ordinary_steps(*background: str) -> tuple[Step, ...]:
    """Return the events of a healthy hotel's day."""
    names = """not_logged_in outside_login_page checkout blocked_port dns_filter quic_falls_back torrent ipv6_first
        big_site_down tv_service_down unused_switch_off rush_at_portal"""
    lasting = [Fault(name, "active", 0.0, ORDINARY_S) for name in background]
    events = [Fault(name, "active", 0.0, ORDINARY_S) for name in names.split()]
    events += [Fault("restart_agent", role, 0.0, 0.1) for role in ROLES]
    return tuple(Step((*lasting, event)) for event in events)


#: Fixed episodes.
SCENARIOS: dict[str, tuple[Step, ...]] = {
    "cable_pulls": tuple(
        Step((Fault(("pull_lan", "pull_lan", "pull_wan", "pull_wan")[number % 4], "active", 0.0, 8.0),))
        for number in range(10)
    ),
    "forged_guest": (Step((Fault("forged_guest", "active", 0.0, 600.0),)),),
    "provider_outage": (Step((Fault("provider_down", "active", 0.0, 600.0),), rest_s=30.0),),
    "empty_hotel": (Step((Fault("empty_night", "active", 0.0, 600.0),)),),
    "ordinary_day": _list_ordinary_steps(),
    "ordinary_night": _list_ordinary_steps("night"),
    "dead_app": (
        Step((Fault("dead_app", "passive", 0.0, 40.0), Fault("pull_unused_port", "active", 15.0, 20.0)), rest_s=20.0),
        Step((Fault("dead_app", "active", 0.0, 50.0),)),
    ),
    "ends_of_waits": tuple(
        Step(
            (Fault(lag, "passive", 0.0, 16.0, amount=0.0), Fault(failure, "active", 8.0, 28.0, ends_at_sale=at_sale)),
            punctual=True,
        )
        for lag, failure, at_sale in (
            ("pull_links", "pull_wan", False),
            ("pull_links", "pull_wan", True),
            ("pull_all", "reboot", False),
        )
    ),
}
