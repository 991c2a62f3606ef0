"""The proofs about the server hold only for what was observed, and carry the time of that."""

from __future__ import annotations

from flask_hsmx_cluster.replication.server_proofs import commits_wait, server_is_fit

WAITED = {"synchronous": True, "waited": True, "observed_at": 7.0}
RELEASED = {"synchronous": False, "waited": False, "observed_at": 7.0}
AUDITED = {"problem": "", "observed_at": 5.0}


def test_commits_are_proven_to_wait_only_by_one_that_did_as_requested() -> None:
    proof = commits_wait(WAITED)
    assert (proof.holds, proof.observed_at) == (True, 7.0)
    assert commits_wait({}).observed_at is None
    for commit in ({}, RELEASED, WAITED | {"waited": False}, WAITED | {"synchronous": False}):
        assert not commits_wait(commit).holds


def test_the_server_is_proven_by_an_audit_and_a_commit_and_is_as_old_as_the_older() -> None:
    proof = server_is_fit(AUDITED, RELEASED)
    assert (proof.holds, proof.observed_at) == (True, 5.0)
    assert server_is_fit({}, RELEASED).observed_at is None
    assert server_is_fit(AUDITED, {}).observed_at is None
    assert not server_is_fit(AUDITED, RELEASED | {"waited": True}).holds


def test_a_problem_of_the_audit_is_the_reason() -> None:
    proof = server_is_fit(AUDITED | {"problem": "fsync is off."}, RELEASED)
    assert (proof.holds, proof.text) == (False, "fsync is off.")
