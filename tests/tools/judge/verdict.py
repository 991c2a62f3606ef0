"""Judges the record of an episode."""

from collections.abc import Iterator
from dataclasses import dataclass

from .books import audit
from .harms import (
    DEAD_APP,
    DEATH,
    DEATH_IN_MAINTENANCE_S,
    DEATH_S,
    HARMLESS,
    MISLEADING,
    SERVICES,
    Harm,
    Service,
    Trait,
)
from .history import judge_histories
from .lines import judge_lines
from .record import FOREVER, GATEWAYS, Blow, Finding, Move, Record, Span, merge
from .waits import list_waits

#: Each simulated sale waits for its commit. That is no outage.
COMMIT_S = 0.005
#: A fault explains an outage that begins this long after its repair, and a move this long after it.
OUTAGE_AFTERMATH_S = 1.0
MOVE_AFTERMATH_S = 10.0
#: A switch that starts gives the two gateways their carriers within this time, so the role waits that long.
SWITCH_S = 5.0
_CABLES = {"pull_lan": {"lan"}, "pull_wan": {"wan"}, "pull_all": {"lan", "wan"}}
#: One fault, or one guest, must not cause more than a trial and a return in this time.
SWING_S = 600.0


@dataclass(frozen=True)
class Outage:
    """A time in which guests lacked a service that one gateway could have given throughout.

    :param blows: the faults of that time.
    """

    service: Service
    span: Span
    able: str
    blows: list[Blow]

    @property
    def harm(self) -> Harm:
        """The harm with the longest limit."""
        return max([HARMLESS, *(blow.harm for blow in self.blows)], key=lambda harm: harm.limit_s(self.service))


def judge(record: Record) -> list[Finding]:
    """Return the violations, and what is counted apart."""
    return [
        *filter(None, (_judge_outage(record, outage) for outage in list_outages(record))),
        *audit(record),
        *_judge_moves(record),
        *_judge_swings(record),
        *record.wrong_headlines,
        *judge_histories(record),
        *judge_lines(record),
        *(Finding("false alarm", f"{key} at {at:.1f} s") for key, at in record.alarms.items()),
        *(Finding(name, text) for name, text in record.broken.items()),
    ]


def list_outages(record: Record) -> Iterator[Outage]:
    """Yield for each service the parts of its outages in which a gateway could have served."""
    for service in SERVICES:
        for whole in merge(record.outages[service]):
            if whole.seconds < COMMIT_S:
                continue
            parts = {
                part: gateway
                for gateway in GATEWAYS
                for part in whole.without(
                    blow.span for blow in record.blows if blow.strikes(gateway) and service in blow.harm.stops
                )
            }
            for part, gateway in parts.items():
                if not any(larger != part and not part.without([larger]) for larger in parts):
                    lately = Span(part.start - OUTAGE_AFTERMATH_S, part.end)
                    yield Outage(service, part, gateway, [blow for blow in record.blows if blow.span.overlaps(lately)])


def _judge_outage(record: Record, outage: Outage) -> Finding | None:
    limit_s = outage.harm.limit_s(outage.service) + record.own_s
    if outage.span.seconds <= limit_s:
        return None
    text = (
        f"guests could not {outage.service} for {outage.span.seconds:.1f} s from {outage.span.start:.1f} s, although "
        f"{outage.able} could serve; the limit is {limit_s:.0f} s; {', '.join(map(str, outage.blows)) or 'no fault'}"
    )
    reasons = list(_list_reasons(record, outage))
    for part in outage.span.without(span for _, span in reasons):
        if sum(running.seconds for running in part.without(record.stalls)) > limit_s:
            return Finding("offline", text)
    reasons += [("the judge's machine stood still", stall) for stall in record.stalls]
    name, _ = max(reasons, key=lambda reason: -sum(part.seconds for part in outage.span.without([reason[1]])))
    return Finding(name, text, apart=True)


