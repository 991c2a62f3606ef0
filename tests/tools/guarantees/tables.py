"""Decision tables: every combination of evidence is tried, and what does not matter is left out."""

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from .markdown import render_table

#: The cell text for a column whose value does not affect the outcome.
ANY = "–"


@dataclass(frozen=True)
class Column:
    """One input of a decision table.

    :param values: each label, and all the states of the code that it stands for.
    """

    name: str
    values: dict[str, Sequence[Any]]


@dataclass(frozen=True)
class Row:
    """Cases with the same outcome. Each cell is the set of a column's values that lead to it."""

    cells: tuple[frozenset[str], ...]
    outcome: str

    def fits(self, case: Sequence[str]) -> bool:
        return all(value in cell for value, cell in zip(case, self.cells, strict=True))


@dataclass(frozen=True)
class Table:
    """A decision table, computed by running the code on every combination of inputs.

    :param decide: gets a state for each column, runs the code, and describes the outcome.
    :param outcomes: all possible outcomes. One that never occurs is an error, because a state must be unreachable.
    :param outcome: the heading of the outcome column.
    """

    title: str
    text: str
    columns: tuple[Column, ...]
    decide: Callable[..., str]
    outcomes: tuple[str, ...]
    outcome: str = "it"

    def cases(self) -> Iterator[tuple[str, ...]]:
        """Yield every combination of values."""
        yield from itertools.product(*(column.values for column in self.columns))

    @cached_property
    def by_case(self) -> dict[tuple[str, ...], str]:
        """The outcome of each case. A label whose states have different outcomes is an error."""
        by_case = {}
        for case in self.cases():
            chosen = (column.values[value] for column, value in zip(self.columns, case, strict=True))
            outcomes = {self.decide(*state) for state in itertools.product(*chosen)}
            if len(outcomes) != 1:
                raise ValueError(f"{self.title}: {case} may be {outcomes}")
            by_case[case] = outcomes.pop()
        if difference := set(self.outcomes) ^ set(by_case.values()):
            raise ValueError(f"{self.title}: either declared or found, not both: {difference}")
        return by_case

    @property
    def states(self) -> int:
        """How many states of the code were tried."""
        number = 1
        for column in self.columns:
            number *= sum(len(states) for states in column.values.values())
        return number

    def rows(self) -> list[Row]:
        """Return few rows, disjoint and complete: values that make no difference share a cell."""
        return [Row(cells, outcome) for cells, outcome in self._rows(())]

    def _rows(self, case: tuple[str, ...]) -> list[tuple[tuple[frozenset[str], ...], str]]:
        if len(case) == len(self.columns):
            return [((), self.by_case[case])]
        groups: dict[tuple[Any, ...], list[str]] = {}
        for value in self.columns[len(case)].values:
            groups.setdefault(tuple(self._rows((*case, value))), []).append(value)
        return [((frozenset(values), *cells), outcome) for below, values in groups.items() for cells, outcome in below]

    def to_markdown(self) -> str:
        """Return the table as Markdown; columns in which nothing matters are left out."""
        rows = self.rows()
        kept = [
            at for at, column in enumerate(self.columns) if any(len(row.cells[at]) < len(column.values) for row in rows)
        ]
        head = [*(self.columns[at].name for at in kept), self.outcome]
        lines = []
        for row in rows:
            cells = []
            for at in kept:
                values = [value for value in self.columns[at].values if value in row.cells[at]]
                cells.append(ANY if len(values) == len(self.columns[at].values) else ", or ".join(values))
            lines.append([*cells, row.outcome])
        return render_table(head, lines)
