"""What the judge did to a pair, and what guests and the operator saw. Times are seconds on the stage's clock."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from .harms import SERVICES, Harm, Service, Sign, Trait

GATEWAYS = ("a", "b")
FOREVER = float("inf")
WriteKind = Literal["sale", "bulk", "file"]


class Span(NamedTuple):
    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def overlaps(self, other: Span) -> bool:
        return self.start <= other.end and other.start <= self.end

    def without(self, holes: Iterable[Span]) -> list[Span]:
        """Return the parts that no hole covers."""
        parts = []
        start = self.start
        for hole in sorted(filter(self.overlaps, holes)):
            parts.append(Span(start, hole.start))
            start = max(start, hole.end)
        return [part for part in (*parts, Span(start, self.end)) if part.seconds > 0]


@dataclass
class Blow:
    """A fault as it was dealt.

    :param gateway: None if it struck the pair.
    :param dealt_in_s: how long the judge needed to cause it, from ``start`` on.
    :param repaired_in_s: the same for its repair, such as a boot, until ``end``.
    """

    kind: str
    harm: Harm
    gateway: str | None
    start: float
    end: float = FOREVER
    traits: Trait = Trait.NONE
    signs: tuple[Sign, ...] = ()
    dealt_in_s: float = 0.0
    repaired_in_s: float = 0.0

    def __str__(self) -> str:
        return f"{self.kind} on {self.gateway or 'both'} from {self.start:.1f} to {self.end:.1f} s"

    @property
    def span(self) -> Span:
        """From the fault until its gateway has recovered."""
        return Span(self.start, self.end + self.harm.recovery_s)

    def strikes(self, gateway: str) -> bool:
        return self.gateway in (None, gateway)


class Move(NamedTuple):
    """The virtual IP has a new sole holder."""

    at: float
    source: str
    target: str


class Listed(NamedTuple):
    """A time in which guests were not served, according to a gateway's history."""

    span: Span
    kind: Literal["outage", "failover", "gap", "blackout"]


class Line(NamedTuple):
    """One incident of a gateway's history.

    :param key: the alarm or event that it names as its cause, without ``peer_``; "" if it names none.
    :param gateway: the one that it blames, or that took over.
    :param seconds: its length, of all ``times`` together. None: it gives none.
    :param is_planned: it is filed under maintenance, or as harmless.
    """

    at: float
    kind: Literal["fault", "outage", "failover", "split-brain"]
    key: str
    gateway: str
    seconds: float | None = None
    times: int = 1
    is_planned: bool = False
    text: str = ""

    def __str__(self) -> str:
        length = "no length" if self.seconds is None else f"{self.seconds:.0f} s"
        times = f" in {self.times} times" if self.times > 1 else ""
        return f"{self.key or self.kind} of {self.gateway} at {self.at:.1f} s, {length}{times} ({self.text[:160]})"


class Write(NamedTuple):
    """A row, a deletion or a file that a gateway has acknowledged.

    :param numbers: the invoice number and the voucher on a sale's receipt.
    """

    name: str
    gateway: str
    at: float
    kind: WriteKind = "sale"
    numbers: tuple[str, ...] = ()


class Absence(NamedTuple):
    """A write that was not in service at ``at``, although both gateways were back."""

    write: Write
    at: float
    quarantined: bool


class Quarantine(NamedTuple):
    """What both gateways had in quarantine after a step.

    :param in_service: the names of its writes that the active gateway had too.
    :param lacking: those of its other writes, confirmed or not.
    """

    at: float
    rows: int
    in_service: set[str]
    lacking: set[str]


@dataclass(frozen=True)
class Finding:
    """A violation, or with ``apart`` an outage that no rule can prevent or that the rules demand."""

    name: str
    text: str
    apart: bool = False


@dataclass
class Record:
    """One episode.

    :param own_s: see :class:`.schedule.Site`.
    :param event: the last fault of the last step, unless it was refused.
    :param audits: when the judge looked for the absences, after each step.
    :param alarms: the critical alarms and "offline" headlines of a healthy site, and when each was first seen.
    :param headlines: how many of the gateways' verdicts were compared with what guests got.
    :param looks: how often each verdict was seen while a fault lasted.
    :param messages: the subjects that the operator got, each with its time.
    :param broken: the safety invariants that the stage found broken, with a text for each.
    :param stalls: when the machine that runs the judge stood still.
    :param untried: when no guest tried to browse, or none tried to buy.
    :param overloads: when that machine had hardly an idle processor.
    :param histories: the outages that each gateway's history lists at the end.
    :param lines: all its incidents, oldest first.
    """

    own_s: float = 0.0
    blows: list[Blow] = field(default_factory=list)
    event: Blow | None = None
    outages: dict[Service, list[Span]] = field(default_factory=lambda: {service: [] for service in SERVICES})
    moves: list[Move] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    audits: list[float] = field(default_factory=list)
    absences: list[Absence] = field(default_factory=list)
    quarantines: list[Quarantine] = field(default_factory=list)
    alarms: dict[str, float] = field(default_factory=dict)
    headlines: int = 0
    wrong_headlines: list[Finding] = field(default_factory=list)
    looks: Counter[str] = field(default_factory=Counter)
    messages: list[str] = field(default_factory=list)
    broken: dict[str, str] = field(default_factory=dict)
    stalls: list[Span] = field(default_factory=list)
    untried: list[Span] = field(default_factory=list)
    overloads: list[Span] = field(default_factory=list)
    histories: dict[str, list[Listed]] = field(default_factory=dict)
    lines: dict[str, list[Line]] = field(default_factory=dict)
    logs: list[str] = field(default_factory=list)
    holder: str = GATEWAYS[0]

    def forget_outages(self) -> None:
        for outages in self.outages.values():
            outages.clear()

    def see_holders(self, holders: list[str], at: float) -> None:
        """Note which gateways have the virtual IP."""
        if len(holders) == 1 and holders[0] != self.holder:
            self.moves.append(Move(at, self.holder, holders[0]))
            self.holder = holders[0]


def other(gateway: str) -> str:
    return GATEWAYS[gateway == GATEWAYS[0]]


def merge(spans: Iterable[Span]) -> list[Span]:
    """Return the spans in order, with those that overlap joined."""
    merged: list[Span] = []
    for span in sorted(spans):
        if merged and merged[-1].overlaps(span):
            merged[-1] = Span(merged[-1].start, max(merged[-1].end, span.end))
        else:
            merged.append(span)
    return merged
