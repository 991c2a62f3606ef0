"""Audits the shop's books. As on a single gateway, each confirmed write is in service, and no number is given twice."""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterator

from .harms import HEALTHY, Trait
from .record import FOREVER, Absence, Finding, Quarantine, Record, Span, Write
from .waits import may_overrule

OUTLASTED = "a fault outlasted the wait"
SPLIT = "a split without any link"
BULK = "a bulk row was not copied yet"
FILE = "a file was not copied yet"
UNCONFIRMED = "an unconfirmed write is in quarantine"
NEEDLESS = "needless quarantine"
#: A file is on the other gateway after this time, unless a fault holds it up.
FILE_COPY_S = 5.0


def audit(record: Record) -> Iterator[Finding]:
    """Yield a finding for each step and each way in which its writes went wrong."""
    for step, absences, twice, exception in _list_steps(record):
        wrong = defaultdict(list)
        for absence in absences:
            wrong[_name_absence(record, absence, exception)].append(absence.write)
        if twice and not exception:
            wrong["number given twice"] = twice
        faults = ", ".join([str(blow) for blow in record.blows if blow.start < step.end][-2:])
        for name, writes in wrong.items():
            first = writes[0]
            text = f"{len(writes)}, such as {first.name} on {first.gateway} at {first.at:.1f} s; {faults}"
            yield Finding(name, text, apart=name in (OUTLASTED, SPLIT, BULK, FILE))
        for kept in record.quarantines:
            if step.start < kept.at <= step.end and (name := _name_quarantine(kept, absences)):
                text = f"{kept.rows} rows; {len(kept.in_service)} writes are in service, {len(kept.lacking)} are not"
                yield Finding(name, f"{text}; {faults}", apart=name == UNCONFIRMED)


def tally(record: Record) -> Counter[str]:
    """Count the sales, and what went wrong with them, apart from what the manual's exceptions excuse."""
    counts = Counter(sales=sum(write.kind == "sale" for write in record.writes))
    for _, absences, twice, exception in _list_steps(record):
        for absence in (absence for absence in absences if absence.write.kind == "sale"):
            is_excused = _name_absence(record, absence, exception) == exception
            counts["excused_out_of_service" if is_excused else "out_of_service"] += 1
        counts["excused_given_twice" if exception else "given_twice"] += len(twice)
    counts["needless_quarantines"] = sum(finding.name == NEEDLESS for finding in audit(record))
    return counts


def list_repeats(record: Record) -> list[Write]:
    """Return the sales whose invoice number or voucher a later sale got too."""
    owners: dict[str, Write] = {}
    repeats: list[Write] = []
    for write in record.writes:
        repeats += {owners[number] for number in write.numbers if number in owners}
        owners |= dict.fromkeys(write.numbers, write)
    return repeats


def _list_steps(record: Record) -> Iterator[tuple[Span, list[Absence], list[Write], str]]:
    """Yield each step's time, its absences, its repeats, and the exception that applies to them."""
    repeats = list_repeats(record)
    for step in itertools.starmap(Span, itertools.pairwise([-FOREVER, *record.audits, FOREVER])):
        absences = [absence for absence in record.absences if step.start < absence.at <= step.end]
        twice = [write for write in repeats if step.start < write.at <= step.end]
        yield step, absences, twice, _find_exception(record, step) if absences or twice else ""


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
        return NEEDLESS
    if write.kind == "file" and _may_stay_behind(record, write):
        return FILE
    return exception or {"sale": "sale out of service", "file": "file out of service", "bulk": BULK}[write.kind]


def _may_stay_behind(record: Record, file: Write) -> bool:
    """Return whether a failover came before a file's copy. Where rows were held up too, their fetch must bring it."""
    copying = Span(file.at, file.at + FILE_COPY_S)
    faults = [blow for blow in record.blows if blow.harm not in HEALTHY and blow.span.overlaps(copying)]
    if any(blow.traits & (Trait.CUTS_LINKS | Trait.CUTS_OFF) for blow in faults):
        return False
    moves = [Span(move.at - FILE_COPY_S, move.at) for move in record.moves if move.source == file.gateway]
    return any(blow.span.overlaps(move) for blow in faults for move in moves)


def _name_quarantine(kept: Quarantine, absences: list[Absence]) -> str:
    """Return "" if the quarantine is there for confirmed writes, which have findings of their own."""
    if kept.in_service or not kept.lacking:
        return NEEDLESS
    return "" if any(absence.write.name in kept.lacking for absence in absences) else UNCONFIRMED
