"""The files managers of two gateways, with real workers and sealed requests. No file is transferred."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from flask_hsmx_cluster.core.heartbeat.interface import Standing
from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.files.config import DIGESTS_FILE, Files, Tree
from flask_hsmx_cluster.files.manager import FilesManager
from flask_hsmx_cluster.files.own_changes import OwnChanges
from flask_hsmx_cluster.files.peer_api import DigestsReply
from flask_hsmx_cluster.files.process import FilesProcess
from flask_hsmx_cluster.files.worker_api import Pull
from tests.support.waiting import within
from tests.unit.gateways import Gateway, World

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, ("rsync", "ssh-keygen"))), reason="not installed: rsync, openssh-client"
)


class OfflineWorker(FilesProcess):
    """Records pulls instead of running them: the gateways' addresses do not exist."""

    def __init__(self) -> None:
        super().__init__()
        self.pulls: list[Pull] = []

    def send(self, request: Any, timeout_s: float | None = None) -> Any:
        if isinstance(request, Pull):
            return self.pulls.append(Pull.from_json(request.to_json()))
        return super().send(request, timeout_s)


@pytest.fixture
def workers() -> Iterator[list[OfflineWorker]]:
    workers = [OfflineWorker(), OfflineWorker()]
    yield workers
    for worker in workers:
        worker.stop()


def start_manager(gateway: Gateway, worker: OfflineWorker, root: Path) -> FilesManager:
    root.mkdir()
    (root / "page").write_text("same")
    gateway.agent.config = replace(gateway.config, files=Files((Tree("portal", str(root)),)).to_json())
    manager = gateway.agent.add(FilesManager(gateway.agent, worker))
    manager.set_up()
    return manager


def get_tree_state(manager: FilesManager) -> str:
    return manager.status()["trees"][0]["state"]


def test_identical_directories_show_as_synchronised_and_a_later_change_is_copied(
    world: World, workers: list[OfflineWorker], tmp_path: Path
) -> None:
    active = start_manager(world.a, workers[0], tmp_path / "active")
    passive = start_manager(world.b, workers[1], tmp_path / "passive")
    passive.comparer.run_full_sync()
    assert workers[1].pulls == [], "the worker has not been given the peer's keys yet"
    passive.set_up()
    assert within(
        20, lambda: passive.comparer.compare() and get_tree_state(passive) == get_tree_state(active) == "synchronised"
    )
    (tmp_path / "active" / "new").write_text("x")
    expected = ([("10.9.0.2", "10.9.0.1"), ("10.8.0.2", "10.8.0.1")], {"portal": ["new"]}, False)
    pulls = workers[1].pulls
    assert within(20, lambda: active.changes.report() and expected in [(p.routes, p.trees, p.repair) for p in pulls])


@pytest.mark.parametrize(
    ("standing", "is_offered"),
    [
        (Standing(is_lossless=True, served_alone=True), True),
        (Standing(is_lossless=True, served_in_sync=True), True),
        pytest.param(Standing(), False, id="writes never wait"),
    ],
)
def test_file_saved_at_the_very_end_of_a_term_is_offered(
    world: World, workers: list[OfflineWorker], tmp_path: Path, standing: Standing, is_offered: bool
) -> None:
    former = start_manager(world.a, workers[0], tmp_path / "former")
    other = start_manager(world.b, workers[1], tmp_path / "other")
    world.a.agent.heartbeat.peer_revision = lambda: 1
    assert within(20, lambda: other.comparer.compare() and get_tree_state(former) == "synchronised")
    former.set_up()
    (tmp_path / "former" / "new").write_text("x")
    with (
        mock.patch.object(world.a.agent.cluster, "role", return_value="passive"),
        mock.patch.object(world.a.agent.heartbeat, "read_standing", return_value=standing),
    ):
        former.set_up()
        assert former.offer_own_changes() is is_offered, "also before the worker has seen the file"
        assert within(20, lambda: former.comparer.compare() and former.status()["trees"][0]["files"] == 2)
        assert former.offer_own_changes() is is_offered
        assert former.offers.is_handing_over() is standing.served_in_sync


@pytest.mark.parametrize("is_fetched", [True, False])
def test_gateway_that_stops_offers_its_last_file_without_storing_the_offer(
    world: World, workers: list[OfflineWorker], tmp_path: Path, is_fetched: bool
) -> None:
    former = start_manager(world.a, workers[0], tmp_path / "former")
    other = start_manager(world.b, workers[1], tmp_path / "other")
    assert within(20, lambda: other.comparer.compare() and get_tree_state(former) == "synchronised")
    former.set_up()
    (tmp_path / "former" / "new").write_text("x")
    waiting = DigestsReply("active", {"portal": "1" * 64}, fetched=())
    last = replace(waiting, fetched=("portal",)) if is_fetched else RequestRefused("gone")
    with mock.patch.object(
        world.a.agent.rpc, "send", side_effect=[waiting, PeerUnavailable("reloading"), last]
    ) as send:
        former.offers.deliver_at_stop(world.a.agent.rpc.peer(), 60)
    assert [call.args[0].offers for call in send.call_args_list] == [(), ("portal",), ("portal",)]
    restarted = OwnChanges(Path(world.a.config.state_dir, "files", DIGESTS_FILE))
    assert restarted.list_offered({}) == []
    assert restarted.record_pull(["portal"], {}) == ([] if is_fetched else ["portal"])


