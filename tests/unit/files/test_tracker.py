"""Each way of writing a file is noticed, also while the file stays open."""

import mmap
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking import manifest, tracker
from flask_hsmx_cluster.files.tracking.tracker import Tracker
from flask_hsmx_cluster.files.worker_api import Summary

LEASES = {b"leases"}


class TrackedTree:
    """A tree with more files than one poll checks, and a simulated clock."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "tree"
        self._now = 0.0
        for path in (self.root, directory / "files"):
            path.mkdir()
        for name in ("leases", *map(str, range(3 * tracker.POLL_BATCH_SIZE))):
            (self.root / name).write_bytes(b"1234")
            os.utime(self.root / name, (1, 1))
        self._reported: list[set[bytes] | None] = []
        tree = Tree("a", str(self.root))
        state_files = StateFiles(str(directory))
        self._tracker = Tracker(tree, state_files, lambda _name, paths, _scope: self._reported.append(paths))
        self._tracker.polls = True
        assert self.reported() == [None]

    def reported(self, after_s: float = 0.5) -> list[set[bytes] | None]:
        self._reported = []
        self._now = self._now + after_s
        self._tracker.process_pending_changes(self._now)
        return self._reported

    @property
    def summary(self) -> Summary:
        return self._tracker.summary

    def lose_events(self) -> None:
        self._tracker._watch.take()


@pytest.fixture
def tree(tmp_path: Path) -> TrackedTree:
    return TrackedTree(tmp_path)


@pytest.fixture
def file(tree: TrackedTree) -> Iterator[int]:
    with (tree.root / "leases").open("r+b") as opened:
        yield opened.fileno()


WRITES: dict[str, Callable[[int], object]] = {
    "appended": lambda file: os.pwrite(file, b"5", 4),
    "in place": lambda file: os.pwrite(file, b"5", 0),
    "cut": lambda file: os.truncate(file, 0),
    "to what it was": lambda file: [os.pwrite(file, entry, 0) for entry in (b"5", b"1")],
}


@pytest.mark.parametrize("how", WRITES)
def test_one_write_to_a_file_is_reported_as_exactly_one_change(tree: TrackedTree, file: int, how: str) -> None:
    WRITES[how](file)
    assert tree.reported() == [LEASES]
    assert tree.reported() == []


def test_new_file_that_stays_open_and_empty_is_reported(tree: TrackedTree) -> None:
    """The peer's full pass copies it, so the trees would differ until the next scan."""
    with (tree.root / "new").open("ab"):
        assert [tree.reported(), tree.reported(tracker.EMPTY_FILE_DELAY_S), tree.reported()] == [[], [{b"new"}], []]


