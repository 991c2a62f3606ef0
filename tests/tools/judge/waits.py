"""When writes may wait for the other gateway's data, and when that wait may end without it."""

from collections.abc import Iterator

from .harms import BOOT_S, CLEAN_STOP_WAIT_S, DEAD_DATABASE, DEATH, DEATH_S, STALE_WAIT_S, Trait
from .record import FOREVER, GATEWAYS, Blow, Record, Span, merge, other

#: A standby has this long to catch up, or to give the role back, once that is possible.
CATCH_UP_S = 10.0
#: The gateways and the judge may disagree by this much on when a fault began.
PRECISION_S = 1.0


def list_waits(record: Record) -> Iterator[tuple[str, Span]]:
    """Yield the times in which a gateway may refuse writes, each with its reason."""
    for gateway in GATEWAYS:
        for span in _list_waits_after_start(record, gateway):
            yield "writes wait for a gateway that may know more", span
        for span in _list_waits_while_behind(record, gateway):
            yield "writes wait on a gateway that is behind", span


def may_overrule(record: Record, gateway: str, at: float) -> bool:
    """Return whether a fault has kept the peer's data from this gateway for longer than its writes must wait."""
    return any(
        away.start + _measure_wait(record, gateway, away) - PRECISION_S <= at <= away.end + CATCH_UP_S
        for away in _list_times_away(record, other(gateway))
    )


def _list_waits_after_start(record: Record, gateway: str) -> Iterator[Span]:
    """Yield when a gateway that was dead or cut off itself could not ask the other one for newer writes."""
    for own in record.blows:
        if _misses_news(own) and own.strikes(gateway) and not _has_sold_alone(record, gateway, own.start):
            for away in filter(own.span.overlaps, _list_times_away(record, other(gateway))):
                wait_s = CLEAN_STOP_WAIT_S if _list_clean_stops(record, other(gateway), away) else STALE_WAIT_S
                yield Span(own.end, min(away.end, max(own.end, away.start) + BOOT_S + wait_s))


def _has_sold_alone(record: Record, gateway: str, until: float) -> bool:
    """Return whether a gateway has sold beside a dead peer for long enough to remember that it has the newest data."""
    deaths = (blow for blow in record.blows if blow.harm is DEATH and blow.gateway == other(gateway))
    since = min((blow.start for blow in deaths if blow.end > until), default=FOREVER)
    return any(write.gateway == gateway and since < write.at < until - DEATH_S for write in record.writes)


def _list_waits_while_behind(record: Record, gateway: str) -> Iterator[Span]:
    """Yield when a gateway that may be behind could neither fetch the peer's writes nor give the role back."""
    peer = other(gateway)
    lags = [blow.span for blow in record.blows if Trait.HOLDS_COPY in blow.traits or _hides_data(blow, gateway)]
    lags += [Span(move.at, move.at) for move in record.moves if move.target == peer]
    times_away = _list_times_away(record, peer)
    overdue = [Span(away.start + _measure_wait(record, gateway, away) + BOOT_S, away.end) for away in times_away]
    dead = [Span(blow.start, blow.end) for blow in record.blows if blow.harm is DEATH and blow.strikes(gateway)]
    unfit = [blow.span for blow in record.blows if blow.strikes(peer) and blow.harm.stops]
    for fault in _prolong(unfit):
        began = Span(fault.start, fault.start + PRECISION_S)
        if any(map(began.overlaps, _prolong(lags))):
            parted = next(filter(began.overlaps, _prolong([*lags, *times_away])))
            wait = Span(fault.start, min(fault.end, parted.end))
            yield from wait.without(span for span in overdue + dead if span.seconds > 0)


def _list_times_away(record: Record, gateway: str) -> list[Span]:
    """Return when a gateway was heard on no link, or its database did not work."""
    spans = [blow.span for blow in record.blows if _hides_data(blow, gateway)]
    for links in (blow for blow in record.blows if Trait.CUTS_LINKS in blow.traits):
        for lan in (blow for blow in record.blows if Trait.CUTS_LAN in blow.traits and blow.span.overlaps(links.span)):
            spans.append(Span(max(links.start, lan.start), min(links.end, lan.end)))
    return merge(spans)


def _measure_wait(record: Record, gateway: str, away: Span) -> float:
    """Return how long a gateway must wait for an absent peer. It knows of a clean stop only if it could hear it."""
    own = [blow for blow in record.blows if blow.strikes(gateway) and blow.span.overlaps(away)]
    if any(Trait.NO_COPY in blow.traits for blow in own):
        return FOREVER
    is_told = _list_clean_stops(record, other(gateway), away) and not any(map(_misses_news, own))
    return CLEAN_STOP_WAIT_S if is_told else STALE_WAIT_S


def _list_clean_stops(record: Record, gateway: str, away: Span) -> list[Blow]:
    stops = (blow for blow in record.blows if Trait.CLEAN_STOP in blow.traits)
    return [blow for blow in stops if blow.strikes(gateway) and blow.span.overlaps(away)]


def _misses_news(blow: Blow) -> bool:
    return blow.harm is DEATH or Trait.CUTS_OFF in blow.traits


def _hides_data(blow: Blow, gateway: str) -> bool:
    return blow.strikes(gateway) and (blow.harm in (DEATH, DEAD_DATABASE) or Trait.BREAKS_DATABASE in blow.traits)


def _prolong(spans: list[Span]) -> list[Span]:
    return merge(Span(span.start, span.end + CATCH_UP_S) for span in spans)
