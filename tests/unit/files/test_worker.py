"""The process of files, without the agent: what it knows of the declared directories, and when."""

from __future__ import annotations

import os
import shutil
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any, cast

import pytest

from flask_hsmx_cluster.files import participant, worker
from flask_hsmx_cluster.files.config import STEPS_SOCKET, Files, Tree
from flask_hsmx_cluster.files.manifest import Manifest
from flask_hsmx_cluster.files.worker import FilesWorker
from flask_hsmx_cluster.files.worker_api import Configure, GetReport, PeerKeys
from flask_hsmx_cluster.services.interface import Transition
from flask_hsmx_cluster.worker import AgentSocket
from tests.waiting import within


class Nobody:
    """Stands for the agent's lines."""

    def write(self, _message: Any) -> None:
        pass


@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
def test_deletions_are_weighed_against_files_that_have_been_counted(tmp_path: Path) -> None:
    state = tmp_path / "state"
    root = tmp_path / "portal"
    state.mkdir()
    root.mkdir()
    for number in range(3):
        (root / str(number)).write_text("x")
    nobody = cast(AgentSocket, Nobody())
    process = FilesWorker(nobody, nobody)
    here = Future[int]()
    process.configure(
        Configure(
            files=Files((Tree("portal", str(root)),)).to_json(),
            state_dir=str(state),
            role="passive",
            way="ssh",
            own=[],
            peer=PeerKeys(),
        )
    )
    threading.Thread(target=lambda: here.set_result(process._files_here("portal")), daemon=True).start()
    assert here.result(timeout=30) == 3
    process._trackers["portal"].end()


@pytest.mark.skipif(not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client")
def test_a_hand_over_waits_until_the_other_gateway_has_the_last_write(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module, limit in ((worker, "LAST_WRITES_S"), (worker, "RECENT_S"), (participant, "WAITED_S")):
        monkeypatch.setattr(module, limit, 600.0)
    state = tmp_path_factory.mktemp("state")
    root = tmp_path_factory.mktemp("leases")
    nobody = cast(AgentSocket, Nobody())
    process = FilesWorker(nobody, nobody)
    files = participant.DeclaredFiles(Transition(at=float("inf")))
    process.configure(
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
    tracker = process._trackers["leases"]
    hand_over = threading.Thread(target=files.before_passive, daemon=True)
    assert tracker.known.wait(60)
    process.get_report(GetReport(there={"leases": tracker.summary.digest}))
    (root / "leases").write_text("last")
    hand_over.start()
    assert within(5, lambda: tracker.summary.size == 4)
    hand_over.join(0.1)
    assert hand_over.is_alive()
    process.get_report(GetReport(there={"leases": tracker.summary.digest}))
    assert within(5, lambda: not hand_over.is_alive())
    tracker.end()


@pytest.mark.parametrize(("used_s", "waited_s"), [(0.0, 0.45), (0.5, 0.25), (0.9, 0.0)])
def test_a_hand_over_keeps_time_for_conntrackd(monkeypatch: pytest.MonkeyPatch, used_s: float, waited_s: float) -> None:
    files = participant.DeclaredFiles(Transition(at=100.0))
    limits = list[float]()
    monkeypatch.setattr(participant, "boot_time_s", lambda: 100.0 + used_s)
    monkeypatch.setattr(files, "_step", lambda _step, limit_s: limits.append(limit_s))
    files.before_passive()
    assert limits == [waited_s]


def test_a_tree_may_be_deeper_than_python_calls(tmp_path: Path) -> None:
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
    finally:  # before pytest, which cannot
        (deepest / "file").unlink()
        while deepest != tmp_path:
            os.rmdir(deepest)
            deepest = deepest.parent
