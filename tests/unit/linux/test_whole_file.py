"""A file that is written as a whole."""

import os
import re
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.linux import file_io
from tests.support.imports import MODULES


def test_write_replaces_the_file_and_leaves_no_temporary_one(tmp_path: Path) -> None:
    path = tmp_path / "settings"
    file_io.write(path, "former")
    file_io.write(path, "né".encode("latin-1"), mode=0o640)
    assert path.read_bytes() == b"n\xe9"
    assert path.stat().st_mode & 0o777 == 0o640
    assert os.listdir(tmp_path) == ["settings"]


def test_write_replaces_a_symlink_without_following_it(tmp_path: Path) -> None:
    path = tmp_path / "settings"
    other = tmp_path / "other"
    other.write_text("somebody else's")
    path.symlink_to(other)
    file_io.write(path, "ours")
    assert path.read_text() == "ours"
    assert other.read_text() == "somebody else's"


def test_write_on_a_full_disk_keeps_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(_descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    path = tmp_path / "settings"
    file_io.write(path, "former")
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        file_io.write(path, "new")
    assert path.read_text() == "former"
    assert os.listdir(tmp_path) == ["settings"]


def test_write_syncs_the_file_before_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "settings"
    synced: list[tuple[str, bool]] = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append((os.readlink(f"/proc/self/fd/{file}"), path.exists())))
    file_io.write(path, "new")
    (file, renamed), directory = synced
    assert file.startswith(f"{tmp_path}/.settings.")
    assert not renamed
    assert directory == (str(tmp_path), True)


def test_no_module_writes_a_file_in_another_way() -> None:
    writes = re.compile(r"""\.write_(text|bytes)\(|shutil\.(copy2?|move)\(|open\((?!descriptor).*["'][wx]b?["']""")
    sources = {name: path.read_text() for name, path in MODULES.items() if not name.startswith("testing.")}
    assert {name for name, text in sources.items() if writes.search(text)} == {
        "core.cli.stdout",  # the standard output
        "core.linux.ports",  # sysctls
        "files.disk.modes",  # it flushes and renames by descriptors, because the web app may replace each directory
        "backup.cli",  # a named pipe, which cannot be replaced
    }
