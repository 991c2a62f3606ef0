"""Judges the table of sites, alone or beside that of another commit."""

from .run import Table
from .site import Outcome

#: Guests on one side of a lasting fault may lose this long, s.
MAX_LOSS_S = 10.0
#: A loss counts as larger only beyond this difference, s. Guests act once a second.
TOLERANCE_S = 2.0


def fails(outcome: Outcome) -> bool:
    """Return whether guests stay offline after an outage, or the only gateway that reaches them gets the role late."""
    if "limit_s" in outcome:
        return outcome["lost_s"] > outcome["limit_s"]
    return bool(outcome["right"]) and (outcome["holders"] != outcome["right"] or outcome["lost_s"] > MAX_LOSS_S)


def loses_more(new: Outcome, old: Outcome) -> bool:
    return fails(new) > fails(old) or new["lost_s"] > old["lost_s"] + TOLERANCE_S


def count_needless_failovers(outcome: Outcome) -> int:
    return max(0, outcome["failovers"] - (outcome["right"] == "b"))


def format_report(table: Table, earlier: Table) -> str:
    """Return the cells that fail, those that are worse than in the earlier table, and the totals."""
    lines = _format_list("fail", [f"{name}: {_describe(cell)}" for name, cell in table.items() if fails(cell)])
    if both := {name: earlier[name] for name in table if name in earlier}:
        larger = [name for name in both if loses_more(table[name], both[name])]
        restless = [
            name for name in both if count_needless_failovers(table[name]) > count_needless_failovers(both[name])
        ]
        for title, names in (("lose more", larger), ("have more needless failovers", restless)):
            lines += _format_list(
                title, [f"{name}: {_describe(both[name])} -> {_describe(table[name])}" for name in names]
            )
        lines.append(f"earlier: {_summarise(both)}")
    return "\n".join([*lines, f"now: {_summarise(table)}"])


def _format_list(title: str, lines: list[str]) -> list[str]:
    return [f"{len(lines)} cells {title}", *(f"- {line}" for line in lines), ""]


def _describe(outcome: Outcome) -> str:
    end = ", on the wrong gateway" if outcome["right"] not in ("", outcome["holders"]) else ""
    return f"{outcome['lost_s']} s, {outcome['failovers']} failovers{end}"


def _summarise(table: Table) -> str:
    cells = table.values()
    needless = sum(count_needless_failovers(cell) > 0 for cell in cells)
    return (
        f"{len(cells)} cells; {sum(map(fails, cells))} fail, {needless} have a needless failover, "
        f"{sum(cell['lost_s'] for cell in cells):.0f} s are lost"
    )
