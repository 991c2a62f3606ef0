"""Audits the shop's books. As on a single gateway, each confirmed write is in service, and no number is given twice."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator

from .harms import Trait
from .record import FOREVER, Absence, Finding, Record, Span, Write
from .waits import may_overrule

OUTLASTED = "a fault outlasted the wait"
SPLIT = "a split without any link"
BULK = "a bulk row was not copied yet"


def audit(record: Record) -> Iterator[Finding]:
    """Yield a finding for each step and each way in which its writes went wrong."""
    repeats = list_repeats(record)
    for step in itertools.starmap(Span, itertools.pairwise([-FOREVER, *record.audits, FOREVER])):
        absences = [absence for absence in record.absences if step.start < absence.at <= step.end]
        twice = [write for write in repeats if step.start < write.at <= step.end]
        exception = _find_exception(record, step) if absences or twice else ""
        wrong = defaultdict(list)
        for absence in absences:
            wrong[_name_absence(record, absence, exception)].append(absence.write)
        if twice and not exception:
            wrong["number given twice"] = twice
        faults = ", ".join([str(blow) for blow in record.blows if blow.start < step.end][-2:])
        for name, writes in wrong.items():
            first = writes[0]
            text = f"{len(writes)}, such as {first.name} on {first.gateway} at {first.at:.1f} s; {faults}"
            yield Finding(name, text, apart=name in (OUTLASTED, SPLIT, BULK))


def list_repeats(record: Record) -> list[Write]:
    """Return the sales whose invoice number or voucher a later sale got too."""
    owners: dict[str, Write] = {}
    repeats: list[Write] = []
    for write in record.writes:
        repeats += {owners[number] for number in write.numbers if number in owners}
        owners |= dict.fromkeys(write.numbers, write)
    return repeats


def _find_exception(record: Record, step: Span) -> str:
    """Return why both gateways were right to accept writes in this step; "" if they were not."""
    if any(Trait.SPLITS in blow.traits and step.start <= blow.start < step.end for blow in record.blows):
        return SPLIT
    rows = (write for write in record.writes if write.kind != "file")
    firsts = (write for before, write in itertools.pairwise(rows) if write.gateway != before.gateway)
    if any(step.start < write.at <= step.end and may_overrule(record, write.gateway, write.at) for write in firsts):
        return OUTLASTED
    return ""


def _name_absence(record: Record, absence: Absence, exception: str) -> str:
    write = absence.write
    if not absence.quarantined:
        return "write lost"
    if not any(later.gateway != write.gateway and write.at <= later.at <= absence.at for later in record.writes):
        return "needless quarantine"
    return exception or {"sale": "sale out of service", "file": "file out of service", "bulk": BULK}[write.kind]
