"""Which differences between two gateways' files are this gateway's own changes."""

from pathlib import Path

import pytest

from flask_hsmx_cluster.files.control.own_changes import NO_COPY, OwnChanges
from flask_hsmx_cluster.files.control.proof import SyncEvidence, TreeComparison
from flask_hsmx_cluster.files.control.sync_state import SyncState
from flask_hsmx_cluster.files.peer_api import TreeDetails
from flask_hsmx_cluster.files.worker_api import Summary, WorkerReport


def make_state(own: str, peer: str, complete: bool = False) -> SyncState:
    report = WorkerReport({"portal": Summary(own, changed_ns=len(own))})
    return SyncState(report, {"portal": peer} if peer else {}, {"portal": TreeDetails(complete=complete)})


@pytest.mark.parametrize(
    ("written", "is_active", "is_alone", "after_boot", "is_changed"),
    [
        pytest.param("new", True, False, "new", True, id="not copied yet"),
        pytest.param("new", True, False, None, True, id="not scanned yet"),
        pytest.param("common", True, True, "new", True, id="written while the peer was away"),
        pytest.param("common", True, True, "common", False, id="unchanged while the peer was away"),
        pytest.param("common", True, False, "emptied", False, id="copied, then emptied by the power cut"),
        pytest.param("new", True, False, "emptied", False, id="emptied before it was copied"),
        pytest.param("new", False, True, "new", False, id="changed on the passive gateway"),
    ],
)
def test_only_what_was_written_while_active_counts_after_a_boot(
    tmp_path: Path, written: str, is_active: bool, is_alone: bool, after_boot: str | None, is_changed: bool
) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("common", "common"), is_active=False, is_alone=False)
    changes.record(make_state(written, "common"), is_active, is_alone)
    found = OwnChanges(tmp_path / "digests.json").list_changed({"portal": after_boot} if after_boot else {})
    assert found == ({"portal": "common"} if is_changed else {})


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        pytest.param(make_state("all", ""), {"portal": NO_COPY}, id="nothing copied"),
        pytest.param(make_state("all", "half"), {"portal": NO_COPY}, id="half copied"),
        pytest.param(make_state("all", "all"), {}, id="copied"),
        pytest.param(make_state("all", "nearly all", complete=True), {}, id="copied, and written again"),
    ],
)
def test_files_are_own_changes_until_the_gateway_that_joins_has_its_first_copy(
    tmp_path: Path, state: SyncState, expected: dict[str, str]
) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record_no_peer(["portal"])
    changes.record(state, is_active=True, is_alone=False)
    assert OwnChanges(tmp_path / "digests.json").list_changed({"portal": "after the boot"}) == expected


def test_time_of_the_last_common_file_outlasts_later_writes_but_not_the_peer(tmp_path: Path) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("common", "common"), is_active=True, is_alone=False)
    changes.record(make_state("much later", "common"), is_active=True, is_alone=False)
    assert OwnChanges(tmp_path / "digests.json").list_common_times() == {"portal": len("common")}
    changes.record_no_peer(())
    assert OwnChanges(tmp_path / "digests.json").list_common_times() == {}


@pytest.mark.parametrize("content", ["", "[]", '{"portal": 1}'])
def test_directory_without_a_readable_record_has_no_own_changes(tmp_path: Path, content: str) -> None:
    (tmp_path / "digests.json").write_text(content)
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("new", ""), is_active=True, is_alone=True)
    assert changes.list_changed({"portal": "new"}) == {}


def test_every_later_write_counts_once_the_peer_has_stopped_copying(tmp_path: Path) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    for own in ("common", "first", "second"):
        changes.record(make_state(own, "common"), is_active=True, is_alone=False)
    assert changes.list_changed({"portal": "third"}) == {"portal": "common"}


def test_offer_outlasts_a_restart_until_it_is_released(tmp_path: Path) -> None:
    own = {"portal": "new"}
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("common", "common"), is_active=True, is_alone=True)
    assert changes.list_offered(own) == []
    changes.offer(own)
    restarted = OwnChanges(tmp_path / "digests.json")
    assert restarted.list_offered(own) == ["portal"]
    restarted.release("portal")
    assert OwnChanges(tmp_path / "digests.json").list_changed(own) == {}


@pytest.mark.parametrize(
    ("first", "last", "at_end", "is_changed"),
    [
        pytest.param("old", make_state("old", "old"), "new", True, id="saved after the last comparison"),
        pytest.param("old", make_state("new", "new"), "new", False, id="copied in time"),
        pytest.param("old", make_state("old", "new", complete=True), "old", True, id="copied, and deleted again"),
        pytest.param("", make_state("newer", "new", complete=True), "newest", True, id="too busy ever to be equal"),
        pytest.param("", make_state("half", "all"), "half", False, id="its own copy is unfinished"),
    ],
)
def test_changes_at_the_end_of_a_term(
    tmp_path: Path, first: str, last: SyncState, at_end: str, is_changed: bool
) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("old", first), is_active=True, is_alone=False)
    changes.record_end_of_term(last, is_in_sync=True)
    restarted = OwnChanges(tmp_path / "digests.json")
    assert bool(restarted.list_changed({"portal": at_end})) is is_changed
    assert bool(restarted.record_pull(["portal"], {"portal": at_end})) is is_changed
    assert restarted.list_changed({"portal": "with the peer's files"}) == {}


@pytest.mark.parametrize("at_stop", ["common", "new"])
def test_files_that_were_restored_after_a_stop_are_not_offered(tmp_path: Path, at_stop: str) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record(make_state("common", "common"), is_active=True, is_alone=False)
    changes.record_end_of_term(make_state("common", "common"), is_in_sync=True)
    changes.record_stop({"portal": at_stop})
    restarted = OwnChanges(tmp_path / "digests.json")
    restarted.offer({})
    assert restarted.list_offered({"portal": "restored"}) == []
    assert bool(restarted.list_offered({"portal": at_stop})) is (at_stop == "new")


@pytest.mark.parametrize(
    ("end", "expected"), [("power cut", ("portal",)), ("handover", ()), ("fetch", ()), ("pull", ())]
)
def test_term_counts_as_unfetched_until_a_fetch_or_a_complete_pull(tmp_path: Path, end: str, expected: object) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    state = make_state("common", "common")
    changes.record(state, is_active=True, is_alone=False)
    if end == "handover":
        changes.record_end_of_term(state, is_in_sync=True)
    elif end == "fetch":
        changes.release("portal")
    state.evidence["portal"] = SyncEvidence("portal")
    state.evidence["portal"].record_comparison(TreeComparison(0, complete=end == "pull"), 0)
    changes.record(state, is_active=False, is_alone=False)
    assert OwnChanges(tmp_path / "digests.json").list_unfetched() == expected


@pytest.mark.parametrize("end", ["pulled", "equal", "active"])
def test_directory_counts_as_joining_until_its_first_pass_even_after_a_restart(tmp_path: Path, end: str) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    assert changes.list_joining() == (), "a lost record must not lift the guard against mass deletions"
    changes.record_no_peer((), replaced=["portal"])
    changes.record(make_state("own", "theirs"), is_active=False, is_alone=False)
    changes = OwnChanges(tmp_path / "digests.json")
    assert changes.list_joining() == ("portal",)
    state = make_state("own", "own" if end == "equal" else "theirs")
    state.report.pulled_at = {"portal": 1.0} if end == "pulled" else {}
    changes.record(state, is_active=end == "active", is_alone=False)
    assert OwnChanges(tmp_path / "digests.json").list_joining() == ()
