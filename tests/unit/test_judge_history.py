"""The judge finds the outages that a history lacks or invents."""

import pytest

from tests.tools.judge.history import judge_histories, read_history
from tests.tools.judge.record import FOREVER, Listed, Record, Span

MISSING = "outage not in the history"
INVENTED = "history invents an outage"


@pytest.mark.parametrize(
    ("lost", "listed", "names"),
    [
        ([(10, 40)], [(12, 38)], []),
        ([(10, 40)], [(10, 20), (21, 40)], []),
        ([(10, 14)], [], []),
        ([(10, 16)], [], [MISSING]),
        ([(10, 40)], [(10, 30)], [MISSING]),
        ([(10, 40)], [(10, 50)], [INVENTED]),
        ([(10, 40)], [(10, FOREVER)], [INVENTED]),
        ([(10, 40)], [(60, 90)], [MISSING, INVENTED]),
        ([], [(10, 11)], [INVENTED]),
        ([], [(110, 140)], []),
    ],
)
def test_a_history_must_have_the_outages_that_guests_had(lost: list, listed: list, names: list[str]) -> None:
    record = Record(untried=[Span(100, 200)], histories={"a": [Listed(Span(*span), "outage") for span in listed]})
    record.outages["browse"] += [Span(*span) for span in lost]
    assert [finding.name for finding in judge_histories(record)] == names


def test_outages_failovers_and_gaps_are_read_on_the_episodes_clock() -> None:
    history = {
        "incidents": [
            {"at": "1970-01-01T00:02:00+00:00", "outage": {"ms": 6000}},
            {"at": "1970-01-01T00:03:00+00:00", "outage": {"ms": 9000, "began_at": 171, "ended_at": 180}},
        ],
        "gaps": [{"since": "1970-01-01T00:04:00+00:00", "until": "1970-01-01T00:05:00+00:00", "all_off": True}],
    }
    assert list(read_history(history, 100)) == [((14, 20), "failover"), ((71, 80), "outage"), ((140, 200), "blackout")]
