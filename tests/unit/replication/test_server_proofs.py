"""The proofs about the server hold only for what was observed, and carry the time of that."""

from __future__ import annotations

from flask_hsmx_cluster.replication.server_proofs import prove_server_ready, prove_synchronous_commits

WAITED = {"synchronous": True, "waited": True, "observed_at": 7.0}
RELEASED = {"synchronous": False, "waited": False, "observed_at": 7.0}
AUDITED = {"problem": "", "observed_at": 5.0}


def test_synchronous_commits_are_proven_only_by_a_test_commit_that_waited() -> None:
    proof = prove_synchronous_commits(WAITED)
    assert (proof.holds, proof.observed_at) == (True, 7.0)
    assert prove_synchronous_commits({}).observed_at is None
    for commit in ({}, RELEASED, WAITED | {"waited": False}, WAITED | {"synchronous": False}):
        assert not prove_synchronous_commits(commit).holds


def test_server_proof_needs_audit_and_test_commit_and_uses_the_older_timestamp() -> None:
    proof = prove_server_ready(AUDITED, RELEASED)
    assert (proof.holds, proof.observed_at) == (True, 5.0)
    assert prove_server_ready({}, RELEASED).observed_at is None
    assert prove_server_ready(AUDITED, {}).observed_at is None
    assert not prove_server_ready(AUDITED, RELEASED | {"waited": True}).holds


def test_audit_problem_becomes_the_text_of_the_failed_proof() -> None:
    proof = prove_server_ready(AUDITED | {"problem": "fsync is off."}, RELEASED)
    assert (proof.holds, proof.text) == (False, "fsync is off.")
