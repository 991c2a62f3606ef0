"""A copy is executable and open to others as its original is, and stays usable for its group."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.disk.modes import apply_file_permissions
from flask_hsmx_cluster.files.tracking.manifest import Manifest
from flask_hsmx_cluster.files.worker_api import Summary

from .gateway import RSYNC, Gateway

pytestmark = pytest.mark.skipif(not RSYNC, reason="not installed: rsync")


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[Gateway]:
    gateway = Gateway(tmp_path)
    (gateway.active_root / "süb").mkdir()
    (gateway.active_root / "süb" / "file").write_text("x")
    gateway.pull()
    yield gateway
    gateway.become_active()


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o7777


def summary(root: Path) -> Summary:
    manifest = Manifest(Tree("a", str(root)))
    manifest.read()
    return manifest.summary()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "original", "copy"),
    [
        ("süb/file", 0o640, 0o660),
        ("süb/file", 0o755, 0o775),
        ("süb/file", 0o6707, 0o775),
        ("süb", 0o750, 0o770),
        ("süb", 0o711, 0o771),
    ],
)
def test_changed_file_mode_is_replicated(gateway: Gateway, name: str, original: int, copy: int) -> None:
    (gateway.active_root / name).chmod(original)
    assert summary(gateway.active_root).digest == summary(gateway.passive_root).digest, "as former versions compute it"
    assert summary(gateway.active_root).modes != summary(gateway.passive_root).modes
    gateway.pull()
    assert mode(gateway.passive_root / name) == copy
    assert summary(gateway.active_root).modes == summary(gateway.passive_root).modes


def test_pull_restores_the_group_permissions_of_a_copy(gateway: Gateway) -> None:
    (gateway.passive_root / "süb" / "file").chmod(0o604)
    gateway.pull()
    assert mode(gateway.passive_root / "süb" / "file") == 0o664


def test_files_owned_by_another_user_are_recreated_to_change_their_permissions(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    chmod = os.chmod

    def refuse_existing(path: Any, bits: int, **options: Any) -> None:
        if str(path).startswith("/proc/self/fd/"):
            raise PermissionError
        chmod(path, bits, **options)

    (gateway.passive_root / "süb" / "own.pem").write_text("never copied")
    (gateway.passive_root / "süb").chmod(0o770)
    (gateway.active_root / "süb" / "file").chmod(0o750)
    monkeypatch.setattr(os, "chmod", refuse_existing)
    result = gateway.pull()
    assert (result.partly, result.aside, result.files) == ("", "", 0)
    assert [mode(gateway.passive_root / name) for name in ("süb", "süb/file")] == [0o775, 0o770]
    assert sorted(os.listdir(gateway.passive_root / "süb")) == ["file", "own.pem"]


def test_setting_a_mode_does_not_follow_symlinks(tmp_path: Path) -> None:
    (tmp_path / "private").mkdir()
    (tmp_path / "private" / "file").touch(mode=0o600)
    (tmp_path / "directory").symlink_to("private")
    (tmp_path / "file").symlink_to("private/file")
    assert not apply_file_permissions(str(tmp_path), b"file", 0o100664)
    with pytest.raises(NotADirectoryError):
        apply_file_permissions(str(tmp_path), b"directory/file", 0o100664)
    assert mode(tmp_path / "private" / "file") == 0o600
