"""The proofs about the server hold only for what was observed, and carry the time of that."""

from flask_hsmx_cluster.replication.in_agent.server_proofs import assess_server_readiness, assess_synchronous_commits

WAITED = {"synchronous": True, "waited": True, "observed_at": 7.0}
RELEASED = {"synchronous": False, "waited": False, "observed_at": 7.0}
AUDITED = {"problem": "", "observed_at": 5.0}


def test_synchronous_commit_check_passes_only_if_a_test_commit_waited_for_the_peer() -> None:
    proof = assess_synchronous_commits(WAITED)
    assert (proof.holds, proof.observed_at) == (True, 7.0)
    assert assess_synchronous_commits({}).observed_at is None
    for commit in ({}, RELEASED, WAITED | {"waited": False}, WAITED | {"synchronous": False}):
        assert not assess_synchronous_commits(commit).holds


def test_server_readiness_needs_both_audit_and_test_commit_and_reports_the_older_time() -> None:
    proof = assess_server_readiness(AUDITED, RELEASED)
    assert (proof.holds, proof.observed_at) == (True, 5.0)
    assert assess_server_readiness({}, RELEASED).observed_at is None
    assert assess_server_readiness(AUDITED, {}).observed_at is None
    assert not assess_server_readiness(AUDITED, RELEASED | {"waited": True}).holds


def test_failed_server_readiness_check_shows_the_problem_that_the_audit_found() -> None:
    proof = assess_server_readiness(AUDITED | {"problem": "fsync is off."}, RELEASED)
    assert (proof.holds, proof.text) == (False, "fsync is off.")
