"""Unusual trees and forbidden requests, with the real rsync and the real configuration."""

import os
import queue
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.copying.puller import MAX_PATHS, Puller, merge_queued_paths
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking.manifest import Manifest
from flask_hsmx_cluster.files.transport import dry_run
from flask_hsmx_cluster.files.transport.rsync import Source
from flask_hsmx_cluster.files.transport.ssh import build_ssh_forced_command
from flask_hsmx_cluster.files.worker_api import PeerKeys, PullResult

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJmkCb1ULZ1jVLcOB0eS9IU0gDqzvYIQbYyGxQb0pZcM"
RSYNC = shutil.which("rsync") or ""
pytestmark = pytest.mark.skipif(not RSYNC or not shutil.which("ssh-keygen"), reason="not installed: rsync, ssh")


class Pair:
    """The trees of an active and a passive gateway, connected by a shell that runs only the forced command."""

    def __init__(self, directory: Path, file_mb: int = 1024) -> None:
        self.passive_root = directory / "passive"
        self.active_root = directory / "active"
        for entry in (self.passive_root, self.active_root, directory / "state", directory / "own"):
            entry.mkdir()
        self.trees = (
            Tree("portal", str(self.active_root), file_mb=file_mb),
            Tree("portal", str(self.passive_root), file_mb=file_mb),
        )
        self._active_state = StateFiles(str(directory / "state"))
        self._passive_state = StateFiles(str(directory / "own"))
        for tree, state_files in zip(self.trees, (self._active_state, self._passive_state), strict=True):
            state_files.make_keys()
            state_files.write([tree], PeerKeys(KEY, KEY, "cd" * 24, ("127.0.0.1",)), 22, True, RSYNC)
        configuration = self._active_state.get_rsyncd_config_path(False)
        if os.geteuid() == 0:  # as root rsync would serve as nobody, who may not read the test's directory
            configuration = directory / "ssh.conf"
            text = self._active_state.get_rsyncd_config_path(False).read_text()
            configuration.write_text(f"uid = 0\ngid = 0\n{text}")
        self.shell = directory / "shell"
        self.shell.write_text(
            f"#!/bin/sh\nexport SSH_CONNECTION='127.0.0.1 1 127.0.0.1 22'\n"
            f"exec {build_ssh_forced_command(RSYNC, str(configuration))}\n"
        )
        self.shell.chmod(0o700)
        self._ended: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.puller = Puller(RSYNC, self._passive_state, lambda _: self.manifest(1).summary().files, self._ended.put)
        self.puller.configure(self.trees[1:], passive=True)
        threading.Thread(target=self.puller.run, daemon=True).start()

    def manifest(self, index: int) -> Manifest:
        """Return the manifest of the active gateway's tree (0) or the passive one's (1)."""
        manifest = Manifest(self.trees[index])
        manifest.read()
        return manifest

    def pull(self, paths: list[str] | None = None) -> PullResult:
        """Scan both trees, let the passive gateway pull, and return the result."""
        for index, state_files in enumerate((self._active_state, self._passive_state)):
            state_files.write_rules_for_uncopied_paths(self.trees[index], self.manifest(index).left_out)
        self.puller.queue_sync_passes([Source("localhost", shell=str(self.shell))], {"portal": paths})
        self._ended.get(timeout=300)
        result = self.puller.results["portal"]
        assert not result.error
        return result

    def request_directly(self, path: str, *options: str) -> set[str]:
        """Request paths from the active gateway as a hostile peer would, and return the names of the received files."""
        target = self.passive_root.parent / "loot"
        shutil.rmtree(target, ignore_errors=True)
        argv = [RSYNC, f"--rsh={self.shell}", "-r", *options, f"localhost::portal/{path}", f"{target}/"]
        subprocess.run(argv, capture_output=True, timeout=300)
        return {entry.name for entry in target.rglob("*") if entry.is_file()}

    @property
    def in_sync(self) -> bool:
        return self.manifest(0).summary().digest == self.manifest(1).summary().digest


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


@pytest.mark.slow
def test_excluded_files_cannot_be_fetched_through_a_link(pair: Pair) -> None:
    (pair.active_root / "ssl").mkdir()
    (pair.active_root / "ssl" / "secret").write_text("x")
    (pair.active_root / "page").write_text("x")
    for name in ("pub", "a\\b[*", "new\nline"):
        (pair.active_root / name).symlink_to("ssl")
    assert pair.pull().files == 1
    for name in ("pub", "a\\b[*", "new\nline", "ssl"):
        for path in (f"{name}/", f"{name}/secret"):
            assert pair.request_directly(path) == set(), path
            paths = pair.passive_root.parent / "paths"
            paths.write_text(f"{path}\0")
            assert pair.request_directly("", "--from0", f"--files-from={paths}") == set(), path
    assert pair.request_directly("") == {"page"}


@pytest.mark.slow
def test_tree_is_not_served_before_its_first_scan(pair: Pair) -> None:
    (pair.active_root / "page").write_text("x")
    assert pair.request_directly("") == set()
    pair.pull()
    assert pair.request_directly("") == {"page"}


