"""The history and the rehearsals that a released version has written open whole.

A gateway replaces either file if it cannot read it, so only a comparison shows a loss.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from flask_hsmx_cluster.history.archive import Archive
from flask_hsmx_cluster.rehearsal.logbook import Logbook
from tests.compatibility.records import CAUSE, CLUSTER, fill_history, make_example_rehearsals, read_history
from tests.compatibility.releases import get_version, list_files


@pytest.mark.parametrize("release", list_files("history.sql"), ids=get_version)
def test_history_written_by_a_released_version_is_read_back_unchanged(release: Path, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "released.sqlite")) as connection:
        connection.executescript(release.read_text())
    present = Archive(tmp_path / "present.sqlite")
    fill_history(present)
    history = read_history(Archive(tmp_path / "released.sqlite"))
    assert history == read_history(present)
    assert all(history.values())
    assert {event["text"].key for event in history["events"].values()} == {CAUSE.key}, "it can still be translated"


@pytest.mark.parametrize("release", list_files("rehearsals.json"), ids=get_version)
def test_rehearsal_records_written_by_a_released_version_are_read_back_unchanged(release: Path) -> None:
    book = Logbook(release, lambda: CLUSTER).book
    assert book == make_example_rehearsals()
    assert book.sheets[0].cause.key == CAUSE.key, "it can still be translated"
