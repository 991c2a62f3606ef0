"""What must hold whatever happens: named checks with their bounds, in one table."""

from __future__ import annotations

import math
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from flask_hsmx_cluster.core.decision import bounds, events
from flask_hsmx_cluster.core.decision.arbiter import REPLY_TIMEOUT_S
from flask_hsmx_cluster.core.decision.model import ArbiterUse, HandoverReason, Role, Term, Timing
from flask_hsmx_cluster.core.decision.passive import ONLY_ARP_REASON
from flask_hsmx_cluster.core.heartbeat.worker_clients import GRANT_MARGIN_S

from .arbiter import VAIN_S, ArbiterWorld
from .faults import Fault, settle_s
from .kernel import latest_s
from .machine import Machine
from .operators import SOMEBODY
from .services import SILENT_LEASES
from .single_fault import MOVES_ALWAYS, STATED, nothing_to, parts, single_fault
from .world import World

#: A fault short of a parting of the two may cause two gateways on the address for this long, s.
MAX_TWO_S = 0.05
#: Guests look anew after 5 s without an answer, once a second.
GUEST_WAITS_S = 8.0
#: A pair in which the preferred gateway gets the role back is whole again so much later, s.
RETURNED_S = 5.0


def two_after_parting_s(timing: Timing) -> float:
    """Return how long two may hold an address once they hear each other again, s: one heartbeat, one more if lost."""
    return 2 * timing.interval_s + MAX_TWO_S


def two_arbitrated_s(timing: Timing) -> float:
    """Return how long two that hear nothing of each other may serve once both reach the arbiter, s.

    One must notice that it is not heard, have an earlier question behind it, and ask.
    """
    return timing.proof_s / 2 + VAIN_S + REPLY_TIMEOUT_S + MAX_TWO_S


def one_arbitrated_s(timing: Timing, data: bool) -> float:
    """Return how long after the last other fault exactly one of two that are parted serves, s.

    A word has to end by itself, an agent listens before it asks, and what is well again counts after 5 s.
    """
    word_s = math.ceil(timing.give_up_s) + GRANT_MARGIN_S
    return word_s + timing.boot_hold_s + 5 + 4 * timing.interval_s + (timing.stale_wait_s if data else 0.0)


def served_again_s(timing: Timing, data: bool, services: bool = False) -> float:
    """Return how long after the last fault nobody may answer, s: what is left of any is at most to boot together."""
    return bounds.bound(bounds.Fault.BOOT_TOGETHER, bounds.Site(timing, data, services)).none_s


@dataclass(frozen=True)
class Invariant:
    """One check.

    :param name: as violations name it.
    :param promise: what holds, for people.
    :param bound: of it, for people; ``bound_s``: in s for a timing, data shared or not, or None.
    """

    name: str
    promise: str
    bound: str
    bound_s: Callable[[Timing, bool], float] | None = None


