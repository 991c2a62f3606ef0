"""One simulated run: a pair of gateways, a list of faults, and the invariant checks."""

import contextlib
import json
import logging
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from flask_hsmx_cluster.core.decision.model import ArbiterUse, Timing
from flask_hsmx_cluster.core.settings.model import HEARTBEAT_MS, LEASE_S
from tests.support.repeats import SEED_SHIFT

from .arbiter import ArbiterWorld
from .faults import Fault, draw_faults, inject, settle_s
from .invariants import GUEST_WAITS_S, RETURNED_S, Checks, Violation
from .world import World

#: A gateway that starts alone with older data waits this long in simulations, s.
STALE_WAIT_S = 10.0
#: Maximum drift of a simulated clock.
DRIFT = 200e-6
#: One seed in this many runs twice. The second run multiplies all wall-clock steps by this factor.
COMPARED_EVERY = 20
OTHER_WALL = -7.5


@dataclass(frozen=True)
class Case:
    """The configuration of one simulated run.

    ``data`` and ``services`` say what the pair shares. If ``faults`` is None, they are drawn from the seed.

    :param arbiter: how the pair uses one: a name of :class:`ArbiterUse`, in small letters.
    :param preferred: the gateway that gets the role back; "": none.
    """

    seed: int
    minutes: float = 10.0
    heartbeat_ms: int = 100
    data: bool = True
    services: bool = True
    lease_s: float = 2.0
    faults: tuple[Fault, ...] | None = None
    arbiter: str = "none"
    preferred: str = ""

    @classmethod
    def from_seed(cls, seed: int, minutes: float, heartbeat_ms: int, arbiter: str = "none") -> Case:
        """Return a seed's case. The seed chooses shared data, services and a preferred gateway.

        :param heartbeat_ms: 0: one between 10 ms and 1 s, that the seed chooses.
        :param arbiter: "either": asked or required, as the seed chooses.
        """
        dice = random.Random(f"case {seed + SEED_SHIFT}")
        heartbeat_ms = heartbeat_ms or (10 if seed % 20 == 15 else (100, 200, 300, 500, 1000)[seed % 5])  # 10 is slow
        if arbiter == "either":
            arbiter = ("asked", "required")[seed % 2]
        data = dice.random() < 0.6
        services = dice.random() < 0.4
        preferred = dice.choice(["", "", "a", "b"])
        lease_s = dice.choice([2.0, 2.0, 4.0, 8.0])  # a settings change halves the heartbeat interval if possible
        return cls(seed, minutes, heartbeat_ms, data, services, lease_s, arbiter=arbiter, preferred=preferred)

    @property
    def use(self) -> ArbiterUse:
        return ArbiterUse[self.arbiter.upper()]

    def timing(self) -> Timing:
        lease_s = max(self.lease_s, 4 * self.heartbeat_ms / 1000)
        return Timing(interval_s=self.heartbeat_ms / 1000, lease_s=lease_s, stale_wait_s=STALE_WAIT_S)

    def with_drawn_faults(self) -> Case:
        """Return this case with its faults drawn from the seed."""
        if self.faults is not None:
            return self
        seconds = self.minutes * 60
        arbiter = self.use is not ArbiterUse.NONE
        faults = draw_faults(self.seed, seconds, self.timing(), self.data, self.services, arbiter)
        return replace(self, faults=tuple(faults))

    def write(self, path: Path, about: str = "") -> None:
        data = {
            "about": about,
            **asdict(self),
            "faults": [fault.as_dict() for fault in self.with_drawn_faults().faults or ()],
        }
        path.write_text(json.dumps(data, indent=1) + "\n")

    @classmethod
    def read(cls, path: Path) -> Case:
        data = json.loads(path.read_text())
        data.pop("about", None)
        return cls(**{**data, "faults": tuple(Fault(**fault) for fault in data["faults"])})


@dataclass
class Outcome:
    """The result of a simulated run.

    :param seconds: simulated; ``faults``: injected, by kind; ``longest``: two, two_parted, none, in s.
    :param digest: of every effect, with its time, and of every datagram.
    """

    seed: int
    seconds: float
    faults: Counter[str]
    violations: list[Violation]
    digest: str
    effects: int
    terms: int
    longest: dict[str, float] = field(default_factory=dict)

    def as_dict(self) -> dict[str, Any]:
        return {
            "seed": self.seed,
            "seconds": round(self.seconds, 1),
            "faults": dict(sorted(self.faults.items())),
            "violations": [violation.as_dict() for violation in self.violations],
            "digest": self.digest,
            "effects": self.effects,
            "terms": self.terms,
            "longest": {name: round(value, 4) for name, value in self.longest.items()},
        }


def lossy(seed: int, minutes: float, loss: float = 0.2, jitter_s: float = 0.05) -> Case:
    """Return a case in which datagrams are lost and late from beginning to end, and nothing else happens."""
    lasts = minutes * 60
    faults = (Fault(0.5, "loss", lasts=lasts, how=loss), Fault(0.5, "jitter", lasts=lasts, how=jitter_s))
    return Case(seed, minutes, data=seed % 2 == 1, services=False, faults=faults)


def run(case: Case, wall_factor: float = 1.0) -> Outcome:
    """Run a case until its time is over or an invariant is violated.

    :param wall_factor: multiplies all wall-clock steps; the result must not depend on it.
    """
    case = case.with_drawn_faults()
    with suppress_logging():
        return _run(case, wall_factor)