@pytest.mark.slow
def test_replicated_file_is_deleted_if_the_original_becomes_a_symlink_a_pipe_or_too_large(tmp_path: Path) -> None:
    pair = Pair(tmp_path, file_mb=1)
    for name in ("link", "pipe", "large", *map(str, range(20))):
        (pair.active_root / name).write_text("x")
    pair.pull()
    assert pair.in_sync
    (pair.active_root / "link").unlink()
    (pair.active_root / "link").symlink_to("large")
    (pair.active_root / "pipe").unlink()
    os.mkfifo(pair.active_root / "pipe")
    with (pair.active_root / "large").open("r+") as file:
        file.truncate(2 * 1024 * 1024)
    assert pair.pull().deleted == 3
    assert pair.in_sync
    assert not (pair.passive_root / "link").exists()
    assert not (pair.passive_root / "large").exists()


@pytest.mark.slow
def test_links_on_the_passive_gateway_stay_unless_a_file_replaces_them(pair: Pair) -> None:
    for name in ("one", "two", *map(str, range(9))):
        (pair.active_root / name).write_text("x")
    for name in ("a\\b[*", "new\nline", "current", " two "):
        (pair.passive_root / name).symlink_to("one")
    (pair.passive_root / "sub").mkdir()
    (pair.passive_root / "sub" / "deeper").symlink_to("../one")
    pair.pull()
    assert pair.in_sync
    assert len([entry for entry in pair.passive_root.rglob("*") if entry.is_symlink()]) == 5
    (pair.active_root / "current").write_text("a file")
    pair.pull()
    assert pair.in_sync
    assert (pair.passive_root / "current").read_text() == "a file"
    assert not (pair.passive_root / "current").is_symlink()


@pytest.mark.slow
def test_directory_with_only_excluded_files_does_not_change_the_digest(pair: Pair) -> None:
    for name in ("theme", "other"):
        (pair.active_root / name).mkdir()
        (pair.active_root / name / "style.css").write_text("x")
    pair.pull()
    (pair.passive_root / "theme" / "LICENSE").write_text("ours")
    shutil.rmtree(pair.active_root / "theme")
    pair.pull()
    assert (pair.passive_root / "theme" / "LICENSE").read_text() == "ours"
    assert pair.in_sync


@pytest.mark.slow
def test_file_reported_as_changed_is_copied_despite_equal_size_and_mtime(pair: Pair) -> None:
    for directory, text in ((pair.active_root, "new"), (pair.passive_root, "old")):
        (directory / "page").write_text(text)
        os.utime(directory / "page", (10**9, 10**9))
    pair.pull()
    pair.pull(["page"])
    assert (pair.passive_root / "page").read_text() == "new"


@pytest.mark.slow
def test_directories_do_not_count_towards_the_deletion_limit(pair: Pair) -> None:
    for name in range(10):
        (pair.active_root / f"file{name}").write_text("x")
        (pair.active_root / "empty" / str(name)).mkdir(parents=True)
    pair.pull()
    shutil.rmtree(pair.active_root / "empty")
    (pair.active_root / "file0").unlink()
    result = pair.pull()
    assert not result.asks
    assert not (pair.passive_root / "empty").exists()
    assert not (pair.passive_root / "file0").exists()
    shutil.rmtree(pair.active_root)
    pair.active_root.mkdir()
    (pair.passive_root / "own").mkdir()
    result = pair.pull()
    assert (result.asks, result.gone, result.of) == (9, 10, 10)  # the first file went within the same minute
    assert (pair.passive_root / "file9").exists()


@pytest.mark.slow
def test_abandoned_partial_file_is_removed(pair: Pair) -> None:
    (pair.active_root / "sub").mkdir()
    (pair.active_root / "sub" / "page").write_text("x")
    pair.pull()
    waiting = pair.passive_root / "sub" / ".hsmx-staging"
    waiting.mkdir()
    (waiting / "upload").write_text("half")
    pair.pull()
    assert not waiting.exists()
    assert (pair.passive_root / "sub" / "page").exists()


def test_number_of_paths_queued_for_copying_is_limited() -> None:
    paths = [str(entry) for entry in range(MAX_PATHS)]
    assert merge_queued_paths(set(), paths) == set(paths) == merge_queued_paths({"0"}, paths)
    assert merge_queued_paths({"other"}, paths) is None
    assert merge_queued_paths(None, ["a"]) is None
    assert merge_queued_paths({"a"}, None) is None


def test_new_hard_links_and_symlinks_count_as_complete_without_waiting_for_a_write(tmp_path: Path) -> None:
    manifest = Manifest(Tree("a", str(tmp_path)))
    (tmp_path / "file").write_text("x")
    (tmp_path / "other").hardlink_to(tmp_path / "file")
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "moved").write_text("its other name is gone")
    (tmp_path / "unwritten").touch()
    complete = {b"other", b"link", b"moved"}
    assert manifest.select_paths_expecting_no_write({*complete, b"unwritten", b"gone"}) == complete


def test_dry_run_summary_distinguishes_files_from_directories() -> None:
    lines = [f"*deleting  --------- del. 0 {name}" for name in ("d/", "a")]
    lines += [">f+++++++++rw-rw-r-- recv 4 b", "cd+++++++++rwxrwxr-x recv 4096 e/"]
    plan = dry_run.summarise_dry_run(dry_run.items(lines))
    assert (plan.deletions, plan.deleted_files, plan.files) == (2, 1, 1)
