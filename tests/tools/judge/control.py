"""Compares a cell of the table with its control: a hotel whose only gateway meets the same event."""

from collections.abc import Iterator
from typing import TypedDict

from .books import list_repeats
from .harms import HARMLESS, SERVICES, Service
from .record import FOREVER, Finding, Record, Span, merge
from .verdict import COMMIT_S
from .waits import list_waits


class Figures(TypedDict):
    """What a cell has cost. The times count from the event. A single gateway keeps all its sales."""

    sales: int
    out_of_service: int
    given_twice: int
    outage_s: float
    pause_s: float
    #: the part of the pause in which writes were allowed to wait
    wait_s: float
    control_outage_s: float
    control_pause_s: float


def measure(record: Record) -> Figures:
    pauses = _list_outages(record, "buy")
    waits = [span for _, span in list_waits(record)]
    unexcused = [part for pause in pauses for part in pause.without(waits)]
    return {
        "sales": sum(write.kind == "sale" for write in record.writes),
        "out_of_service": sum(absence.write.kind == "sale" for absence in record.absences),
        "given_twice": len(list_repeats(record)),
        "outage_s": _add_up(_list_outages(record, "browse")),
        "pause_s": _add_up(pauses),
        "wait_s": round(_add_up(pauses) - _add_up(unexcused), 1),
        "control_outage_s": _add_up(_list_control_outages(record, "browse")),
        "control_pause_s": _add_up(_list_control_outages(record, "buy")),
    }


def compare_with_control(record: Record) -> Iterator[Finding]:
    """Yield the services that the pair denied while a single gateway gave them, beyond the event's limit."""
    harm = record.event.harm if record.event else HARMLESS
    for service in SERVICES:
        excused = [*_list_control_outages(record, service), *record.stalls]
        if service == "buy":
            excused += [span for _, span in list_waits(record)]
        parts = [part for outage in _list_outages(record, service) for part in outage.without(excused)]
        if worse := [part for part in parts if part.seconds > harm.limit_s(service) + record.own_s]:
            text = f"guests could not {service} for {_add_up(worse)} s from {worse[0].start:.1f} s; {record.event}"
            yield Finding("worse than one gateway", text)


def _list_outages(record: Record, service: Service) -> list[Span]:
    before = Span(-FOREVER, record.event.start if record.event else FOREVER)
    outages = (outage for outage in merge(record.outages[service]) if outage.seconds >= COMMIT_S)
    return [part for outage in outages for part in outage.without([before])]


def _list_control_outages(record: Record, service: Service) -> list[Span]:
    event = record.event
    return [event.span] if event and service in event.harm.stops else []


def _add_up(spans: list[Span]) -> float:
    return round(sum((span.seconds for span in spans), 0.0), 1)
