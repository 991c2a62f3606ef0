"""Files that the app saves on the former active gateway after a handover, with a real rsync."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from flask_hsmx_cluster.files import late_files, late_offers
from flask_hsmx_cluster.files.late_files import LateFiles
from flask_hsmx_cluster.files.late_offers import LateOffers
from flask_hsmx_cluster.files.peer_api import DECLINED, SUPERSEDED, LateVersions
from flask_hsmx_cluster.files.sync_state import Delivery, SyncState
from flask_hsmx_cluster.files.worker_api import ExchangeLateFiles

from .gateway import NAME, RSYNC, Gateway

pytestmark = pytest.mark.skipif(not RSYNC, reason="not installed: rsync")


@pytest.fixture
def former(tmp_path: Path) -> Gateway:
    gateway = Gateway(tmp_path)
    for name in ("page", "gone"):
        (gateway.active_root / name).write_text("old")
        os.utime(gateway.active_root / name, (1000, 1000))
    gateway.pull()
    gateway.puller.get_late_files(NAME).since_ns = 0
    return gateway


@pytest.mark.parametrize(("name", "rejection"), [("new", SUPERSEDED), ("page", SUPERSEDED), ("page", DECLINED)])
def test_pull_leaves_a_late_file_alone_until_it_is_rejected(former: Gateway, name: str, rejection: str) -> None:
    late = former.puller.get_late_files(NAME)
    (former.passive_root / name).write_text("late")
    (former.active_root / "gone").unlink()
    former.pull()
    former.pull(name)
    assert (former.passive_root / name).read_text() == "late"
    assert not (former.passive_root / "gone").exists()
    offers = late.list_offers(former.tree.path)
    assert list(offers) == [name]
    late.record_receipts(offers)
    assert late.list_offers(former.tree.path) == {}
    late.record_receipts({name: rejection})
    former.pull()
    assert former.archives() == [{name: "late"}]


@pytest.mark.parametrize("is_being_written", [True, False])
def test_older_file_is_late_only_while_its_upload_goes_on(tmp_path: Path, is_being_written: bool) -> None:
    (tmp_path / "upload").write_text("half")
    late = LateFiles(lambda _path: is_being_written)
    late.since_ns = 2**63
    assert bool(late.hold(str(tmp_path), [b"upload"])) is is_being_written
    assert late.list_offers(str(tmp_path)) == {}


def test_late_file_that_rsync_has_deleted_is_restored(former: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_files, "os", SimpleNamespace(**vars(os) | {"geteuid": lambda: -1}))
    monkeypatch.setattr(LateFiles, "hold", lambda *_: set())  # as if it was saved after the dry run
    (former.passive_root / "new").write_text("late")
    former.pull()
    assert (former.passive_root / "new").read_text() == "late"


class Handover:
    """The former active gateway's offers, after the app has saved the late file ``new``."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.age_s = 0
        monkeypatch.setattr(late_offers, "boot_time_s", lambda: self.age_s)
        self.root = str(root)
        self.state = SyncState(names=(NAME,))
        self.offers = LateOffers(SimpleNamespace(worker=self), self.state)
        self.offers.open_window()
        self.late = LateFiles(lambda _path: False)
        self.late.since_ns = 0
        (root / "new").write_text("late")
        self.late.hold(self.root, [b"new"])
        os.utime(root / "new", ns=(1, 1))

    def send(self, request: ExchangeLateFiles) -> LateVersions:
        self.late.record_receipts(request.versions.get(NAME, {}))
        offers = self.late.list_offers(self.root)
        return {NAME: offers} if offers else {}


@pytest.mark.parametrize(
    ("receipts", "after_s", "delivery"),
    [
        pytest.param({}, 5, None, id="under way"),
        pytest.param({NAME: {"new": "4 1"}}, 500, None, id="fetched"),
        pytest.param({NAME: {"new": SUPERSEDED}}, 500, None, id="superseded"),
        pytest.param({NAME: {"new": DECLINED}}, 5, Delivery.DECLINED, id="overwritten in maintenance"),
        pytest.param({NAME: {"new": ""}}, 500, Delivery.TOO_LATE, id="not fetched in time"),
        pytest.param(None, 5, Delivery.REFUSED, id="the peer has an older version"),
    ],
)
def test_only_an_undelivered_late_file_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, receipts: LateVersions | None, after_s: int, delivery: Delivery
) -> None:
    handover = Handover(tmp_path, monkeypatch)
    offers = handover.offers.list_offers(whole=())
    assert offers == {NAME: {"new": "4 1"}}
    handover.age_s = after_s
    handover.offers.record_receipts(offers, receipts)
    assert handover.state.delivered.get(NAME) is delivery


def test_slow_fetch_of_the_whole_tree_leaves_time_for_late_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    handover = Handover(tmp_path, monkeypatch)
    handover.age_s = 500
    handover.offers.record_receipts(handover.offers.list_offers(whole=[NAME]), {})
    assert handover.offers.list_offers(whole=()) == {NAME: {"new": "4 1"}}


def test_links_that_return_too_late_bring_an_alarm_and_no_offer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    handover = Handover(tmp_path, monkeypatch)
    handover.age_s = 500
    assert handover.offers.list_offers(whole=()) == {}
    assert handover.offers.record_receipts({}, {}), "a pull is due"
    assert handover.state.delivered == {NAME: Delivery.TOO_LATE}


@pytest.mark.parametrize(("may_replace", "fetched"), [(True, ["new", "page"]), (False, ["new"])])
def test_gateway_in_maintenance_delivers_only_new_files(may_replace: bool, fetched: list[str]) -> None:
    client = mock.Mock()
    client.worker.send.return_value = {NAME: {"new": "", "page": "3 0", "same": "4 1"}}
    offers = {NAME: dict.fromkeys(("new", "page", "same"), "4 1")}
    receipts = LateOffers(client, SyncState(names=(NAME,))).fetch(offers, may_replace)
    assert client.worker.send.call_args.args[0].trees == {NAME: fetched}
    assert receipts[NAME] == {"new": "", "page": "3 0" if may_replace else DECLINED, "same": "4 1"}
