"""Compares what the gateways have and say with what the hotel should have. Pure logic."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from .hotel import Hotel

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
    """

    served: Rows
    spare: Rows
    is_protected: bool
    set_aside: Collection[str] = ()
    published: frozenset[str] = frozenset()
    disputed: frozenset[str] = frozenset()
    undecided: frozenset[str] = frozenset()
    obstacles: list[str] = field(default_factory=list)


def list_violations(hotel: Hotel, due: Rows, sight: Sight) -> list[Violation]:
    """Return what is wrong, the worst first. The pair has settled once that is nothing.

    :param due: the hotel's rows before the look began. Guests go on buying.
    """
    found = [each for name in hotel.tables for each in _check_rows(hotel, name, due[name], sight)]
    found += [each for name in hotel.tables for each in _check_spare(hotel, name, due[name], sight)]
    reasons = [*sorted(sight.disputed | sight.undecided), *["a hotfix"] * (len(set(hotel.tax.values())) > 1)]
    if sight.is_protected and reasons:
        found.append(Violation("wrongly protected", f"in spite of {', '.join(reasons)}"))
    if sight.obstacles or not (sight.is_protected or reasons):
        found.append(Violation("not whole", " ".join(sight.obstacles) or "it is not protected, and asks nothing"))
    return found


def _check_rows(hotel: Hotel, name: str, due: set[str], sight: Sight) -> Iterator[Violation]:
    table = hotel.tables[name]
    served, spare = sight.served.get(name, set()), sight.spare.get(name, set())
    absent = due - served - spare
    if lost := absent.difference(sight.set_aside):
        yield Violation("rows lost", _describe(name, lost))
    if unexcused := absent - lost - table.may_be_set_aside:
        yield Violation("rows set aside", _describe(name, unexcused))
    is_replicated = table.is_copied or (hotel.is_shared(name) and name not in sight.disputed)
    if is_replicated and (unserved := due - absent - served):
        yield Violation("rows not served", f"only the spare has {_describe(name, unserved)}")
    if revived := table.deleted & served:
        yield Violation("deleted rows served", _describe(name, revived))


def _check_spare(hotel: Hotel, name: str, due: set[str], sight: Sight) -> Iterator[Violation]:
    served, spare = sight.served.get(name, set()), sight.spare.get(name, set())
    is_asked = name in sight.disputed | sight.undecided
    if is_asked and hotel.tables[name].is_copied:
        yield Violation("needless question", f"{name} was shared all along")
    if not is_asked and not hotel.may_be_local(name) and (different := (due & served) - spare | spare - served):
        verdict = "protected" if sight.is_protected else "not protected"
        yield Violation("spare differs", f"in {_describe(name, different)}; nothing asks, and the pair is {verdict}")


def _describe(table: str, rows: set[str]) -> str:
    return f"{len(rows)} rows of {table}, such as {min(rows)}"


def accept(hotel: Hotel, due: Rows, sight: Sight) -> None:
    """Take a sight without violations as the start of the next step."""
    for name, table in hotel.tables.items():
        table.due -= due[name] - sight.served[name] - sight.spare[name]
        if hotel.is_shared(name) and name in sight.published - sight.disputed:
            table.is_copied, table.was_local = True, False
            table.may_be_set_aside.clear()
