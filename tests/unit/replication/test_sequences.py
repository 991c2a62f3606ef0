"""Where sequences go on after a fail-over."""

from hypothesis import given, settings
from hypothesis import strategies as st

from flask_hsmx_cluster.replication.sequences.sequence_numbering import SAFETY_MARGIN, SequenceNumbering


@settings(derandomize=True, deadline=None)
@given(st.integers(2, 10**7), st.sampled_from([1, -1, 7, -7]), st.booleans(), st.booleans(), st.data())
def test_sequence_continues_after_the_last_number_with_a_small_gap(size, step, visible, leap, data) -> None:
    numbering = SequenceNumbering(step, step, *sorted((step, size * step)), visible=visible)
    drawn = data.draw(st.integers(1, size))
    target = numbering.target(None, drawn * step, [step], leap)
    assert 0 <= target // step - drawn <= (size - drawn) // 50
    assert leap or numbering.target(target, drawn * step, [step]) is None


def test_large_sequence_is_advanced_by_a_safety_margin_and_never_moves_backwards() -> None:
    numbering = SequenceNumbering(1, 1, 1, 2**31 - 1)
    assert numbering.target(None, 5, [7]) == 7 + SAFETY_MARGIN
    assert numbering.target(10**6, 5, [7]) is None
    assert numbering.target(None, None, [0]) is None


def test_small_sequence_restarted_on_the_peer_is_restarted_here_unless_local_rows_use_it() -> None:
    assert SequenceNumbering(1, 1, 1, 500).target(500, 2, [2]) == 2
    assert SequenceNumbering(1, 1, 1, 500, all_shared=False).target(500, 2, [2]) is None


def test_cycling_sequence_continues_from_its_most_recently_recorded_value() -> None:
    numbering = SequenceNumbering(1, 1, 1, 100, cycles=True)
    assert [numbering.target(90, 100, positions) for positions in ([95, 3], [99], [98])] == [5, 1, 100]
    assert SequenceNumbering(1, 1, 1, 100, cycles=True, all_shared=False).target(9, None, [3]) is None