def test_gateway_that_stops_offers_a_late_file_until_it_has_a_receipt(
    world: World, workers: list[OfflineWorker], tmp_path: Path
) -> None:
    former = start_manager(world.b, workers[1], tmp_path / "former")
    former.offers.late.open_window()
    late = {"portal": {"new": "1 1"}}
    replies = [PeerUnavailable("reloading"), DigestsReply("active", {}, late=late)]
    with (
        mock.patch.object(workers[1], "send", side_effect=[late, late, {}, {}]) as to_worker,
        mock.patch.object(world.b.agent.rpc, "send", side_effect=replies) as to_peer,
    ):
        former.offers.deliver_at_stop(world.b.agent.rpc.peer(), 60)
    assert [call.args[0].late for call in to_peer.call_args_list] == [late, late]
    assert [call.args[0].versions for call in to_worker.call_args_list] == [{}, {}, late, {}]


@pytest.mark.parametrize("takes_late_files", [True, False])
def test_gateway_that_stops_finds_a_file_that_was_saved_during_the_fetch_of_its_tree(
    world: World, workers: list[OfflineWorker], tmp_path: Path, takes_late_files: bool
) -> None:
    root = tmp_path / "former"
    former = start_manager(world.b, workers[1], root)
    former.offers.late.open_window()
    former.offers.late.list_offers(whole=["portal"])
    former.offers.late.since_ns["portal"] = 1  # whatever the resolution of the files' clock
    os.utime(root / "page", (0, 0))
    (root / "january").mkdir()
    (root / "january" / "new").write_text("x")

    def reply(request: Any, *_: object) -> DigestsReply:
        return DigestsReply("active", {}, late=request.late if takes_late_files else None)

    with mock.patch.object(world.b.agent.rpc, "send", side_effect=reply) as to_peer:
        former.offers.deliver_at_stop(world.b.agent.rpc.peer(), 60)
    (offered,) = (call.args[0].late for call in to_peer.call_args_list)
    assert list(offered["portal"]) == ["january/new"]
    assert former.offers.late.find_undelivered() == ({} if takes_late_files else offered)


@pytest.mark.parametrize("undelivered", [{"portal": {"new": "1 1"}}, {}])
def test_late_file_that_a_restart_leaves_undelivered_is_reported_by_the_next_agent(
    world: World, workers: list[OfflineWorker], tmp_path: Path, undelivered: dict[str, Any]
) -> None:
    start_manager(world.a, workers[0], tmp_path / "other")
    former = start_manager(world.b, workers[1], tmp_path / "former")
    assert within(20, lambda: former.comparer.compare() and get_tree_state(former) == "synchronised")
    former.set_up()
    former.offers.late.open_window()
    with mock.patch.object(workers[1], "send", return_value=undelivered):
        former.offers.record_undelivered()
    restarted = OwnChanges(Path(world.b.config.state_dir, "files", DIGESTS_FILE))
    own = {"portal": "1" * 64}
    assert not restarted.list_changed(own)
    assert restarted.record_pull(["portal"], own) == list(undelivered)


def test_stop_without_time_for_a_scan_keeps_the_guard_against_restored_disks(
    world: World, workers: list[OfflineWorker], tmp_path: Path
) -> None:
    former = start_manager(world.a, workers[0], tmp_path / "former")
    other = start_manager(world.b, workers[1], tmp_path / "other")
    assert within(20, lambda: other.comparer.compare() and get_tree_state(former) == "synchronised")
    former.set_up()
    former.offers.deliver_at_stop(world.a.agent.rpc.peer(), 0)
    restarted = OwnChanges(Path(world.a.config.state_dir, "files", DIGESTS_FILE))
    restored = {"portal": "1" * 64}
    assert not restarted.list_changed(restored)
    assert restarted.record_pull(["portal"], restored) == ["portal"], "an alarm names the directory"


def test_directory_shows_as_undeclared_if_the_peer_replicates_no_files(
    world: World, workers: list[OfflineWorker], tmp_path: Path
) -> None:
    passive = start_manager(world.b, workers[1], tmp_path / "passive")
    assert within(20, lambda: passive.comparer.compare() and get_tree_state(passive) == "undeclared")
    with pytest.raises(RequestRefused, match="declares no files"):
        world.a.service.files_sync()
