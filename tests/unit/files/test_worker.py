"""The files worker without the agent."""

import os
import shutil
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any, cast

import pytest

from flask_hsmx_cluster.core.rpc.worker import AgentSocket
from flask_hsmx_cluster.files import participant, worker
from flask_hsmx_cluster.files.config import HOLDING, STAGING, STEPS_SOCKET, TEMPORARY, Files, Tree
from flask_hsmx_cluster.files.tracking.manifest import Manifest
from flask_hsmx_cluster.files.worker import FilesWorker
from flask_hsmx_cluster.files.worker_api import Configure, GetReport, PeerKeys
from flask_hsmx_cluster.services.interface import Transition
from tests.support.waiting import wait_until, within


class FakeSocket:
    """Stands in for the socket to the agent."""

    def write(self, _message: Any) -> None:
        pass


@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
@pytest.mark.own_process
def test_counting_local_files_blocks_until_the_first_scan_has_finished(tmp_path: Path) -> None:
    state = tmp_path / "state"
    root = tmp_path / "portal"
    state.mkdir()
    root.mkdir()
    for number in range(3):
        (root / str(number)).write_text("x")
    files_worker = FilesWorker(cast(AgentSocket, FakeSocket()))
    file_count = Future[int]()
    files_worker.configure(
        Configure(
            files=Files((Tree("portal", str(root)),)).to_json(),
            state_dir=str(state),
            role="passive",
            way="ssh",
            own=[],
            peer=PeerKeys(),
        )
    )
    threading.Thread(target=lambda: file_count.set_result(files_worker._count_files("portal")), daemon=True).start()
    assert file_count.result(timeout=30) == 3
    files_worker._trackers["portal"].end()


@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
@pytest.mark.own_process
def test_active_gateway_removes_the_folders_of_earlier_passes(tmp_path_factory: pytest.TempPathFactory) -> None:
    state, root = tmp_path_factory.mktemp("state"), tmp_path_factory.mktemp("portal")
    for name in (TEMPORARY, HOLDING, f"photos/{STAGING}"):
        (root / name).mkdir(parents=True)
    files = Files((Tree("portal", str(root)),)).to_json()
    files_worker = FilesWorker(cast(AgentSocket, FakeSocket()))
    files_worker.configure(
        Configure(files=files, state_dir=str(state), role="active", way="ssh", own=[], peer=PeerKeys())
    )
    wait_until(lambda: list(root.rglob("*")) == [root / "photos"])
    files_worker._trackers["portal"].end()


@pytest.mark.slow
@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
@pytest.mark.own_process
def test_a_hand_over_waits_until_the_other_gateway_has_the_last_write(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module, limit in (
        (worker, "DELIVERY_TIMEOUT_S"),
        (worker, "RECENT_WRITE_AGE_S"),
        (participant, "STEP_TIMEOUT_S"),
    ):
        monkeypatch.setattr(module, limit, 600.0)
    state = tmp_path_factory.mktemp("state")
    root = tmp_path_factory.mktemp("leases")
    files_worker = FilesWorker(cast(AgentSocket, FakeSocket()))
    files = participant.FileSync(Transition(at=float("inf")))
    files_worker.configure(
        Configure(
            files=Files((Tree("leases", str(root)),)).to_json(),
            state_dir=str(state),
            role="active",
            way="ssh",
            own=[],
            peer=PeerKeys(),
        )
    )
    files.configure({"socket": str(state / STEPS_SOCKET)})
    tracker = files_worker._trackers["leases"]
    hand_over = threading.Thread(target=files.before_passive, daemon=True)
    assert tracker.known.wait(60)
    files_worker.get_report(GetReport(there={"leases": tracker.summary.digest}))
    (root / "leases").write_text("last")
    hand_over.start()
    assert within(5, lambda: tracker.summary.size == 4)
    hand_over.join(0.1)
    assert hand_over.is_alive()
    files_worker.get_report(GetReport(there={"leases": tracker.summary.digest}))
    assert within(5, lambda: not hand_over.is_alive())
    tracker.end()


@pytest.mark.parametrize(("used_s", "waited_s"), [(0.0, 0.45), (0.5, 0.25), (0.9, 0.0)])
def test_file_sync_leaves_time_for_conntrackd_in_a_handover(
    monkeypatch: pytest.MonkeyPatch, used_s: float, waited_s: float
) -> None:
    files = participant.FileSync(Transition(at=100.0))
    limits = list[float]()
    monkeypatch.setattr(participant, "boot_time_s", lambda: 100.0 + used_s)
    monkeypatch.setattr(files, "_request_step", lambda _request_step, limit_s: limits.append(limit_s))
    files.before_passive()
    assert limits == [waited_s]


@pytest.mark.slow
def test_scan_handles_a_tree_deeper_than_the_recursion_limit(tmp_path: Path) -> None:
    deepest = tmp_path
    for _ in range(1200):
        deepest = deepest / "d"
        os.mkdir(deepest)
    (deepest / "file").write_text("x")
    manifest = Manifest(Tree("a", str(tmp_path)))
    try:
        manifest.read()
        assert manifest.summary().files == 1
        assert len(manifest.directories) == 1201
    finally:  # pytest cannot remove a tree this deep
        (deepest / "file").unlink()
        while deepest != tmp_path:
            os.rmdir(deepest)
            deepest = deepest.parent


@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
@pytest.mark.own_process
def test_worker_starts_by_restoring_the_files_that_a_crash_left_parked(tmp_path: Path) -> None:
    root = tmp_path / "portal"
    held = {f"{HOLDING}/1.parked/saved": "old", f"{HOLDING}/1/deleted": "old"}
    for name, text in {f"{HOLDING}/1.parked/en/page": "parked", "en/logo": "logo", "saved": "new", **held}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    files = Files((Tree("portal", str(root)),)).to_json()
    files_worker = FilesWorker(cast(AgentSocket, FakeSocket()))
    files_worker.configure(
        Configure(files=files, state_dir=str(tmp_path / "state"), role="active", way="ssh", own=[], peer=PeerKeys())
    )
    files_worker._trackers["portal"].end()
    found = {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}
    assert [found.pop(name) for name in ("en/page", "en/logo", "saved")] == ["parked", "logo", "new"]
    assert [name.startswith(HOLDING) and ".parked" not in name for name in found] == [True, True]
