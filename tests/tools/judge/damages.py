"""Works out from the judge's own faults what was broken when, and when no gateway could see that."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from .harms import DEATH, Sign, Trait
from .history import ERROR_S
from .record import GATEWAYS, Blow, Record, Span, merge

#: The gateways don't hear each other. Each says so of the other one.
UNHEARD = Sign(("peer", "hold", "wait", "peer_lost"))


@dataclass(eq=False)
class Damage:
    """One sign of a fault. Repetitions count as one if the pauses between them are within the judge's precision.

    :param gateway: None if the sign is shared.
    :param hidden: when no gateway could see it.
    """

    sign: Sign
    gateway: str | None
    blows: list[Blow]
    hidden: list[Span] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.sign.keys[0]} by {', '.join(map(str, self.blows))}"

    @property
    def span(self) -> Span:
        """From the judge's first deed to the end of its last one."""
        return Span(self.blows[0].start, max(blow.end for blow in self.blows))

    @property
    def certain(self) -> list[Span]:
        """The times between those deeds. A stop or a boot takes seconds, and the judge can't tell which one counts."""
        return merge(Span(blow.start + blow.dealt_in_s, blow.end - blow.repaired_in_s) for blow in self.blows)

    @property
    def visible(self) -> list[Span]:
        return [part for span in self.certain for part in span.without(self.hidden)]

    def is_named_by(self, key: str) -> bool:
        return any(fnmatchcase(key, pattern) for pattern in self.sign.keys)


def list_damages(record: Record) -> list[Damage]:
    """Return them, oldest first."""
    damages: list[Damage] = []
    for blow in sorted([*record.blows, *_list_partings(record)], key=lambda blow: blow.start):
        for sign in blow.signs:
            for gateway in [None] if sign.shared else filter(blow.strikes, GATEWAYS):
                same = (each for each in damages if (each.sign.keys[0], each.gateway) == (sign.keys[0], gateway))
                if earlier := next((each for each in same if blow.start < each.span.end + ERROR_S), None):
                    earlier.blows.append(blow)
                    keys = tuple(dict.fromkeys(earlier.sign.keys + sign.keys))
                    earlier.sign = earlier.sign._replace(keys=keys, watched=earlier.sign.watched and sign.watched)
                else:
                    damages.append(Damage(sign, gateway, [blow]))
    for damage in damages:
        hiding = (each.span for each in damages if each.span.overlaps(damage.span) and _hides(each, damage))
        damage.hidden = merge(hiding)
    return damages


def _list_partings(record: Record) -> Iterator[Blow]:
    """Yield the times in which two faults together took every link, as faults of their own."""
    for links in (blow for blow in record.blows if Trait.CUTS_LINKS in blow.traits):
        for lan in (blow for blow in record.blows if Trait.CUTS_LAN in blow.traits):
            start, end = max(links.start, lan.start), min(links.end, lan.end)
            if start < end:
                yield Blow(f"{links.kind} with {lan.kind}", links.harm, None, start, end, signs=(UNHEARD,))


def _hides(other: Damage, damage: Damage) -> bool:
    """A dead gateway sees nothing of itself, of the links or of its peer, and the peer sees only its death."""
    if other is damage:
        return False
    if other.sign.keys[0] == "peer" and any(blow.harm is DEATH for blow in other.blows):
        return damage.gateway in (None, other.gateway) or damage.sign.keys[0] == "peer"
    return other.sign.keys[0] in damage.sign.hidden_by
