"""What is closed to the agent is listed for the web app. If it stays closed, an alarm says how to open it."""

import os
import shlex
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.health.alarms import Alarm
from flask_hsmx_cluster.core.i18n.commands import COMMAND
from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.files.access import build_access_remedy
from flask_hsmx_cluster.files.config import Tree
from flask_hsmx_cluster.files.control.sync_state import UNWRITABLE_TIMEOUT_S, SyncState
from flask_hsmx_cluster.files.control.tree_alarms import build_tree_alarms
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking.tracker import Tracker
from flask_hsmx_cluster.files.worker_api import PullResult, Summary, WorkerReport


@pytest.fixture
def closed(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """The rights that the agent lacks, by a directory's name. Root, who may run the tests, lacks none."""
    lacking: dict[str, int] = {}
    monkeypatch.setattr(os, "access", lambda path, mode: not mode & lacking.get(Path(os.fsdecode(path)).name, 0))
    return lacking


@pytest.fixture
def portal(tmp_path: Path) -> Path:
    (tmp_path / "files").mkdir()
    (tmp_path / "app/portal").mkdir(parents=True)
    return tmp_path / "app/portal"


def scan(portal: Path) -> Summary:
    tracker = Tracker(Tree("portal", str(portal)), StateFiles(str(portal.parents[1])), lambda *_change: None)
    tracker.process_pending_changes(0.0)
    return tracker.summary


def list_alarms(portal: Path, summary: Summary, after_s: float, partly: str = "") -> list[Alarm]:
    report = WorkerReport({"portal": summary}, results={"portal": PullResult(partly=partly)})
    state = SyncState(report, {"portal": "0" * 64})
    state.record_comparison({}, boot_time_s() - after_s, "")
    return list(build_tree_alarms(Tree("portal", str(portal)), "passive", state))


@pytest.mark.parametrize("partly", ["", "Permission denied"])
def test_directory_that_the_app_does_not_open_in_time_is_named_with_its_command(
    portal: Path, closed: dict[str, int], partly: str
) -> None:
    (portal / "it's; closed").mkdir()
    closed["it's; closed"] = os.W_OK
    summary = scan(portal)
    assert summary.unreadable_paths == ("it%27s%3B%20closed",)
    assert not list_alarms(portal, summary, 0, partly)
    [alarm] = list_alarms(portal, summary, UNWRITABLE_TIMEOUT_S + 1, partly)
    advice, _, command = alarm.remedy.partition("run as root: ")
    assert shlex.split(command)[-3:] == ["files", "open", str(portal)]
    assert "tmpfiles.d or StateDirectoryMode=" in advice


def test_command_needs_neither_path_nor_app_and_names_the_real_directory(
    portal: Path, closed: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    (real := portal.with_name("it's  `real`")).mkdir()
    (link := portal / "link").symlink_to(real)
    monkeypatch.setenv("HSMX_CLUSTER_STATE_DIR", "/srv/my state")
    remedy = build_access_remedy(str(link), "made?printable")
    variable, program, *arguments = shlex.split(remedy.partition("run as root: ")[2])
    assert (variable, arguments[-1]) == ("HSMX_CLUSTER_STATE_DIR=/srv/my state", str(real))
    assert Path(program).is_absolute()
    assert Path(program).exists()
    assert [match[0] for match in COMMAND.finditer(remedy)] == [remedy.partition("run as root: ")[2]]


def test_directory_that_its_owner_cannot_write_is_for_the_app_to_open(
    portal: Path, closed: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Version 0.9 has left read-only folders like this: open to the agent, but not to rsync."""
    (portal / "manual").mkdir()
    (portal / "manual").chmod(0o575)
    monkeypatch.setattr(os, "geteuid", lambda: 60001)
    assert scan(portal).unreadable_paths == ("manual",)


def test_closed_directory_above_the_shared_one_is_named_with_its_command(
    portal: Path, closed: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    closed["app"] = os.X_OK
    stat = os.stat

    def refuse(path: str, **options: bool) -> os.stat_result:
        if str(path) == str(portal):
            raise PermissionError
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", refuse)
    [alarm] = list_alarms(portal, scan(portal), 0)
    assert f"may not enter {portal.parent}," in alarm.text
    assert alarm.remedy.endswith(f"files open {portal}")


def test_read_only_mount_is_not_for_the_app_to_open(
    portal: Path, closed: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    closed["portal"] = os.W_OK
    monkeypatch.setattr(os, "statvfs", lambda _path: os.statvfs_result((0,) * 8 + (os.ST_RDONLY, 0)))
    summary = scan(portal)
    assert summary.unreadable_paths == ()
    assert build_access_remedy(str(portal)).endswith(f"files open {portal}")


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make another user's directory")
def test_another_users_directories_do_not_crowd_out_those_of_the_app(portal: Path, closed: dict[str, int]) -> None:
    for name in (*(f"{number:0200}" for number in range(100)), "x" * 201):
        (portal / name).mkdir()
        closed[name] = os.W_OK
    os.chown(portal / ("x" * 201), 60001, -1)
    paths = scan(portal).unreadable_paths
    assert "x" * 201 in paths
    assert len(paths) < 100
