"""The bench of chaos: its cases, and its figures beside the bounds."""

from __future__ import annotations

from pathlib import Path

from flask_hsmx_cluster.core.decision.model import ArbiterUse
from tests.bench import chaos
from tests.bench.results import Results
from tests.tools.chaos.bounds import bound
from tests.tools.chaos.kinds import possible


def test_chaos_benchmark_has_cases_for_each_fault_kind() -> None:
    wanted = {"faults", "lost_acknowledged", "unconverged", "booting_together", "booting_together_s"}
    for prefix, arbiter in (("", ArbiterUse.NONE), ("asked_", ArbiterUse.ASKED), ("required_", ArbiterUse.REQUIRED)):
        kinds = (*possible(arbiter), "overlapping", "parted", "power_off_after_stall")
        wanted |= {f"{prefix}{figure}_{kind}" for kind in kinds for figure in ("two_holders", "none", "no_write")}
    assert wanted <= set(chaos.UNITS)


def test_chaos_benchmark_reports_maximum_times_with_their_limits(tmp_path: Path) -> None:
    results = Results("chaos", chaos.UNITS, tmp_path / "figures.jsonl")
    for case, none_ms in (("power_off", 130), ("power_off", 170), ("power_off_after_stall", 1900)):
        results.add({f"two_holders_{case}": 0, f"none_{case}": none_ms, f"no_write_{case}": none_ms + 50, "faults": 1})
    (_, *rows) = chaos.beside_bounds(results).splitlines()
    for row, stalled, expected in zip(rows, (False, True), (("2", 170), ("1", 1900)), strict=True):
        allowed = bound(["power_off"], stalled=stalled)
        number, none_ms = expected
        times = [f"{none_ms}", f"{allowed.none_ms:.0f}", f"{none_ms + 50}", f"{allowed.no_write_ms:.0f}"]
        assert row.split()[1:] == [number, "0", "0", *times]
