"""The proofs about the server hold only for what was observed, and carry the time of that."""

from __future__ import annotations

from flask_hsmx_cluster.replication.server_proofs import commits_wait, server_is_fit

WAITED = {"synchronous": True, "waited": True, "observed_at": 7.0}
RELEASED = {"synchronous": False, "waited": False, "observed_at": 7.0}
AUDITED = {"problem": "", "observed_at": 5.0}


def test_synchronous_commits_are_proven_only_by_a_test_commit_that_waited() -> None:
    proof = commits_wait(WAITED)
    assert (proof.holds, proof.observed_at) == (True, 7.0)
    assert commits_wait({}).observed_at is None
    for commit in ({}, RELEASED, WAITED | {"waited": False}, WAITED | {"synchronous": False}):
        assert not commits_wait(commit).holds


def test_server_proof_needs_audit_and_commit_and_has_the_older_time() -> None:
    proof = server_is_fit(AUDITED, RELEASED)
    assert (proof.holds, proof.observed_at) == (True, 5.0)
    assert server_is_fit({}, RELEASED).observed_at is None
    assert server_is_fit(AUDITED, {}).observed_at is None
    assert not server_is_fit(AUDITED, RELEASED | {"waited": True}).holds


def test_audit_problem_becomes_the_text_of_the_failed_proof() -> None:
    proof = server_is_fit(AUDITED | {"problem": "fsync is off."}, RELEASED)
    assert (proof.holds, proof.text) == (False, "fsync is off.")
