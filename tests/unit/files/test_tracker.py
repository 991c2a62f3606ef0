"""Each way of writing a file is noticed, also while the file stays open."""

from __future__ import annotations

import mmap
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from flask_hsmx_cluster.files import tracker
from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.manifest import Summary
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.status import Seen
from flask_hsmx_cluster.files.tracker import Tracker

LEASES = {b"leases"}


class Followed:
    """A tree with more files than are polled at once, and a clock of its own."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "tree"
        self._now = 0.0
        for path in (self.root, directory / "files"):
            path.mkdir()
        for name in ("leases", *map(str, range(3 * tracker.POLLED))):
            (self.root / name).write_bytes(b"1234")
            os.utime(self.root / name, (1, 1))
        self._said: list[set[bytes] | None] = []
        tree = Tree("a", str(self.root))
        places = StateFiles(str(directory))
        self._tracker = Tracker(tree, places, lambda _name, paths: self._said.append(paths))
        self._tracker.polls = True
        assert self.said() == [None]

    def said(self, after_s: float = 0.5) -> list[set[bytes] | None]:
        self._said = []
        self._now = self._now + after_s
        self._tracker.catch_up(self._now)
        return self._said

    @property
    def summary(self) -> Summary:
        return self._tracker.summary

    def lose_events(self) -> None:
        self._tracker._watch.take()


@pytest.fixture
def tree(tmp_path: Path) -> Followed:
    return Followed(tmp_path)


@pytest.fixture
def file(tree: Followed) -> Iterator[int]:
    with (tree.root / "leases").open("r+b") as opened:
        yield opened.fileno()


WRITES: dict[str, Callable[[int], object]] = {
    "appended": lambda file: os.pwrite(file, b"5", 4),
    "in place": lambda file: os.pwrite(file, b"5", 0),
    "cut": lambda file: os.truncate(file, 0),
    "to what it was": lambda file: [os.pwrite(file, one, 0) for one in (b"5", b"1")],
}


@pytest.mark.parametrize("how", WRITES)
def test_a_write_is_told_once(tree: Followed, file: int, how: str) -> None:
    WRITES[how](file)
    assert tree.said() == [LEASES]
    assert tree.said() == []


def test_a_new_file_that_stays_open_and_empty_is_told(tree: Followed) -> None:
    """The peer's full pass copies it, so the trees would differ until the next scan."""
    with (tree.root / "new").open("ab"):
        assert [tree.said(), tree.said(tracker.UNWRITTEN_S), tree.said()] == [[], [{b"new"}], []]


def test_each_write_to_a_mapping_is_told(tree: Followed, file: int) -> None:
    with mmap.mmap(file, 0) as mapped:
        assert tree.said() == []
        for value in range(4):
            mapped[0] = value
            assert tree.said(30) == [LEASES]
            assert tree.said() == []


def test_a_mapping_is_followed_after_another_writer_has_closed_the_file(tree: Followed, file: int) -> None:
    with mmap.mmap(file, 0) as mapped:
        mapped[0] = 0
        (tree.root / "leases").open("ab").close()
        assert tree.said() == [LEASES]
        mapped[0] = 1
        assert tree.said() == [LEASES]


def test_of_a_rotation_the_files_are_told_before_what_went(tree: Followed, file: int) -> None:
    (tree.root / "leases").rename(tree.root / "leases.1")
    assert tree.said() == [{b"leases.1"}, None]
    os.write(file, b"late")
    assert tree.said() == [{b"leases.1"}]


def test_a_large_file_is_told_less_often_but_at_once_when_closed(
    tree: Followed, file: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracker, "WRITTEN_PER_S", 1)
    os.write(file, b"a")
    assert tree.said() == [LEASES]
    os.write(file, b"b")
    assert tree.said() == []
    assert tree.said(4) == [LEASES]
    (tree.root / "leases").write_text("done")
    assert tree.said() == [LEASES]


def test_a_tree_that_is_written_without_a_pause_is_seldom_repaired() -> None:
    seen = Seen()
    pulled = []
    for now in range(700):
        seen.reported(["a"], now)
        seen.compared({"a": False}, now, "")
        if seen.may_pull("a", now):
            pulled.append(now)
    assert pulled == [300, 600]
    assert seen.may_pull("a", 703)


def test_a_directory_that_is_made_anew_is_followed_at_once(tree: Followed) -> None:
    shutil.rmtree(tree.root)
    assert tree.said() == [None]
    assert tree.said() == []
    tree.root.mkdir()
    assert tree.said() == [None]
    (tree.root / "leases").write_text("new")
    assert tree.said() == [LEASES]


def test_a_changed_mode_asks_for_a_full_pass(tree: Followed) -> None:
    (tree.root / "leases").chmod(0o750)
    assert tree.said() == [None]
    (tree.root / "leases").chmod(0o770)
    assert tree.said() == [], "the copy's mode is the same"


def test_a_root_that_is_a_link_is_followed_when_it_is_repointed(tmp_path_factory: pytest.TempPathFactory) -> None:
    tree = Followed(tmp_path_factory.mktemp("state"))
    disk = tmp_path_factory.mktemp("disk")
    shutil.rmtree(tree.root)
    for target in (disk / "first", disk / "second"):
        target.mkdir()
        tree.root.unlink(missing_ok=True)
        tree.root.symlink_to(target)
        tree.said()
        (target / "leases").write_text("new")
        assert tree.said() == [LEASES]


@pytest.mark.parametrize("target", ["files", "/etc"])
def test_a_link_to_the_state_or_the_system_is_not_followed(tree: Followed, target: str) -> None:
    shutil.rmtree(tree.root)
    tree.root.symlink_to(target)
    tree.said()
    assert tree.summary.digest == ""
    assert "cannot be replicated" in tree.summary.problem


def test_a_scan_finds_what_inotify_has_missed(tree: Followed) -> None:
    (tree.root / "new").write_text("x")
    tree.lose_events()
    assert tree.said() == []
    assert tree.said(tracker.SCAN_INTERVAL_S) == [None]


def test_skipped_paths_that_lead_to_data_are_named(tree: Followed, tmp_path_factory: pytest.TempPathFactory) -> None:
    (tree.root / "uploads").symlink_to(tmp_path_factory.mktemp("disk"))
    (tree.root / "dangling").symlink_to("nothing")
    (tree.root / "system").symlink_to("/usr/share")
    os.mkfifo(tree.root / "pipe")
    with (tree.root / "video").open("wb") as video:
        video.truncate(2**31)
    tree.said()
    assert tree.summary.unprotected == ("uploads", "video")