def _list_reasons(record: Record, outage: Outage) -> Iterator[tuple[str, Span]]:
    """Yield the times in which no rule could end an outage, or a rule forbade it."""
    stopping = [blow for blow in outage.blows if outage.service in blow.harm.stops]
    for blow in stopping:
        if not blow.harm.visible:
            yield f"no rule sees {blow.kind}", blow.span
    if outage.service == "buy":
        yield from list_waits(record)
    if stopping:
        yield from _list_bars(outage, stopping)


def _list_bars(outage: Outage, stopping: list[Blow]) -> Iterator[tuple[str, Span]]:
    """Yield the times in which these faults are too little to give the role to the gateway that could serve."""
    facts = [blow for blow in stopping if blow.harm.moves != "trial"]
    cuts_all_off = any("browse" in blow.harm.stops and Trait.ONE_NETWORK not in blow.traits for blow in facts)
    for blow in (blow for blow in outage.blows if blow.strikes(outage.able)):
        if any(_take_same_carrier(blow, each) for each in stopping if not each.strikes(outage.able)):
            yield "a carrier that both have lacked waits for the switch", Span(blow.end, blow.end + SWITCH_S)
        elif blow.harm is MISLEADING and not facts:
            yield "the passive gateway fails the same test", blow.span
        elif Trait.MAINTENANCE in blow.traits and not cuts_all_off:
            yield f"maintenance does not yield to {'a partial fault' if facts else 'traffic'}", blow.span
        elif Trait.MAINTENANCE in blow.traits:
            for at in (fact.start for fact in facts if fact.harm is DEATH):
                yield "maintenance yields late to a death", Span(at, at + DEATH_IN_MAINTENANCE_S - DEATH_S)


def _take_same_carrier(one: Blow, other: Blow) -> bool:
    return bool(_CABLES.get(one.kind, set()) & _CABLES.get(other.kind, set())) and one.span.overlaps(other.span)


def _list_causes(record: Record, move: Move) -> list[Blow]:
    """Return the faults for which the role may have left a gateway."""
    lately = [blow for blow in record.blows if blow.span.overlaps(Span(move.at - MOVE_AFTERMATH_S, move.at))]
    if any(blow.harm is DEAD_APP and blow.strikes(move.target) and move.at < blow.end for blow in lately):
        lately = [blow for blow in lately if blow.harm.stops]  # nothing less is worth a dead portal
    return [
        blow
        for blow in lately
        if (blow.strikes(move.source) and blow.harm.moves != "never") or _brings_newest_data(record, move, blow)
    ]


def _brings_newest_data(record: Record, move: Move, blow: Blow) -> bool:
    """Return whether the role goes to a gateway that is back from this fault, and was the last to accept a row."""
    if not (blow.strikes(move.target) and blow.harm.moves != "never" and blow.end <= move.at):
        return False
    earlier = (write for write in reversed(record.writes) if write.at < move.at and write.kind != "file")
    last = next((write for write in earlier if write.gateway == move.source or write.at < blow.end), None)
    return last is not None and last.gateway == move.target


def _judge_moves(record: Record) -> Iterator[Finding]:
    for move in record.moves:
        if not _list_causes(record, move):
            last = [str(blow) for blow in record.blows if blow.start <= move.at][-2:]
            yield Finding("moved for nothing", f"to {move.target} at {move.at:.1f} s, after {', '.join(last) or '-'}")


def _judge_swings(record: Record) -> Iterator[Finding]:
    """A move and a return are enough for anything that the judge does."""
    deeds = [at for blow in record.blows for at in (blow.start, blow.end)]
    reported_until = -FOREVER
    for first, third in zip(record.moves, record.moves[2:], strict=False):
        undisturbed = not any(first.at < at <= third.at for at in deeds)
        if undisturbed and third.at - first.at < SWING_S and first.at > reported_until:
            reported_until = first.at + SWING_S
            faults = ", ".join(str(blow) for blow in record.blows if blow.span.overlaps(Span(first.at, third.at)))
            yield Finding("swings", f"three moves from {first.at:.1f} to {third.at:.1f} s; {faults or 'no fault'}")