def test_unreadable_file_stays_listed_through_scans_until_it_can_be_read(
    tree: TrackedTree, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The web app shares only what is listed. A busy machine first sees a file when its timestamps have settled."""
    monkeypatch.setattr(manifest, "_TIMESTAMP_RESOLUTION_NS", -1)
    tree.reported(tracker.MAX_SCAN_INTERVAL_S)
    (tree.root / "logo").write_text("private")
    with patch.object(manifest, "hash_file", side_effect=PermissionError):
        for _ in range(2):
            tree.reported(tracker.MAX_SCAN_INTERVAL_S)
            assert tree.summary.unreadable_paths == ("logo",)
    assert tree.reported(tracker.MAX_SCAN_INTERVAL_S)
    assert not tree.summary.unreadable_paths


def test_each_write_to_a_memory_mapping_is_reported(tree: TrackedTree, file: int) -> None:
    with mmap.mmap(file, 0) as mapped:
        assert tree.reported() == []
        for value in range(4):
            mapped[0] = value
            assert tree.reported(30) == [LEASES]
            assert tree.reported() == []


def test_memory_mapped_file_is_still_tracked_after_another_writer_closes_it(tree: TrackedTree, file: int) -> None:
    with mmap.mmap(file, 0) as mapped:
        mapped[0] = 0
        (tree.root / "leases").open("ab").close()
        assert tree.reported() == [LEASES]
        mapped[0] = 1
        assert tree.reported() == [LEASES]


def test_log_rotation_reports_new_files_before_deletions(tree: TrackedTree, file: int) -> None:
    (tree.root / "leases").rename(tree.root / "leases.1")
    assert tree.reported() == [{b"leases.1"}, None]
    os.write(file, b"late")
    assert tree.reported() == [{b"leases.1"}]


def test_writes_to_a_large_open_file_are_rate_limited_but_closing_it_is_reported_at_once(
    tree: TrackedTree, file: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracker, "WRITTEN_BYTES_PER_S", 1)
    os.write(file, b"a")
    assert tree.reported() == [LEASES]
    os.write(file, b"b")
    assert tree.reported() == []
    assert tree.reported(4) == [LEASES]
    (tree.root / "leases").write_text("done")
    assert tree.reported() == [LEASES]


def test_recreated_directory_is_tracked_at_once(tree: TrackedTree) -> None:
    shutil.rmtree(tree.root)
    assert tree.reported() == [None]
    assert tree.reported() == []
    tree.root.mkdir()
    assert tree.reported() == [None]
    (tree.root / "leases").write_text("new")
    assert tree.reported() == [LEASES]


def test_changed_file_permissions_trigger_a_full_synchronisation(tree: TrackedTree) -> None:
    (tree.root / "leases").chmod(0o750)
    assert tree.reported() == [None]
    (tree.root / "leases").chmod(0o770)
    assert tree.reported() == [], "the copy's mode is the same"


def test_symlinked_root_is_followed_to_its_new_target(tmp_path_factory: pytest.TempPathFactory) -> None:
    tree = TrackedTree(tmp_path_factory.mktemp("state"))
    disk = tmp_path_factory.mktemp("disk")
    shutil.rmtree(tree.root)
    for target in (disk / "first", disk / "second"):
        target.mkdir()
        tree.root.unlink(missing_ok=True)
        tree.root.symlink_to(target)
        tree.reported()
        (target / "leases").write_text("new")
        assert tree.reported() == [LEASES]


@pytest.mark.parametrize("target", ["files", "/etc"])
def test_symlink_to_the_state_directory_or_a_system_directory_is_not_followed(tree: TrackedTree, target: str) -> None:
    shutil.rmtree(tree.root)
    tree.root.symlink_to(target)
    tree.reported()
    assert tree.summary.digest == ""
    assert "cannot be replicated" in tree.summary.problem


def test_a_scan_finds_what_inotify_has_missed(tree: TrackedTree) -> None:
    (tree.root / "new").write_text("x")
    tree.lose_events()
    assert tree.reported() == []
    assert tree.reported(tracker.SCAN_INTERVAL_S) == [None]


def test_summary_lists_uncopied_symlinks_and_oversized_files_that_hold_data(
    tree: TrackedTree, tmp_path_factory: pytest.TempPathFactory
) -> None:
    (tree.root / "uploads").symlink_to(tmp_path_factory.mktemp("disk"))
    (tree.root / "dangling").symlink_to("nothing")
    (tree.root / "system").symlink_to("/usr/share")
    os.mkfifo(tree.root / "pipe")
    with (tree.root / "video").open("wb") as video:
        video.truncate(2**31)
    tree.reported()
    assert tree.summary.unprotected == ("uploads", "video")


def test_names_that_only_the_built_in_list_leaves_out_are_counted_but_no_change(tree: TrackedTree) -> None:
    for name in ("certificates", ".hsmx-displaced.bak", ".hsmx-temp"):
        (tree.root / name).mkdir()
        (tree.root / name / "gift.pem").touch()
    (tree.root / "Licence.txt").touch()
    for after_s in (0.5, tracker.MAX_SCAN_INTERVAL_S):
        assert tree.reported(after_s) == []
        assert (tree.summary.local_by_name, tree.summary.local_by_name_count) == (("Licence.txt", "certificates"), 2)
    (tree.root / "Licence.txt").unlink()
    assert (tree.reported(), tree.summary.local_by_name) == ([], ("certificates",))
