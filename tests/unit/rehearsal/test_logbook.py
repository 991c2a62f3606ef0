"""The logbook: merging, bounds, and the disk."""

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.rehearsal.logbook import MAX_SHEETS, Logbook, LogbookContent
from flask_hsmx_cluster.rehearsal.window import Window

from .examples import sheet

WINDOW = Window("tuesday", "04:00", "UTC", True, "anna", "2026-01-01T00:00:00+00:00")


def test_merging_two_logbooks_gives_the_same_result_in_either_order():
    first = LogbookContent(
        "c", WINDOW, 5, ("2026-05-26T04:00:00+00:00",), 0, (sheet(2, result="running", revision=2), sheet(1))
    )
    other = LogbookContent("c", None, 5, ("2026-06-02T04:00:00+00:00",), 1, (sheet(3), sheet(2)))
    merged = first.merged(other)
    assert merged == other.merged(first)
    assert merged.window is None
    assert len(merged.used) == 2
    assert merged.dismissed == 1
    assert merged.sheets == (sheet(3), sheet(2), sheet(1))


def test_only_the_newest_rehearsal_results_are_kept():
    book = LogbookContent("c", sheets=tuple(map(sheet, range(MAX_SHEETS, 0, -1)))).merged(
        LogbookContent("c", sheets=(sheet(99),))
    )
    assert [sheets.number for sheets in book.sheets] == [99, *range(MAX_SHEETS, 1, -1)]


def test_failed_rehearsal_raises_an_alarm_until_a_later_one_passes_or_it_is_dismissed():
    failed = sheet(1, result="failed")
    assert (
        LogbookContent(
            "c", sheets=(sheet(3, result="running"), sheet(2, result="stopped"), failed)
        ).find_unresolved_failure()
        == failed
    )
    assert LogbookContent("c", sheets=(sheet(2), failed)).find_unresolved_failure() is None
    assert LogbookContent("c", dismissed=1, sheets=(failed,)).find_unresolved_failure() is None
    assert (
        LogbookContent("c", dismissed=1, sheets=(sheet(2, result="failed"), failed)).find_unresolved_failure().number
        == 2
    )


def test_the_logbook_survives_a_restart_but_not_a_new_cluster(tmp_path):
    book = LogbookContent("c", WINDOW, 1, sheets=(sheet(cause=Sentence("%(name)s is gone.", name="B")),))
    Logbook(tmp_path / "book", lambda: "c").add(book)
    reloaded = Logbook(tmp_path / "book", lambda: "c").book
    assert reloaded == book
    assert reloaded.sheets[0].cause.key == "%(name)s is gone."
    assert Logbook(tmp_path / "book", lambda: "another").book == LogbookContent("another")


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b"[]", b'{"cluster_id": "c", "sheets": [{}]}', b"[" * 100_000], ids=range(5)
)
def test_damaged_logbook_file_is_treated_as_empty(tmp_path, content):
    (tmp_path / "book").write_bytes(content)
    assert Logbook(tmp_path / "book", lambda: "c").book == LogbookContent("c")


def test_logbook_write_error_refuses_changes_that_must_persist_and_keeps_others_in_memory(tmp_path):
    logbook = Logbook(tmp_path / "gone" / "book", lambda: "c")
    with pytest.raises(RequestRefused, match="cannot be written"):
        logbook.add(LogbookContent("c", WINDOW, 1), durable=True)
    logbook.add(LogbookContent("c", sheets=(sheet(),)))
    assert logbook.book == LogbookContent("c", sheets=(sheet(),))
