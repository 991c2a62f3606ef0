"""Prints the table's results as Markdown, alone or beside those of another run, and what happened in a scenario."""

from .run import Result

#: A cell is worse if a figure has grown by more than this. Guests try only a few times a second.
_TOLERANCES = {"outage_s": 1.0, "pause_s": 1.0, "out_of_service": 0, "given_twice": 0}
_COLUMNS = {
    "out_of_service": "sales out of service",
    "given_twice": "numbers given twice",
    "outage_s": "guests' outage, s",
    "pause_s": "pause of sales, s",
    "wait_s": "of which an allowed wait, s",
}


def format_table(results: list[Result], earlier: list[Result]) -> str:
    """Return a row for each cell, the sums, and the cells that got worse. A changed figure reads ``old -> new``."""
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
        worse = [f"- {new['cell']}: {text}" for old, new in pairs if (text := _describe_growth(old, new))]
        lines.append("")
        for key, tolerance in _TOLERANCES.items():
            count = sum(_has_grown(old, new, key) for old, new in pairs)
            lines.append(f"- {_COLUMNS[key]}: grown by more than {tolerance} in {count} cells")
        lines += [
            f"\n{len(worse)} of the {sum(old is not new for old, new in pairs)} compared cells are worse.",
            *worse,
        ]
    return "\n".join(lines)


def format_scenario(result: Result) -> str:
    """Return an episode's faults, failovers, messages and headlines."""
    lines = []
    for title, key in (("faults", "faults"), ("failovers", "moves"), ("messages", "messages")):
        lines += [f"{title}: {len(result[key])}", *(f"    {line}" for line in result[key])]
    lines.append(f"headlines: {sum(result['looks'].values())}")
    lines += [f"{count:8}  {text}" for text, count in sorted(result["looks"].items())]
    return "\n".join(lines)


def _has_grown(old: Result, new: Result, key: str) -> bool:
    return bool(new["figures"][key] > old["figures"][key] + _TOLERANCES[key])


def _describe_growth(old: Result, new: Result) -> str:
    keys = [key for key in _TOLERANCES if _has_grown(old, new, key)]
    if "pause_s" in keys and new["figures"]["wait_s"]:
        keys.insert(keys.index("pause_s") + 1, "wait_s")
    return "; ".join(f"{_COLUMNS[key]}: {_format_sum([(old, new)], key)}" for key in keys)


def _format_sum(pairs: list[tuple[Result, Result]], key: str) -> str:
    return _format_change(*(str(round(sum(pair[side]["figures"][key] for pair in pairs), 1)) for side in (0, 1)))


def _format_change(old: str, new: str) -> str:
    return new if old == new else f"{old} -> {new}"


def _name_findings(result: Result) -> str:
    """Return their names. Those counted apart are in brackets."""
    names = {f"({each['name']})" if each["apart"] else each["name"] for each in result["findings"]}
    return ", ".join(sorted(names)) or "none"
