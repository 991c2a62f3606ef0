"""The node store that a released version has written opens whole."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from packaging.version import Version

from flask_hsmx_cluster import models
from flask_hsmx_cluster.core.store.store import NodeStore
from tests.compatibility.installation import extract_release
from tests.compatibility.node_store import BOOT, fill_store, read_contents
from tests.compatibility.releases import get_version, list_files

RELEASED = list_files("node-store.sql")


@pytest.mark.parametrize("release", RELEASED, ids=get_version)
def test_everything_in_a_released_node_store_is_read_as_it_was_written(release: Path, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "released.sqlite")) as connection:
        connection.executescript(release.read_text())
    released = NodeStore(tmp_path / "released.sqlite")
    present = NodeStore(tmp_path / "new.sqlite", "gateway-a")
    with BOOT:
        fill_store(present)
        released.check_integrity()
        assert read_contents(released) == read_contents(present)
    knows_guests = Version(get_version(release)) >= Version("0.6.0")
    assert released.ports_with_guests() == ({"lan0"} if knows_guests else set())
    for store in (released, present):
        store.close()


def test_node_store_fixture_of_a_release_has_rows_in_every_table() -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(RELEASED[-1].read_text())
        empty = [
            name
            for name in models.Base.metadata.tables
            if not connection.execute(f"SELECT count(*) FROM {name}").fetchone()[0]
        ]
    assert empty == ["joining"]


def test_missing_release_commit_error_suggests_git_fetch(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="git fetch --unshallow"):
        extract_release("0" * 40, tmp_path / "released")
