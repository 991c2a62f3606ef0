"""A directory is proven by what was compared and pulled, and by nothing else."""

from dataclasses import replace

import pytest

from flask_hsmx_cluster.files.control.proof import MAX_LAG_S, PROBE_AGE_S, Pass, SyncEvidence, TreeComparison

EQUAL = TreeComparison(at=100.0, equal=True, pulled_at=95.0, complete=True)
LATER = 101.0 + MAX_LAG_S


def make_evidence(comparison: TreeComparison) -> SyncEvidence:
    evidence = SyncEvidence("portal")
    evidence.record_comparison(comparison, comparison.at)
    return evidence


def test_file_sync_does_not_count_as_ready_before_the_first_comparison() -> None:
    proof = SyncEvidence("portal").proof(100.0)
    assert (proof.key, proof.holds, proof.observed_at) == ("files_portal", False, None)


def test_file_sync_readiness_carries_the_time_of_the_last_synchronisation() -> None:
    evidence = make_evidence(EQUAL)
    assert (evidence.proof(LATER).holds, evidence.proof(LATER).observed_at) == (True, 95.0)
    assert evidence.begin_pass_if_due(LATER) is None
    assert evidence.begin_pass_if_due(96.0 + PROBE_AGE_S) is Pass.PROBE


@pytest.mark.parametrize(
    "comparison",
    [
        replace(EQUAL, pulled_at=None),
        replace(EQUAL, fault="The port is closed."),
        replace(EQUAL, unreadable=True),
        replace(EQUAL, equal=False),
    ],
    ids=["never pulled", "cannot pull", "unreadable", "different"],
)
def test_file_sync_is_not_ready_if_the_comparison_with_the_peer_finds_a_fault(comparison: TreeComparison) -> None:
    assert not make_evidence(comparison).proof(LATER).holds


def test_file_sync_is_not_ready_if_a_changed_file_does_not_arrive_in_time() -> None:
    evidence = make_evidence(EQUAL)
    evidence.record_change(100.5)
    evidence.record_comparison(EQUAL, began_at=100.4)
    assert evidence.proof(101.0).holds
    assert not evidence.proof(LATER).holds


@pytest.mark.parametrize(
    ("complete", "arrives", "holds"), [(True, True, True), (True, False, False), (False, True, False)]
)
def test_constantly_changing_directory_counts_as_ready_while_its_changes_arrive(
    complete: bool, arrives: bool, holds: bool
) -> None:
    evidence = make_evidence(EQUAL)
    for now in range(101, 160):
        evidence.record_change(now)
        evidence.record_comparison(TreeComparison(now, pulled_at=now - 1 if arrives else 95.0, complete=complete), now)
    assert evidence.proof(160.0).holds is holds
    assert evidence.begin_pass_if_due(160.0) is Pass.FULL, "it finds what no report has named"


def test_failed_file_synchronisation_is_retried_with_back_off() -> None:
    evidence = make_evidence(replace(EQUAL, complete=False))
    assert [now for now in range(100, 140) if evidence.begin_pass_if_due(now)] == [
        100,
        101,
        102,
        104,
        108,
        116,
        132,
    ]
    assert evidence.begin_pass_if_due(140) is None, "a probe would be a retry without back-off"


@pytest.mark.parametrize(("is_busy", "first_repairs"), [(False, [108, 116]), (True, [408, 716])])
def test_contents_are_compared_once_a_difference_lasts(is_busy: bool, first_repairs: list[int]) -> None:
    evidence = make_evidence(EQUAL)
    repairs = []
    for now in range(100, 800):
        if is_busy:
            evidence.record_change(now)
        evidence.record_comparison(TreeComparison(now, pulled_at=now, complete=True), now)
        if evidence.begin_pass_if_due(now) is Pass.REPAIR:
            repairs.append(now)
    assert repairs[:2] == first_repairs


def test_directory_added_by_an_upgrade_does_not_block_a_failover() -> None:
    assert make_evidence(TreeComparison(100.0, declared=False)).proof(LATER).holds