INVARIANTS: tuple[Invariant, ...] = (
    Invariant(
        "two_holders",
        "No address is answered by two gateways that can hear each other.",
        "50 ms",
        lambda _timing, _data: MAX_TWO_S,
    ),
    Invariant(
        "two_after_parting",
        "Two that were parted (no datagram passed in one direction, or one machine stood still) and both served "
        "are one again once they hear each other.",
        "two heartbeats and 50 ms",
        lambda timing, _data: two_after_parting_s(timing),
    ),
    Invariant(
        "two_unattended",
        "Where an agent is dead, and the other one could not see its port, or it, or only answers that could be "
        "forged, when it claimed, or settings gave it the address later, the kernel ends its lease.",
        "a lease, the kernel's delay, and 50 ms",
        lambda timing, _data: timing.lease_s + latest_s(timing.lease_s) + MAX_TWO_S,
    ),
    Invariant(
        "two_required",
        "Where an arbiter is required, no address is answered by two gateways, parted or not.",
        "never",
        lambda _timing, _data: 0.0,
    ),
    Invariant(
        "two_arbitrated",
        "Two that are parted, and both served, are one again once both reach the arbiter.",
        "half a proof, three members that do not answer, and a question",
        lambda timing, _data: two_arbitrated_s(timing),
    ),
    Invariant(
        "one_arbitrated",
        "Of two that are parted, and both reach the arbiter, exactly one serves.",
        "start-up delay, the time of a word that ends by itself, 5 s, 4 heartbeats, and the wait for older data",
        one_arbitrated_s,
    ),
    Invariant(
        "single_fault",
        "A single fault costs no more, of nobody or of two on the address, than its kind may.",
        "as `docs/guarantees.md` states",
    ),
    Invariant(
        "moved_for_nothing",
        "A single fault at the passive gateway moves nothing.",
        "0 moves",
        lambda _timing, _data: 0.0,
    ),
    Invariant(
        "served_again",
        "After the last fault, once both agents run, it is not for long that nobody answers.",
        "as two that boot together",
        served_again_s,
    ),
    Invariant(
        "one_holder",
        "Some healthy gateway, and one only, holds the address after the last fault has ended.",
        "start-up delay + 14 s + 12 heartbeats, and the wait for older data",
        settle_s,
    ),
    Invariant(
        "guests_served",
        "Every guest has been served since.",
        "8 s later",
        lambda timing, data: settle_s(timing, data) + GUEST_WAITS_S,
    ),
    Invariant(
        "no_flapping",
        "A pair in equal health, whole again, never moves the role.",
        "0 moves",
        lambda _timing, _data: 0.0,
    ),
    Invariant("term_twice", "No term is used twice, whatever crashes between whichever effects.", "never"),
    Invariant("term_back", "A gateway's terms only grow, over every crash and restart.", "never"),
    Invariant(
        "acknowledged_lost",
        "A write that was acknowledged is on the gateway that goes on, or in quarantine.",
        "0 writes",
    ),
    Invariant(
        "confirmed_missing", "A gateway that takes over has every write that both gateways had confirmed.", "0 writes"
    ),
    Invariant(
        "not_converged",
        "A healed pair is whole without a person: both agents run, one follows, writes are confirmed by both.",
        "as one_holder",
        settle_s,
    ),
    Invariant(
        "services_twice",
        "What runs on one gateway only never runs on both that can hear each other.",
        "three quarters of a lease: their watchdog's time",
        lambda timing, _data: SILENT_LEASES * timing.lease_s,
    ),
    Invariant("raised", "No exception leaves the shipped code.", "never"),
    Invariant("wall_clock", "No effect depends on the wall clock.", "the same bytes with other steps of it"),
    Invariant("reproducible", "One seed reproduces a run to the byte.", "the same bytes"),
)
NAMES = tuple(invariant.name for invariant in INVARIANTS)


@dataclass(frozen=True)
class Violation:
    """What did not hold.

    :param at: s after the pair was formed.
    :param recent: the last effects and faults before it.
    """

    at: float
    name: str
    text: str
    recent: tuple[str, ...] = ()

    def as_dict(self) -> dict[str, Any]:
        return {"at": round(self.at, 3), "name": self.name, "text": self.text, "recent": list(self.recent)}


