"""The hotel's table tells an outage that never ended from a long one, and from none."""

from math import inf

from tests.bench.hotel.report import Row, format_shares
from tests.bench.hotel.run import Run

OFFLINE = {"ping": inf, "offline": 1, "both_active": 1, "moves": 1}


def make_row(contender: str, case: str, *runs: dict[str, float]) -> Row:
    return Row(2000, contender, case, runs=[Run({"offline": 0, "both_active": 0} | figures) for figures in runs])


def test_outage_without_an_end_is_named_although_the_median_hides_it() -> None:
    row = make_row("this", "silent", {"ping": 1500}, {"ping": 40_000}, OFFLINE)
    assert "40000 (inf)" in row.format()
    assert row.format().endswith("STILL OFFLINE after 50 s: 1 of 3 runs  BOTH ACTIVE: 1 of 3 runs")
    assert not row.is_sound()


def test_outage_without_an_end_has_no_share() -> None:
    table = [
        make_row("this", "silent", {"ping": 1500}),
        make_row("keepalived", "silent", {"ping": 300}),
        make_row("this", "spare", {"ping": 4}),
        make_row("keepalived", "spare", OFFLINE),
    ]
    (line,) = format_shares(table)
    assert line.endswith("this@100 of keepalived@100: silent 5.00")


def test_only_the_active_gateways_silent_port_may_cost_packets() -> None:
    assert make_row("this", "silent", {"ping": 1500, "call_in": 75}).is_sound()
    assert make_row("this", "spare", {"ping": 4, "call_in": 0}).is_sound()
    assert not make_row("this", "spare", {"ping": 1500, "call_in": 75}).is_sound()
