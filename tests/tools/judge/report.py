"""Prints the table's results as Markdown, alone or beside those of another run."""

from __future__ import annotations

from .run import Result

#: A pause has grown if it is this much longer. Guests try to buy only a few times a second.
GROWN_S = 1.0
_COLUMNS = {
    "out_of_service": "sales out of service",
    "given_twice": "numbers given twice",
    "outage_s": "guests' outage, s",
    "pause_s": "pause of sales, s",
    "wait_s": "of which an allowed wait, s",
}


def format_table(results: list[Result], earlier: list[Result]) -> str:
    """Return a row for each cell, the sums, and the cells whose pause grew. A changed figure reads ``old -> new``."""
    cells = sorted((result for result in results if "figures" in result), key=lambda result: result["episode"])
    by_name = {result["cell"]: result for result in earlier}
    pairs = [(by_name.get(cell["cell"], cell), cell) for cell in cells]
    rows = [["state/event/gateway", *_COLUMNS.values(), "one gateway: outage / pause, s", "findings"]]
    rows.append(["---"] * len(rows[0]))
    for old, new in pairs:
        control = "{control_outage_s} / {control_pause_s}".format(**new["figures"])
        findings = _format_change(_name_findings(old), _name_findings(new))
        rows.append([new["cell"], *(_format_sum([(old, new)], key) for key in _COLUMNS), control, findings])
    rows.append([f"all {len(cells)} cells", *(_format_sum(pairs, key) for key in _COLUMNS), "", ""])
    lines = [f"| {' | '.join(row)} |" for row in rows]
    if earlier:
        grown = [(old, new) for old, new in pairs if new["figures"]["pause_s"] > old["figures"]["pause_s"] + GROWN_S]
        lines.append(
            f"\nThe pause grew in {len(grown)} of the {sum(old is not new for old, new in pairs)} compared cells."
        )
        lines += [f"- {new['cell']}: {_format_sum([(old, new)], 'pause_s')} s" for old, new in grown]
    return "\n".join(lines)


def _format_sum(pairs: list[tuple[Result, Result]], key: str) -> str:
    return _format_change(*(str(round(sum(pair[side]["figures"][key] for pair in pairs), 1)) for side in (0, 1)))


def _format_change(old: str, new: str) -> str:
    return new if old == new else f"{old} -> {new}"


def _name_findings(result: Result) -> str:
    """Return their names. Those counted apart are in brackets."""
    names = {f"({each['name']})" if each["apart"] else each["name"] for each in result["findings"]}
    return ", ".join(sorted(names)) or "none"