@dataclass
class Checks:
    """Watches a world.

    :param began: when the pair was formed, s.
    """

    world: World
    began: float = 0.0
    violations: list[Violation] = field(default_factory=list)

    def __post_init__(self) -> None:
        world = self.world
        self._terms: dict[Term, str] = {}
        self._last: dict[str, int] = {}
        self._out_of_sight = False  #: the last claim was made while the other one's port, or agent, could not be seen
        for machine in world.machines.values():
            for term in machine.terms:
                self._took(machine, term)
        self._none_since: float | None = None
        self._outages: list[tuple[float, float]] = []  #: when nobody answered, from when until when
        self._two_since: float | None = None
        self._two_until = float("-inf")  #: when two have ended to answer last
        self._free_at = 0.0  #: from when on two are two, not the end of a parting
        self._twice_since: float | None = None
        self.longest: dict[str, float] = {"two": 0.0, "two_parted": 0.0, "none": 0.0}
        self._missed = 0
        self._returns: set[Term] = set()  #: terms that began because the preferred gateway was well again
        self._returned_at = float("-inf")
        self.use = world.use["a"] if isinstance(world, ArbiterWorld) else ArbiterUse.NONE
        self._stood_s = sum(machine.clocks.stood_s for machine in world.machines.values())
        self._under_way: list[Fault] = []
        self._parted_since = float("inf")  #: since when nothing else is wrong, and both reach the arbiter
        self._undecided_at = 0.0  #: when one of two that both serve last had no way to know better
        world.observers.append(self._effect)
        world.watchers.append(self._watch)

    def violate(self, name: str, text: str) -> None:
        assert name in NAMES
        self.violations.append(Violation(self.world.now - self.began, name, text, tuple(self.world.recent)))

    # While it runs ------------------------------------------------------------------------------------------

    def parted(self) -> bool:
        """Return whether the two cannot hear each other: in one direction nothing passes, or one stands still."""
        world = self.world
        if any(machine.paused for machine in world.machines.values()):
            return True
        return any(
            all(
                world.wires[path.name, name].cut or not world.passes(path.name, path.port, name)
                for path in machine.paths.values()
            )
            for name, machine in world.machines.items()
        )

    def begun(self, fault: Fault) -> None:
        self._under_way.append(fault)
        self.world.watch()

    def ended(self, fault: Fault) -> None:
        self._under_way.remove(fault)
        self.world.watch()

    def _watch_parting(self) -> None:
        """Power, a cable or a membership may have changed: is this a parting, or the end of one?"""
        now = self.world.now
        timing = self.world.timing
        if self.use is not ArbiterUse.NONE:
            self._watch_parted()
        if self.use is ArbiterUse.REQUIRED:
            stood_s = sum(machine.clocks.stood_s for machine in self.world.machines.values())
            if stood_s > self._stood_s:
                self._stood_s = stood_s
                self._free_at = now + timing.give_up_s
        elif self.parted():
            self._free_at = float("inf")
        elif self._free_at == float("inf"):
            self._free_at = now + two_after_parting_s(timing)

    def _watch(self) -> None:
        self._watch_parting()
        world = self.world
        now = self.world.now
        serving = bool(world.serving())
        if serving and self._none_since is not None:
            self._outages.append((self._none_since, now))
            self._none_since = None
        elif not serving and self._none_since is None:
            self._none_since = now
        two = len({machine.held for machine in world.machines.values() if machine.answers()}) == 1 and all(
            machine.answers() for machine in world.machines.values()
        )
        if two and self._two_since is None:
            self._two_since = now
            world.at(MAX_TWO_S + 0.001, self._check_split_brain, now)
        elif not two and self._two_since is not None:
            self._check_split_brain(self._two_since)
            key = "two" if self._two_since >= self._free_at else "two_parted"
            self.longest[key] = max(self.longest[key], now - self._two_since)
            self._two_since = None
            self._two_until = now
        twice = all(machine.followers.on for machine in world.machines.values())
        if twice and self._twice_since is None:
            self._twice_since = now
        elif not twice and self._twice_since is not None:
            self._check_services(self._twice_since)
            self._twice_since = None

    def _check_services(self, since: float) -> None:
        if self.world.now - max(since, self._free_at) > SILENT_LEASES * self.world.timing.lease_s:
            self.violate("services_twice", f"for {self.world.now - since:.3f} s")

    def _unattended_until(self) -> float | None:
        """Return until when the kernel alone may hold one of the two addresses, if the claim had to be made unseeing.

        Its agent is dead or stands still. The lease ends that.
        """
        ends = [
            machine.leased_at + machine.leased_for_s + latest_s(machine.leased_for_s) + MAX_TWO_S
            for machine in self.world.machines.values()
            if not self._attended(machine) or self._left_behind(machine)
        ]
        unseen = self._out_of_sight or any(map(self._moved_in, self.world.machines.values()))
        return max(ends) if ends and unseen else None

    def _left_behind(self, machine: Machine) -> bool:
        """Return whether its kernel has an address that its agent knows nothing of: the former one died just as another
        address came into force.
        """
        return machine.holds() and machine.held != self.world.settings[machine.name][1]

    @staticmethod
    def _moved_in(machine: Machine) -> bool:
        """Return whether settings gave it another address in its term, which the other one's kernel had already."""
        return machine.began_at < machine.changed_at and machine.peer.leased_at < machine.changed_at

    def _silenced(self, machine: Machine) -> bool:
        """Return whether nothing but answers for the address spoke for the other one, which could be forged.

        Its agent died while its heartbeats were lost, and its kernel has an ordinary lease still.
        """
        core = machine.core
        peer = machine.peer
        alone = core is not None and core.why == ONLY_ARP_REASON
        return alone and not self._attended(peer) and peer.leased_for_s <= self.world.timing.lease_s

    @staticmethod
    def _attended(machine: Machine) -> bool:
        return machine.runtime is not None and not machine.frozen and not machine.standing_still

    def _check_split_brain(self, since: float) -> None:
        """Two answer: is that longer than it may be?"""
        if self._two_since != since:
            return
        now = self.world.now
        if self.use is ArbiterUse.REQUIRED:
            if now - max(since, self._free_at) > 1e-6:
                self.violate("two_required", f"both have answered for {now - since:.3f} s")
            else:
                self.world.at(max(self._free_at - now, 0.0) + MAX_TWO_S, self._check_split_brain, since)
            return
        unattended_until = self._unattended_until()
        if unattended_until is not None and now < unattended_until:
            self.world.at(0.05, self._check_split_brain, since)
            self._free_at = max(self._free_at, now + 0.05 + two_after_parting_s(self.world.timing))
            self._undecided_at = now
        elif self._free_at == float("inf"):
            self._check_split_brain_after_partition(since)
            self.world.at(0.05, self._check_split_brain, since)
        elif unattended_until is not None:
            self.violate("two_unattended", f"both have answered for {now - since:.3f} s")
        elif now < self._free_at:
            self.world.at(self._free_at - now + 1e-6, self._check_split_brain, since)
        elif now - max(since, self._free_at) > MAX_TWO_S:
            self.violate("two_holders", f"both have answered for {now - since:.3f} s")
        elif since < self._free_at:
            self.violate("two_after_parting", f"both still answer {two_after_parting_s(self.world.timing):.3f} s after")
        else:
            self.world.at(MAX_TWO_S, self._check_split_brain, since)

    def _check_split_brain_after_partition(self, since: float) -> None:
        """Two that hear nothing of each other serve: has the arbiter had the time to end that?"""
        world = self.world
        if not isinstance(world, ArbiterWorld) or not self._arbitrated(world):
            self._undecided_at = world.now
        elif world.now - max(since, self._undecided_at) > two_arbitrated_s(world.timing):
            self.violate("two_arbitrated", f"both have answered for {world.now - since:.3f} s")

    def _arbitrated(self, world: ArbiterWorld) -> bool:
        return world.decides() and all(
            self._attended(machine) and not machine.paused for machine in world.machines.values()
        )

    def _watch_parted(self) -> None:
        """Look whether one serves, when two that are parted have long had nothing but the arbiter."""
        world = self.world
        assert isinstance(world, ArbiterWorld)
        alone = self._under_way and all(nothing_to(fault) for fault in self._under_way)
        if alone and self.parted() and self._arbitrated(world):  # the end of one parting ends those that overlap it
            if self._parted_since == float("inf"):
                self._parted_since = world.now
                world.at(one_arbitrated_s(world.timing, world.data), self._check_partition, world.now)
        else:
            self._parted_since = float("inf")

    def _check_partition(self, since: float) -> None:
        if self._parted_since == since:
            if len(serving := self.world.serving()) != 1:
                self.violate("one_arbitrated", f"{serving or 'nobody'} served")
            self.world.at(0.5, self._check_partition, since)

    def _effect(self, machine: Machine, effect: events.Effect) -> None:
        world = self.world
        if isinstance(effect, events.Claim) and not machine.goes_on_in(effect.term):
            parted = self.parted() and self._attended(machine.peer)
            unseen = not world.lan.between() or machine.peer.paused
            lately = world.now < self._free_at  # what it decided upon is older than the claim
            why = machine.core.why if machine.core is not None else ""
            by_operator = why.startswith(SOMEBODY)
            if by_operator:  # by one who cannot know when the other agent is back
                required = self.use is ArbiterUse.REQUIRED  # and its word is not waited for either
                most_s = world.timing.give_up_s if required else two_after_parting_s(world.timing)
                self._free_at = max(self._free_at, world.now + most_s)
            hidden = self._silenced(machine) or self._left_behind(machine.peer)
            self._out_of_sight = unseen or parted or lately or by_operator or hidden
            if why.startswith("it was the preferred gateway"):
                self._returns.add(effect.term)
                self._returned_at = world.now
            self._took(machine, effect.term)
        replication = world.replication
        if replication is not None and len(replication.missed) > self._missed:
            self._missed = len(replication.missed)
            _at, who, numbers = replication.missed[-1]
            self.violate("confirmed_missing", f"{who} took over without {len(numbers)} writes")

    def _took(self, machine: Machine, term: Term) -> None:
        """A gateway becomes active."""
        name = machine.name
        if term in self._terms:
            self.violate("term_twice", f"{name} took term {term} once more")
        if term.node != name * 32:
            self.violate("term_twice", f"{name} took a term of the other one, {term}")
        if term.counter <= self._last.get(name, 0):
            self.violate("term_back", f"{name} took term {term} after {self._last[name]}")
        self._terms[term] = name
        self._last[name] = max(self._last.get(name, 0), term.counter)

    # When all is quiet --------------------------------------------------------------------------------------

    def whole(self) -> None:
        """The last fault ended long enough ago: all must be well."""
        world = self.world
        if self._twice_since is not None:
            self._check_services(self._twice_since)
        leading = [m.name for m in world.machines.values() if m.core is not None and m.core.role is Role.ACTIVE]
        if len(leading) != 1 or world.serving() != leading:
            self.violate("one_holder", f"active: {leading}, serving: {world.serving()}")
            return
        for machine in world.machines.values():
            core = machine.core
            if core is None or (core.peer is None or not core.is_peer_fresh()) or core.maintenance:
                self.violate("not_converged", f"{machine.name}: no agent, or it does not hear the other one")
                return
            if core.health.causes and core.role is Role.ACTIVE:
                self.violate("not_converged", f"{machine.name} is active in ill health: {core.health.causes}")
        if world.replication is not None:
            self._data_is_whole(world.machines[leading[0]])

    def _data_is_whole(self, machine: Machine) -> None:
        replication = self.world.replication
        assert replication is not None
        assert machine.core is not None
        if lost := replication.forgotten(machine):
            self.violate("acknowledged_lost", f"{len(lost)} writes are neither there nor in quarantine: {lost[:5]}")
        if not machine.database.takes_writes():
            self.violate("not_converged", f"the database of {machine.name} takes no writes")
        elif self.world.synchronous and not machine.core.data.commits_wait_for_peer():
            self.violate("not_converged", f"writes on {machine.name} are not confirmed by both")

    def served_again(self, ended: float) -> None:
        """An episode is over, and the last fault ended then."""
        world = self.world
        ended = max(ended, *(machine.back_at for machine in world.machines.values()))
        most_s = served_again_s(world.timing, world.data, world.services)
        none_s = sum(max(until - max(since, ended), 0.0) for since, until in self._outages)
        self._outages.clear()
        if none_s > most_s:
            self.violate("served_again", f"nobody answered for {none_s:.3f} s after all; the bound is {most_s:.3f} s")

    def raised(self, error: Exception) -> None:
        """The shipped code has raised something."""
        where = traceback.extract_tb(error.__traceback__)[-1]
        self.violate("raised", f"{type(error).__name__}: {error}, at {Path(where.filename).name}:{where.lineno}")

    def guests_are_served(self, since: float) -> None:
        for guest in self.world.lan.guests:
            if guest.served_at < since:
                served = guest.served_at - self.began
                self.violate("guests_served", f"guest {guest.index} was last served at {served:.1f} s")

    def moves(self) -> int:
        """Return how often the role has moved, less what a preferred gateway is promised."""
        return len([term for term in self.world.terms if term not in self._returns])

    def returning(self) -> bool:
        """Return whether a preferred gateway is getting the role back, or has just got it: that is nobody's fault."""
        cores = [machine.core for machine in self.world.machines.values() if machine.core is not None]
        passes = (
            core.active.handover is not None and core.active.handover.motive is HandoverReason.PREFERRED
            for core in cores
        )
        takes = (core.role is Role.ACTIVE and core.renewed_at is None for core in cores)
        return self.world.now < self._returned_at + RETURNED_S or any(passes) or any(takes)

    def returns(self) -> int:
        """Return how often a preferred gateway got the role back."""
        return len(self.world.terms) - self.moves()

    def nothing_moved(self, before: int) -> None:
        """Since there were so many moves nothing has happened."""
        if self.moves() != before:
            self.violate("no_flapping", f"{self.moves() - before} moves while nothing happened")

    def damped(self) -> bool:
        """Return whether a move for health has lately been made, so that the next one waits (``health_flapping``)."""
        return any(
            machine.core and not machine.core.damping.allows(machine.core.now)
            for machine in self.world.machines.values()
        )

    def stalled(self) -> bool:
        """Return whether a machine was seen to stand still within the hour, so that silence takes longer to prove."""
        return any(machine.core and machine.core.stalls.longest_s for machine in self.world.machines.values())

    def knows_neighbours(self) -> bool:
        """Return whether both gateways can tell another VLAN from a dead port of the other one."""
        cores = (machine.core for machine in self.world.machines.values())
        return all(core is not None and core.ports["lan0"].neighbours.learned for core in cores)

    def at_passive(self, fault: Fault, was_active: str, moves: int) -> None:
        """An episode of one fault has ended."""
        counts = fault.kind in STATED and fault.kind not in MOVES_ALWAYS and not parts(fault)
        if moves and self.use is not ArbiterUse.NONE and nothing_to(fault):
            self.violate("moved_for_nothing", f"{fault.kind} moved the role {moves} times")
        elif moves and counts and fault.who != was_active:
            self.violate("moved_for_nothing", f"{fault.kind} at the passive gateway moved the role {moves} times")

    def single(self, fault: Fault, was_active: str, stalled: bool = False) -> None:
        """An episode of one fault has ended, which began while nothing was damped.

        :param stalled: :meth:`stalled`, when it began.
        """
        world = self.world
        site = bounds.Site(world.timing, data=world.data, services=world.services)
        limit = single_fault(fault, site, fault.who != was_active, stalled, self.use)
        if limit is None:
            return
        for what, found_s, most_s in (
            ("nobody answered", world.none_longest, limit.none_s),
            ("both answered", world.both, limit.two_s),
            ("both answered still", self._two_until - self.began - fault.at - fault.lasts, limit.two_after_s),
        ):
            if found_s > most_s + 1e-6:
                text = f"{fault.kind}: {what} for {found_s:.3f} s; the bound is {most_s:.3f} s"
                self.violate("single_fault", text)
