"""A file whose content arrives under another name is no deletion. Every other file still is."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.files.config import Tree, select_changed_paths_for_peer
from flask_hsmx_cluster.files.copying import moves
from flask_hsmx_cluster.files.peer_api import Scope
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking.tracker import Tracker
from flask_hsmx_cluster.files.transport.rsync_runner import RsyncRunner
from tests.support.waiting import wait_until

from .gateway import NAME, RSYNC, Gateway

pytestmark = pytest.mark.skipif(not RSYNC, reason="not installed: rsync")


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[Gateway]:
    """Both gateways have four folders of 12 files. ``twin`` is a copy of ``a/deep``."""
    gateway = Gateway(tmp_path)
    for folder, content in {"a": "a {}", "a/deep": "deep {}", "twin": "deep {}", "empty": ""}.items():
        (gateway.active_root / folder).mkdir()
        for number in range(12):
            (gateway.active_root / folder / f"f{number}").write_text(content.format(number))
    gateway.pull()
    yield gateway
    gateway.become_active()


def change(gateway: Gateway, command: str) -> None:
    subprocess.run(["sh", "-ec", command], cwd=gateway.active_root, check=True)


def read(root: Path) -> dict[Path, object]:
    return {path.relative_to(root): path.is_dir() or path.read_text() for path in root.rglob("[!.]*")}


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "mv a b; mv b/deep b/deeper; mv empty twin b",
        "mv a b; rm b/f1; echo edited > b/f2",
        "mv a b; echo a file now > a",
        "mv twin older; mv a twin",
    ],
)
def test_renamed_folders_follow_without_approval(gateway: Gateway, command: str) -> None:
    change(gateway, command)
    result = gateway.pull()
    assert (result.asks, result.error, result.partly, result.aside) == (0, "", "", "")
    assert read(gateway.passive_root) == read(gateway.active_root)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "asks"),
    [
        ("rm -r twin", 12),
        ("rm -r empty; touch new", 11),
        ("mv twin b; rm -r a/deep", 12),
        ("mv twin b; sed -i s/deep/peed/ b/*", 12),
        ("mv a a.bak", 24),
    ],
)
def test_files_whose_content_does_not_arrive_need_approval(gateway: Gateway, command: str, asks: int) -> None:
    change(gateway, command)
    assert [gateway.pull().asks, gateway.pull().asks] == [asks, asks]


@pytest.mark.slow
def test_folder_moves_while_deletions_await_approval(gateway: Gateway) -> None:
    change(gateway, "mv a b; rm -r empty")
    assert gateway.pull().asks == 12
    assert not list(gateway.passive_root.glob("a/**/f*"))
    gateway.puller.allow(NAME, 12)
    gateway.pull()
    assert read(gateway.passive_root) == read(gateway.active_root)


@pytest.mark.slow
def test_files_that_moved_one_by_one_neither_use_up_nor_widen_the_limit(gateway: Gateway) -> None:
    change(gateway, "mv a/f* .")
    gateway.pull(*(f"f{number}" for number in range(12)))
    assert not gateway.pull().asks
    change(gateway, "rm twin/f1 twin/f2")
    assert not gateway.pull().asks
    change(gateway, "rm f*")
    assert gateway.pull().asks == 12


@pytest.mark.slow
@pytest.mark.parametrize("has_arrived", [False, True])
def test_move_is_completed_after_a_restart(gateway: Gateway, has_arrived: bool) -> None:
    common_ns = max(path.stat().st_ctime_ns for path in gateway.passive_root.rglob("f*"))
    gateway.puller.common_ns = {NAME: common_ns}
    wait_until(lambda: gateway.state.touch() or gateway.state.stat().st_ctime_ns > common_ns)
    gateway.become_active()
    change(gateway, "mv a b")
    if has_arrived:
        shutil.copytree(gateway.active_root / "b", gateway.passive_root / "b")
    gateway.become_passive()
    assert not gateway.pull().asks
    assert read(gateway.passive_root) == read(gateway.active_root)


def test_no_file_is_removed_through_a_link(tmp_path: Path) -> None:
    root = tmp_path / "root"
    root.mkdir()
    (tmp_path / "outside").touch()
    (root / "link").symlink_to(tmp_path)
    with pytest.raises(NotADirectoryError):
        moves.displace(str(root), b"link/outside", str(root / "holding"))


MOVES = {
    "link and unlink": "ln one new; rm one",
    "link and unlink of an empty file": "ln empty new; rm empty",
    "link into a new folder": "mkdir new; ln one new/one; rm one",
    "link, then replace": "ln one new; echo later >tmp; mv tmp one",
    "move into a new folder, then save again": "mkdir new; mv one new; echo later >one",
    "copy and delete": "cp one new; rm one",
    "exchange two files": "mv one tmp; mv two one; mv tmp two",
    "exchange a file and a folder": "mv one tmp; mv folder one; mv tmp folder",
    "exchange a file and a changed folder": "mv one tmp; mv folder one; mv tmp folder; mv one/deep/file one/renamed",
    "rotate two files and a folder": "mv one tmp; mv folder one; mv two folder; mv tmp two",
    "file into a folder of its name": "mv one tmp; mkdir one; mv tmp one/file",
    "file in place of its folder": "mv folder/deep/file tmp; rm -r folder; mv tmp folder",
    "folder in place of a moved file": "mv one new; mv folder one",
}


@pytest.mark.slow
@pytest.mark.parametrize("how", MOVES)
def test_moved_file_is_there_whenever_the_peer_could_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    gateway = Gateway(tmp_path)
    change(gateway, "mkdir -p folder/deep; echo 1 >one; echo 22 >two; echo 333 >folder/deep/file; : >empty")
    gateway.pull()
    reports: list[tuple[set[bytes] | None, Scope | None]] = []
    (tmp_path / "files").mkdir()
    tracker = Tracker(
        Tree(NAME, str(gateway.active_root)), StateFiles(str(tmp_path)), lambda _, *report: reports.append(report)
    )
    tracker.process_pending_changes(0.0)
    reports.clear()

    def list_contents() -> set[str]:
        files = (path for path in gateway.passive_root.rglob("*") if path.is_file())
        return {path.read_text() for path in files if "/.hsmx-" not in str(path)}

    wanted, seen = list_contents(), []
    run = RsyncRunner.run

    def watch(runner: RsyncRunner, argv: list[str], *more: Any) -> Iterator[str]:
        """rsync clears a path at once if its type changes. So each transfer first runs without any content."""
        seen.append(list_contents())
        if "--dry-run" not in argv and not any("delete-delay" in word for word in argv):
            subprocess.run([*argv[:-2], "--max-size=1", *argv[-2:]], input=more[0], capture_output=True)
            seen.append(list_contents())
        return run(runner, argv, *more)

    def look_after(step: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *args, **more: (step(*args, **more), seen.append(list_contents()))[0]

    monkeypatch.setattr(RsyncRunner, "run", watch)
    monkeypatch.setattr(os, "rename", look_after(os.rename))
    monkeypatch.setattr(moves, "try_exchange", look_after(moves.try_exchange))
    change(gateway, MOVES[how])
    tracker.process_pending_changes(0.1)
    for paths, scope in reports:
        trees = {NAME: select_changed_paths_for_peer(paths)}
        gateway.puller.queue_sync_passes([gateway.source], trees, scopes={NAME: scope} if scope else {})
        wait_until(lambda: not gateway.puller.busy)
    assert all(wanted <= contents for contents in (*seen, list_contents()))
    assert read(gateway.passive_root) == read(gateway.active_root)
    result = gateway.puller.results[NAME]
    assert (result.error, result.partly) == ("", "")
    assert not any(file.read_text() for file in gateway.state.glob("files/aside/**/*") if file.is_file())


@pytest.mark.slow
@pytest.mark.parametrize("can_exchange", [True, False])
def test_file_waits_for_the_approval_of_deleting_the_folder_whose_place_it_takes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, can_exchange: bool
) -> None:
    if not can_exchange:
        monkeypatch.setattr(moves, "try_exchange", lambda *_: False)
    gateway = Gateway(tmp_path)
    change(gateway, "mkdir folder; echo contract >one; for n in $(seq 12); do echo $n >folder/$n; done")
    gateway.pull()
    before = read(gateway.passive_root)
    change(gateway, "rm -r folder; mv one folder; mkdir one; echo later >one/file")
    assert gateway.pull().asks == 12
    assert read(gateway.passive_root) == before
    gateway.puller.allow(NAME, 12)
    result = gateway.pull()
    assert (result.error, result.partly, result.asks, result.deleted, result.aside) == ("", "", 0, 12, "")
    assert read(gateway.passive_root) == read(gateway.active_root)
