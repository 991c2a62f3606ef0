"""``decisions.md``: the decision tables, the hard cases, and the steps of each bound."""

import re

from flask_hsmx_cluster.core.decision.bounds import Fault, Site, bound
from flask_hsmx_cluster.core.decision.model import NEVER, Timing
from tests.simulation.hard_cases import HARD_CASES

from .markdown import anchor, generated, render_table
from .questions import SECTIONS, TABLES

SHARED = Site(Timing(), data=True, services=True)

HEAD = """\
# Decisions

This page is the detail behind [Guarantees](../../../docs/reference/guarantees.md).

## Decision tables

The tables are made by running `flask_hsmx_cluster/core/decision/` on every combination of their columns. Each
is in exactly one row, and a dash means "any". To *take over* is to make the database writable, start the early
services, lease the addresses and announce them. No table has trials, returns, the ranking of faults or the wait of
a gateway that is behind: see [How it works](../../../docs/how-it-works.md#health).
"""

HARD_CASES_TEXT = """\
## Hard cases

Each row is a way in which two-node clusters fail, the rule that prevents it, and the tests that prove it. Comments in
the source cite a hard case by its key. *Judge* names the [faults](../judge/README.md) that cause it. If the
[simulator](../../README.md#simulation) or the judge can't show a case, the row gives the reason.
"""

STEPS_TEXT = """\
## Steps of each time

`flask_hsmx_cluster/core/decision/bounds.py` adds these steps up for each fault, and `tests/simulation/test_bounds.py`
compares the sums with the decision code.
"""


def render_step_formulas() -> str:
    formulas: dict[str, str] = {}
    for fault in Fault:
        for step in (*bound(fault, SHARED).none, *bound(fault, SHARED).two):
            if step.seconds != NEVER:
                formulas.setdefault(re.sub(r"^\d+ (\w+)s$", r"\1", step.name), step.formula)
    return render_table(["step", "at most"], [[name, formula] for name, formula in formulas.items()])


def render_hard_cases() -> str:
    rows = []
    for case in HARD_CASES:
        proofs = [f"`{scenario}`" for scenario in case.scenarios]
        if case.faults:
            proofs.append(f"judge: {', '.join(f'`{kind}`' for kind in case.faults)}")
        reasons = (("simulated", case.not_simulated), ("judged", case.not_judged))
        proofs += [f"*not {where}: {why}*" for where, why in reasons if why]
        rows.append([f"`{case.key}`", case.title, case.rule, "<br>".join(proofs)])
    return render_table(["key", "what happens", "rule", "proved by (below `tests/`)"], rows)


def render_contents() -> str:
    """Return the table of contents, by situation."""
    return "\n".join(
        f"- **{section}**: {' · '.join(f'[{table.title}](#{anchor(table.title)})' for table in tables)}"
        for section, tables in SECTIONS.items()
    )


def render_page() -> str:
    parts = [HEAD, render_contents()]
    for decision in TABLES:
        parts += [f"### {decision.title}", f"{decision.text} ({decision.states} combinations.)", decision.to_markdown()]
    return generated(*parts, HARD_CASES_TEXT, render_hard_cases(), STEPS_TEXT, render_step_formulas())
