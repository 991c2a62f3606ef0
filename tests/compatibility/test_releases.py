"""The last release is recorded, and each stored file of any release once."""

from pathlib import Path

import pytest

from flask_hsmx_cluster.version import __version__

from . import releases
from .installation import read_last_release, read_releases
from .recorder import PRINTERS
from .releases import INTERFACES, MESSAGES, get_version, list_files


@pytest.mark.parametrize("name", [INTERFACES, MESSAGES])
def test_only_the_last_release_is_recorded_and_is_not_the_current_version(name: str) -> None:
    assert list(map(get_version, list_files(name))) == [read_last_release()]
    assert __version__ not in read_releases()


@pytest.mark.parametrize("name", sorted(PRINTERS.keys() - {INTERFACES}))
def test_each_kind_of_stored_file_is_recorded_and_no_release_repeats_an_earlier_one(name: str) -> None:
    texts = [path.read_text() for path in list_files(name)]
    assert texts
    assert len(set(texts)) == len(texts)


def test_interfaces_are_replaced_and_stored_files_are_added(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(releases, "DIRECTORY", tmp_path)
    old, new = "a\t1\nb\t1\n", "a\t1\nb\t2\nc\t1\n"
    for version, text in (("0.9.0", old), ("0.10.0", new), ("0.11.0", new)):
        releases.save(version, INTERFACES, text)
        releases.save(version, "history.sql", text)
    assert [(get_version(path), path.read_text()) for path in list_files(INTERFACES)] == [("0.11.0", new)]
    assert [path.read_text() for path in list_files("history.sql")] == [old, new]
