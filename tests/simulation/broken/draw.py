"""Draws random mutants of the decision code, using a fixed set of cosmic-ray's operators."""

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

from cosmic_ray.ast import Visitor, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator

from .cores import DECISION, REPOSITORY, Mutant, find_changed_line

#: Operators that negate, recombine or shift conditions. Nonsensical replacements (``<`` by ``is``) are omitted, because
#: any test finds them.
OPERATORS = (
    "AddNot",
    "NumberReplacer",
    "ReplaceAndWithOr",
    "ReplaceBinaryOperator_Add_Sub",
    "ReplaceBinaryOperator_Div_Mul",
    "ReplaceBinaryOperator_Mul_Div",
    "ReplaceBinaryOperator_Sub_Add",
    "ReplaceComparisonOperator_Eq_NotEq",
    "ReplaceComparisonOperator_GtE_Lt",
    "ReplaceComparisonOperator_Gt_LtE",
    "ReplaceComparisonOperator_IsNot_Is",
    "ReplaceComparisonOperator_Is_IsNot",
    "ReplaceComparisonOperator_LtE_Gt",
    "ReplaceComparisonOperator_Lt_GtE",
    "ReplaceFalseWithTrue",
    "ReplaceOrWithAnd",
    "ReplaceTrueWithFalse",
    "ReplaceUnaryOperator_Delete_Not",
)
#: The modules that make decisions. Modules that only define data (``events``, ``model``) are not mutated.
MODULES = (
    "active.py",
    "commit_mode.py",
    "core.py",
    "evidence.py",
    "health.py",
    "passive.py",
    "state.py",
    "tables.py",
    "takeover.py",
    "terms.py",
)


def draw_mutants(seed: int, count: int) -> Iterator[Mutant]:
    """Yield ``count`` random mutants. The same source always gives the same mutants.

    Only lines that are unique in their module are mutated, each at most once, so that a mutant can be found again.
    """
    lots = []
    for module in MODULES:
        source = (REPOSITORY / DECISION / module).read_text()
        lines = [line.strip() for line in source.splitlines()]
        unique = {line for line, times in Counter(lines).items() if times == 1}
        for operator in OPERATORS:
            candidates = [lines[at - 1] for at in list_mutation_lines(source, operator)]
            lots += [(module, operator, n, line) for n, line in enumerate(candidates) if line in unique]
    random.Random(seed).shuffle(lots)
    for module, operator, occurrence, line in lots[:count]:
        source = (REPOSITORY / DECISION / module).read_text()
        after = find_changed_line(source, mutate_code(source, get_operator(f"core/{operator}")(), occurrence))
        yield Mutant(f"{module[:-3]}_{operator}_{occurrence}", f"{line} -> {after}", module, operator, line, after)


def list_mutation_lines(source: str, operator: str) -> list[int]:
    """Return the line of each occurrence of what an operator of cosmic-ray can mutate."""

    class Lines(Visitor):
        def __init__(self) -> None:
            self.found: list[int] = []
            self.operator = get_operator(f"core/{operator}")()

        def visit(self, node: Any) -> Any:
            self.found += [start[0] for start, _end in self.operator.mutation_positions(node)]
            return node

    lines = Lines()
    lines.walk(get_ast(source))
    return lines.found