def run_and_check_determinism(case: Case) -> Outcome:
    """Run a case. Some seeds run again with other wall-clock steps, and must give identical effects."""
    outcome = run(case)
    if outcome.violations or case.seed % COMPARED_EVERY:
        return outcome
    if run(case, OTHER_WALL).digest != outcome.digest:
        same = run(case).digest == outcome.digest
        name, steps = ("wall_clock", "other") if same else ("reproducible", "the same")
        outcome.violations.append(Violation(outcome.seconds, name, f"other effects with {steps} steps of wall clocks"))
    return outcome


@contextlib.contextmanager
def suppress_logging() -> Iterator[None]:
    """Suppress the shipped code's log messages, because faults are expected here."""
    log = logging.getLogger("flask_hsmx_cluster")
    before = log.level
    log.setLevel(logging.CRITICAL + 1)
    try:
        yield
    finally:
        log.setLevel(before)


def _run(case: Case, wall_factor: float) -> Outcome:
    assert case.faults is not None
    world = _create_world(case)
    for machine in world.machines.values():
        machine.clocks.rate = 1 + world.dice.uniform(-DRIFT, DRIFT)
        machine.clocks.boot(world.dice.uniform(5, 1e6))
    interval_s = max(world.timing.interval_s / 2, HEARTBEAT_MS.lowest / 1000)
    lease_s = world.timing.lease_s / 2
    world.quicker = replace(world.timing, interval_s=interval_s, lease_s=max(LEASE_S.lowest, 4 * interval_s, lease_s))
    world.wall_factor = wall_factor
    world.references = True
    world.preferred = case.preferred
    world.lan.enable_trunk()
    checks = Checks(world, world.now)
    injected = Counter[str]()
    try:
        world.form()
        checks.began = world.now
        _play_all_episodes(case, world, checks, injected)
    except Exception as error:  # an exception counts as a violation, so it is stored, shrunk and replayed
        checks.record_exception(error)
    return Outcome(
        case.seed,
        world.now - checks.began,
        injected,
        checks.violations,
        world.digest.hexdigest(),
        world.effects,
        len(world.terms),
        checks.longest,
    )


def _play_all_episodes(case: Case, world: World, checks: Checks, injected: Counter[str]) -> None:
    """Play all episodes of faults, then run for the remaining time."""
    settle = settle_s(world.timing, case.data)
    for episode in split_into_episodes(case.faults or (), settle):
        _play_episode(world, checks, episode, injected, settle)
        if checks.violations:
            return
    world.run(max(0.0, checks.began + case.minutes * 60 - world.now))
    checks.check_converged()


def _create_world(case: Case) -> World:
    shares = {"data": case.data, "services": case.services, "replicates": case.data, "hurries": case.seed % 3 > 0}
    if case.use is ArbiterUse.NONE:
        return World(case.seed, case.timing(), **shares)
    world = ArbiterWorld(case.use, case.seed, case.timing(), **shares)
    world.rate = 1 + world.dice.uniform(-DRIFT, DRIFT)
    return world


def split_into_episodes(faults: Sequence[Fault], apart_s: float) -> list[list[Fault]]:
    """Split faults into groups that are separated by fault-free periods."""
    groups: list[list[Fault]] = []
    end = float("-inf")
    for fault in sorted(faults, key=lambda fault: fault.at):
        if not groups or fault.at > end + apart_s:
            groups.append([])
        groups[-1].append(fault)
        end = max(end, fault.at + fault.lasts)
    return groups


def _play_episode(world: World, checks: Checks, episode: list[Fault], injected: Counter[str], settle: float) -> None:
    """Play one episode of faults, and check that the pair converges afterwards."""
    moves = checks.count_failovers()
    world.run(max(0.0, checks.began + episode[0].at - world.now - 1e-4))
    checks.check_no_failover(moves)
    world.reset_measurements()
    world.watch()
    for fault in episode:
        world.at(max(0.0, checks.began + fault.at - world.now), _begin_fault, world, checks, fault, injected)
    end = max(fault.at + fault.lasts for fault in episode)
    _run_until(world, checks, checks.began + end + settle)
    late = world.now + 2 * RETURNED_S
    while checks.is_failing_back() and world.now < late and not checks.violations:
        _run_until(world, checks, world.now + 0.5)
    if checks.violations:
        return
    checks.check_converged()
    checks.longest["none"] = max(checks.longest["none"], world.none_longest)
    if len(episode) == 1:
        checks.check_single_fault(episode[0])
    whole_at = world.now
    moves = checks.count_failovers()
    if not checks.violations:
        _run_until(world, checks, world.now + min(GUEST_WAITS_S, 2.9))
        checks.check_guests_served(whole_at - GUEST_WAITS_S)
        checks.check_no_failover(moves)


def _begin_fault(world: World, checks: Checks, fault: Fault, injected: Counter[str]) -> None:
    injected[fault.kind] += 1
    world.recent.append(f"{world.now:.6f} -- {fault.kind} {fault.who} {fault.which} {fault.how} for {fault.lasts} s")
    inject(world, fault)
    checks.on_fault_started(fault)
    world.at(fault.lasts, _end_fault, world, checks, fault)


def _end_fault(world: World, checks: Checks, fault: Fault) -> None:
    world.recent.append(f"{world.now:.6f} -- {fault.kind} {fault.who} has ended")
    checks.on_fault_ended(fault)


def _run_until(world: World, checks: Checks, end: float) -> None:
    """Run until the given time, or until an invariant is violated."""
    while world.now < end and not checks.violations:
        world.run(min(2.0, end - world.now))
