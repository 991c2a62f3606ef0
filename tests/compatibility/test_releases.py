"""Each release is recorded, and each fact once."""

from __future__ import annotations

from pathlib import Path

import pytest

from flask_hsmx_cluster.version import __version__

from . import releases
from .installation import read_releases
from .recorder import PRINTERS
from .releases import INTERFACES, MESSAGES, get_version, list_files


@pytest.mark.parametrize("name", [INTERFACES, MESSAGES])
def test_each_documented_release_is_recorded_and_is_not_the_current_version(name: str) -> None:
    assert set(map(get_version, list_files(name))) == set(read_releases())
    assert __version__ not in read_releases()


@pytest.mark.parametrize("name", [*PRINTERS, MESSAGES])
def test_each_kind_of_file_is_recorded_and_no_release_repeats_an_earlier_one(name: str) -> None:
    texts = {get_version(path): path.read_text() for path in list_files(name)}
    assert texts
    assert [version for version, text in texts.items() if releases.select_new_facts(version, name, text) != text] == []


def test_whatever_a_release_adds_or_changes_is_saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(releases, "DIRECTORY", tmp_path)
    old, new = "a\t1\nb\t1\n", "a\t1\nb\t2\nc\t1\n"
    for version, text in (("0.9.0", old), ("0.10.0", new), ("0.11.0", new)):
        releases.save(version, INTERFACES, text)
        releases.save(version, "history.sql", text)
    assert [path.read_text() for path in list_files(INTERFACES)] == [old, "b\t2\nc\t1\n", ""]
    assert [path.read_text() for path in list_files("history.sql")] == [old, new]
