"""Links are not copied, so the active gateway names each one that would lead elsewhere after a failover."""

import os
from pathlib import Path

import pytest

from flask_hsmx_cluster.files.config import MAX_LINKS, Tree
from flask_hsmx_cluster.files.control import peer_client
from flask_hsmx_cluster.files.control.sync_state import SyncState
from flask_hsmx_cluster.files.control.tree_alarms import build_tree_alarms
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking.tracker import Tracker
from flask_hsmx_cluster.files.worker_api import WorkerReport


class Gateway:
    """A directory with two versions of a page. Its path differs between the gateways."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "portal"
        for version in ("v1", "v2"):
            (self.root / version).mkdir(parents=True)
            (self.root / version / "page").write_text(version)
        self.tree = Tree("portal", str(self.root))
        self._state = StateFiles(str(directory / "state"))
        self._state.directory.mkdir(parents=True)
        self._state._trees = [self.tree]

    def report(self) -> WorkerReport:
        tracker = Tracker(self.tree, self._state, lambda *_change: None)
        tracker.process_pending_changes(0.0)
        return WorkerReport({"portal": tracker.summary})

    def alarms(self, passive: Gateway) -> str:
        report = passive.report()
        sync_state = SyncState(self.report(), report.digests, peer_client.extract_tree_details(report))
        return " ".join(alarm.text for alarm in build_tree_alarms(self.tree, "active", sync_state))


@pytest.fixture
def active(tmp_path: Path) -> Gateway:
    return Gateway(tmp_path / "a")


@pytest.fixture
def passive(tmp_path: Path) -> Gateway:
    return Gateway(tmp_path / "b")


@pytest.mark.slow
@pytest.mark.parametrize("target", ["v1", "v1/page", "/usr/share"])
def test_symlink_raises_an_alarm_until_the_passive_gateway_has_it(
    active: Gateway, passive: Gateway, target: str
) -> None:
    (active.root / "current").symlink_to(active.root / target)
    assert "current is a link" in active.alarms(passive)
    (passive.root / "current").symlink_to(target)
    assert not active.alarms(passive)


def test_symlink_with_different_targets_on_the_gateways_raises_an_alarm(active: Gateway, passive: Gateway) -> None:
    (active.root / "current").symlink_to("v2")
    (passive.root / "current").symlink_to("v1")
    assert "current is a link" in active.alarms(passive)


def test_more_symlinks_than_can_be_compared_with_the_peer_raise_an_alarm(active: Gateway, passive: Gateway) -> None:
    for number in range(MAX_LINKS):
        for gateway in (active, passive):
            (gateway.root / f"link{number}").symlink_to("v1")
    assert not active.alarms(passive)
    (active.root / "zebra").symlink_to("v1")
    assert "zebra is a link" in active.alarms(passive)


def test_symlink_to_an_inaccessible_directory_raises_an_alarm(
    active: Gateway, passive: Gateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = tmp_path / "closed"
    stat = os.stat

    def refuse(path, **options):  # root may enter everything
        if str(path).startswith(str(closed)):
            raise PermissionError
        return stat(path, **options)

    (active.root / "uploads").symlink_to(closed / "uploads")
    monkeypatch.setattr(os, "stat", refuse)
    assert "uploads is a link" in active.alarms(passive)


def test_symlinks_that_lead_to_no_data_or_exist_only_on_the_passive_gateway_raise_no_alarm(
    active: Gateway, passive: Gateway
) -> None:
    for name, target in {"dangling": "nothing", "loop": "loop", "log": "/dev/null"}.items():
        (active.root / name).symlink_to(target)
    (passive.root / "former").symlink_to("v1")
    assert not active.alarms(passive)
