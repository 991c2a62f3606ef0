"""Where sequences go on after a fail-over."""

from hypothesis import given, settings
from hypothesis import strategies as st

from flask_hsmx_cluster.replication.failover.sequences import SAFETY_MARGIN, SequenceNumbering


@settings(derandomize=True, deadline=None)
@given(st.integers(2, 10**7), st.sampled_from([1, -1, 7, -7]), st.booleans(), st.booleans(), st.data())
def test_sequence_continues_after_the_last_number_with_a_small_gap(size, step, visible, leap, data) -> None:
    numbering = SequenceNumbering(step, step, *sorted((step, size * step)), visible=visible)
    drawn = data.draw(st.integers(1, size))
    target = numbering.target(None, drawn * step, [step], leap)
    assert 0 <= target // step - drawn <= (size - drawn) // 50
    assert leap or numbering.target(target, drawn * step, [step]) is None


def test_a_large_sequence_skips_the_margin_and_never_goes_back() -> None:
    numbering = SequenceNumbering(1, 1, 1, 2**31 - 1)
    assert numbering.target(None, 5, [7]) == 7 + SAFETY_MARGIN
    assert numbering.target(10**6, 5, [7]) is None
    assert numbering.target(None, None, [0]) is None


def test_small_sequence_follows_the_peers_restart_unless_local_rows_use_it() -> None:
    assert SequenceNumbering(1, 1, 1, 500).target(500, 2, [2]) == 2
    assert SequenceNumbering(1, 1, 1, 500, all_shared=False).target(500, 2, [2]) is None


def test_a_cycling_sequence_goes_on_from_the_newest_position() -> None:
    numbering = SequenceNumbering(1, 1, 1, 100, cycles=True)
    assert [numbering.target(90, 100, positions) for positions in ([95, 3], [99], [98])] == [5, 1, 100]
    assert SequenceNumbering(1, 1, 1, 100, cycles=True, all_shared=False).target(9, None, [3]) is None
