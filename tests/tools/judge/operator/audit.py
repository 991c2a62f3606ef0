"""Compares what the gateways have and say with what the hotel should have. Pure logic."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from .hotel import MONTH_NAMES, File, Hotel

#: The names of the rows, by table.
Rows = Mapping[str, set[str]]


class Violation(NamedTuple):
    name: str
    text: str


@dataclass(frozen=True)
class Sight:
    """One look at a pair that has an active gateway.

    :param set_aside: the rows in either gateway's quarantine or archives.
    :param published: the tables in either gateway's publications.
    :param disputed: the tables of which the pair asks whose data counts.
    :param undecided: those of which it asks whether they are shared.
    :param obstacles: why a failover would not work.
    :param active: the active gateway.
    :param months: by gateway, its months' tables, each with the log that it is attached to, or with "".
    :param alarms: the texts of both gateways' alarms.
    :param files: by gateway and path.
    """

    served: Rows
    spare: Rows
    is_protected: bool
    set_aside: Collection[str] = ()
    published: frozenset[str] = frozenset()
    disputed: frozenset[str] = frozenset()
    undecided: frozenset[str] = frozenset()
    obstacles: list[str] = field(default_factory=list)
    active: str = "a"
    months: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    alarms: str = ""
    files: Mapping[str, Mapping[str, File]] = field(default_factory=dict)


def list_violations(hotel: Hotel, due: Rows, sight: Sight) -> list[Violation]:
    """Return what is wrong, the worst first. The pair has settled once that is nothing.

    :param due: the hotel's rows before the look began. Guests go on buying.
    """
    found = [each for name in hotel.tables for each in _check_rows(hotel, name, due[name], sight)]
    found += [each for name in hotel.tables for each in _check_spare(hotel, name, due[name], sight)]
    return [*found, *_check_months(hotel, sight), *_check_files(hotel, sight), *_check_verdict(hotel, sight)]


def _check_rows(hotel: Hotel, name: str, due: set[str], sight: Sight) -> Iterator[Violation]:
    table = hotel.tables[name]
    served, spare = sight.served.get(name, set()), sight.spare.get(name, set())
    absent = due - served - spare
    if lost := absent.difference(sight.set_aside):
        yield Violation("rows lost", _describe(name, lost))
    if unexcused := absent - lost - table.may_be_set_aside:
        yield Violation("rows set aside", _describe(name, unexcused))
    is_replicated = table.is_copied or (hotel.is_shared(name) and name not in (*sight.disputed, *hotel.list_waiting()))
    if is_replicated and (unserved := due - absent - served):
        yield Violation("rows not served", f"only the spare has {_describe(name, unserved)}")
    if revived := table.deleted & served:
        yield Violation("deleted rows served", _describe(name, revived))


def _check_spare(hotel: Hotel, name: str, due: set[str], sight: Sight) -> Iterator[Violation]:
    served, spare = sight.served.get(name, set()), sight.spare.get(name, set())
    is_asked = name in sight.disputed | sight.undecided
    if is_asked and hotel.tables[name].is_copied:
        yield Violation("needless question", f"{name} was shared all along")
    may_differ = is_asked or hotel.may_be_local(name) or name in hotel.list_waiting()
    if not may_differ and (different := (due & served) - spare | spare - served):
        verdict = "protected" if sight.is_protected else "not protected"
        yield Violation("spare differs", f"in {_describe(name, different)}; nothing asks, and the pair is {verdict}")


def _check_months(hotel: Hotel, sight: Sight) -> Iterator[Violation]:
    for gateway, found in sight.months.items():
        wanted = {
            name: month.log if month.state == "attached" else ""
            for name, month in hotel.months.items()
            if gateway in month.gateways
        }
        if found != wanted:
            lacking, extra = sorted(wanted.items() - found.items()), sorted(found.items() - wanted.items())
            yield Violation("partitions differ", f"{gateway} has {extra} in place of {lacking}")
    if kept := hotel.expired.intersection(sight.set_aside) - hotel.may_be_archived:
        yield Violation("dropped month kept", f"an archive or a quarantine has {_describe('a log', kept)}")
    if shared := sight.published.intersection(hotel.list_months("detached")):
        yield Violation("detached month shared", ", ".join(sorted(shared)))
    new = hotel.list_months("new", "dropped")
    for name in sorted((sight.disputed | sight.undecided).intersection(MONTH_NAMES)):
        if name not in new or (name in sight.disputed and not sight.spare[name]):
            yield Violation("needless question", f"no row of {name} is at stake")
    for name in hotel.list_waiting():
        if (hotel.has_table(sight.active, name) or hotel.months[name].state == "dropped") and name not in sight.alarms:
            yield Violation("table not named", f"only one gateway has {name}, and no alarm says so")


def _check_files(hotel: Hotel, sight: Sight) -> Iterator[Violation]:
    for gateway, files in sight.files.items():
        for path in sorted(files.keys() | hotel.files.keys()):
            found, wanted = files.get(path), hotel.files.get(path)
            if not (found and wanted and found.content == wanted.content):
                yield Violation("files differ", f"{path} on {gateway} is {found} in place of {wanted}")
            elif found != wanted:
                state = "open" if found.server_reads else "closed"
                yield Violation("wrong readers", f"{path} on {gateway} is {state} to the web server")


def _check_verdict(hotel: Hotel, sight: Sight) -> Iterator[Violation]:
    """A table that only the spare has leaves no row behind at a failover, so either verdict is right for it."""
    waiting = hotel.list_waiting()
    reasons = sorted(sight.disputed | sight.undecided)
    reasons += [f"{name}, which the spare lacks" for name in waiting if hotel.has_table(sight.active, name)]
    reasons += [
        f"a differing {kind}" for kind in hotel.list_differences() if kind != "function" or not hotel.is_accepted
    ]
    if sight.is_protected and reasons:
        yield Violation("wrongly protected", f"in spite of {', '.join(reasons)}")
    if sight.obstacles:
        yield Violation("not whole", " ".join(sight.obstacles))
    elif not (sight.is_protected or reasons or waiting):
        yield Violation("needlessly unprotected", sight.alarms or "it has no alarm")


def _describe(table: str, rows: set[str]) -> str:
    return f"{len(rows)} rows of {table}, such as {min(rows)}"


def accept(hotel: Hotel, due: Rows, sight: Sight) -> None:
    """Take a sight without violations as the start of the next step."""
    for name, table in hotel.tables.items():
        table.due -= due[name] - sight.served[name] - sight.spare[name]
        if hotel.is_shared(name) and name in sight.published.difference(sight.disputed, hotel.list_waiting()):
            table.is_copied, table.was_local = True, False
            table.may_be_set_aside.clear()
