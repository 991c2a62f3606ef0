"""Settings revisions: two gateways, edits on both, lost messages, crashes; they always come together again."""

from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from flask_hsmx_cluster.core.settings import revisions
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.model import Advanced, Node, Settings
from flask_hsmx_cluster.core.settings.revisions import (
    Revision,
    RevisionMergeOutcome,
    RevisionOffer,
    RevisionRefused,
    RevisionState,
)

A = "aa" * 16
B = "bb" * 16
KEY = Key(1, b"k" * 32)
PLAIN = Settings("c" * 32, (Node(A, "A"), Node(B, "B")), (), ())


def draft_edit(
    revision_state: RevisionState | None, author: str, hold_s: int, overrules: Revision | None = None
) -> Revision:
    changed = replace(PLAIN, advanced=Advanced(boot_hold_s=hold_s))
    return revisions.draft_revision(
        revision_state, changed, author, author[:1], "2026-01-01T00:00:00+00:00", KEY, overrules
    )


FIRST = draft_edit(None, A, 1)
BASE = RevisionState(FIRST, peer_digest=FIRST.digest)


def apply_alone(revision_state: RevisionState, revision: Revision) -> RevisionState:
    return revisions.apply(revisions.prepare(revision_state, revision), revision.digest)


def test_preparing_and_applying_a_revision_twice_changes_nothing() -> None:
    revision = draft_edit(BASE, A, 2)
    prepared = revisions.prepare(BASE, revision)
    assert revisions.prepare(prepared, revision) == prepared
    applied = revisions.apply(prepared, revision.digest)
    assert applied.applied == revision
    assert applied.lineage == (FIRST.digest,)
    assert revisions.apply(applied, revision.digest) == applied
    assert revisions.prepare(applied, revision) == applied
    assert applied.pending
    assert not revisions.record_peer_revision(applied, revision.digest).pending


def test_unprepared_revision_is_not_applied() -> None:
    with pytest.raises(RevisionRefused) as refused:
        revisions.apply(BASE, draft_edit(BASE, A, 2).digest)
    assert refused.value.reason == "unknown"


def test_concurrent_settings_edits_on_both_gateways_are_both_refused() -> None:
    mine = revisions.prepare(BASE, draft_edit(BASE, A, 2))
    with pytest.raises(RevisionRefused) as refused:
        revisions.prepare(mine, draft_edit(BASE, B, 3))
    assert refused.value.reason == "busy"
    again = draft_edit(BASE, A, 4)
    assert revisions.prepare(mine, again).prepared == again  # an author may replace its own prepared revision


def test_an_edit_of_an_older_revision_is_refused() -> None:
    newer = apply_alone(BASE, draft_edit(BASE, A, 2))
    with pytest.raises(RevisionRefused) as refused:
        revisions.prepare(newer, draft_edit(BASE, B, 3))
    assert refused.value.reason == "diverged"


def test_gateway_that_was_offline_adopts_the_latest_settings_revision() -> None:
    revision_state = BASE
    for hold_s in range(2, 20):
        revision_state = apply_alone(revision_state, draft_edit(revision_state, A, hold_s))
    late, verdict = revisions.merge(BASE, revisions.build_revision_offer(revision_state), leading=False)
    assert verdict is RevisionMergeOutcome.ADOPTED
    assert late.applied == revision_state.applied
    assert late.conflict is None
    _, verdict = revisions.merge(revision_state, revisions.build_revision_offer(BASE), leading=True)
    assert verdict is RevisionMergeOutcome.AHEAD


@pytest.mark.parametrize("a_leads", [True, False])
def test_conflict_keeps_the_active_gateways_revision_and_stores_the_other(a_leads: bool) -> None:
    a = apply_alone(BASE, draft_edit(BASE, A, 2))
    b = apply_alone(BASE, draft_edit(BASE, B, 3))
    merged_a, _ = revisions.merge(a, revisions.build_revision_offer(b), leading=a_leads)
    merged_b, _ = revisions.merge(b, revisions.build_revision_offer(a), leading=not a_leads)
    winner, loser = (a, b) if a_leads else (b, a)
    for revision_state in (merged_a, merged_b):
        assert revision_state.applied == winner.applied
        assert revision_state.conflict == loser.applied
        with pytest.raises(RevisionRefused):
            revisions.prepare(revision_state, draft_edit(revision_state, A, 4))
    # The result does not change when the roles are swapped.
    later, verdict = revisions.merge(merged_a, revisions.build_revision_offer(merged_b), leading=not a_leads)
    assert verdict is RevisionMergeOutcome.SAME
    assert (later.applied, later.conflict) == (merged_a.applied, merged_a.conflict)


@pytest.mark.parametrize("keep", ["mine", "theirs"])
def test_resolving_a_conflict_ends_it_on_both_gateways(keep: str) -> None:
    a = apply_alone(BASE, draft_edit(BASE, A, 2))
    b = apply_alone(BASE, draft_edit(BASE, B, 3))
    b, _ = revisions.merge(b, revisions.build_revision_offer(a), leading=False)
    a, _ = revisions.merge(a, revisions.build_revision_offer(b), leading=True)
    chosen = revisions.choose_conflict_settings(b, keep, B)
    assert chosen.advanced.boot_hold_s == (3 if keep == "mine" else 2)
    end = revisions.draft_revision(b, chosen, B, "B", "", KEY, overrules=b.conflict)
    for revision_state in (a, b):
        assert apply_alone(revision_state, end).conflict is None
    delivered, verdict = revisions.merge(a, revisions.build_revision_offer(apply_alone(b, end)), leading=True)
    assert verdict is RevisionMergeOutcome.ADOPTED
    assert delivered.conflict is None
    assert delivered.applied == end


def test_each_gateway_keeps_its_revision_in_a_conflict_if_it_is_unclear_which_is_active() -> None:
    a = apply_alone(BASE, draft_edit(BASE, A, 2))
    b = apply_alone(BASE, draft_edit(BASE, B, 3))
    merged, verdict = revisions.merge(a, revisions.build_revision_offer(b), leading=None)
    assert verdict is RevisionMergeOutcome.KEPT
    assert merged.applied == a.applied
    assert merged.conflict == b.applied


def test_settings_conflict_shows_the_peers_latest_revision() -> None:
    """The passive gateway is edited again after the active gateway has learned of its first edit."""
    a = apply_alone(BASE, draft_edit(BASE, A, 2))
    b = apply_alone(BASE, draft_edit(BASE, B, 3))
    a, _ = revisions.merge(a, revisions.build_revision_offer(b), leading=True)
    b = apply_alone(b, draft_edit(b, B, 4))
    latest = b.applied
    b, _ = revisions.merge(b, revisions.build_revision_offer(a), leading=False)
    a, verdict = revisions.merge(a, revisions.build_revision_offer(b), leading=True)
    assert verdict is RevisionMergeOutcome.SAME
    assert a.conflict == b.conflict == latest
    b, verdict = revisions.merge(b, revisions.build_revision_offer(a), leading=False)
    assert verdict is RevisionMergeOutcome.SAME
    assert b.conflict == latest


def test_revision_verifies_only_with_the_cluster_key() -> None:
    revision = draft_edit(BASE, A, 2)
    revision.verify([KEY])
    for forged in (
        replace(revision, changed_at="later"),
        replace(revision, settings=PLAIN),
        replace(revision, signature=b""),
        replace(revision, key_id=2),
    ):
        with pytest.raises(RevisionRefused):
            forged.verify([KEY])
    with pytest.raises(RevisionRefused):
        revision.verify([Key(1, b"o" * 32)])


def test_revision_number_too_large_for_a_heartbeat_is_refused() -> None:
    with pytest.raises(RevisionRefused):
        Revision.from_dict({**FIRST.to_dict(), "number": 2**32})


def test_revision_survives_a_json_round_trip() -> None:
    revision_state = apply_alone(BASE, draft_edit(BASE, A, 2))
    assert RevisionOffer.from_dict(
        revisions.build_revision_offer(revision_state).to_dict(), [KEY]
    ) == revisions.build_revision_offer(revision_state)
    assert Revision.from_dict(FIRST.to_dict()).digest == FIRST.digest


@pytest.mark.slow
@given(st.recursive(st.none() | st.integers() | st.text(max_size=5), lambda inner: st.lists(inner) | inner))
def test_malformed_revisions_from_the_peer_raise_only_expected_error_types(junk: Any) -> None:
    good = revisions.build_revision_offer(BASE).to_dict()
    for data in (junk, {**good, "applied": junk}, {**good, "lineage": [junk]}):
        with pytest.raises(RevisionRefused):
            RevisionOffer.from_dict(data, [KEY])
    with pytest.raises(RevisionRefused):
        RevisionOffer.from_dict({**good, "lineage": ["0" * 64] * 65}, [KEY])
    for name in FIRST.to_dict():
        if junk != FIRST.to_dict()[name] and name != "settings":
            try:
                Revision.from_dict({**FIRST.to_dict(), name: junk}).verify([KEY])
            except RevisionRefused:
                continue
            pytest.fail(f"accepted {name}={junk!r}")


# -- any interleaving -------------------------------------------------------------------------------------------


@dataclass
class Gateway:
    name: str
    revision_state: RevisionState = BASE
    edited: list[Revision] = field(default_factory=list)


class Pair:
    """Two gateways that edit, lose messages and crash at any step. Only their stored revisions survive a crash."""

    def __init__(self) -> None:
        self.a = Gateway(A)
        self.b = Gateway(B)
        self.parents: dict[str, tuple[str, str]] = {}
        self.counter = 1

    def propose(self, author: Gateway, other: Gateway, reached: bool, stop_after: int) -> None:
        """Run the two-phase commit, and stop after a number of steps."""
        if author.revision_state.conflict is not None:
            return
        self.counter += 1
        self._change(
            author, other, draft_edit(author.revision_state, author.name, self.counter % 100 + 1), reached, stop_after
        )

    def resolve(self, author: Gateway, other: Gateway, keep: str, reached: bool, stop_after: int) -> None:
        if author.revision_state.conflict is None:
            return
        chosen = revisions.choose_conflict_settings(author.revision_state, keep, author.name)
        end = revisions.draft_revision(
            author.revision_state, chosen, author.name, "", "", KEY, author.revision_state.conflict
        )
        self._change(author, other, end, reached, stop_after)

    def _change(self, author: Gateway, other: Gateway, revision: Revision, reached: bool, stop_after: int) -> None:
        self.parents[revision.digest] = (revision.parent, revision.merged)
        author.revision_state = revisions.prepare(revisions.drop_prepared_revision(author.revision_state), revision)
        if stop_after == 0:
            return
        if reached:
            try:
                other.revision_state = revisions.prepare(other.revision_state, revision)
            except RevisionRefused:
                author.revision_state = revisions.abort(author.revision_state, revision.digest)
                return
        if stop_after == 1:
            return
        author.revision_state = revisions.apply(author.revision_state, revision.digest)
        author.edited.append(revision)
        if stop_after == 2 or not reached:
            return
        other.revision_state = revisions.record_peer_revision(
            revisions.apply(other.revision_state, revision.digest), revision.digest
        )
        if stop_after == 3:
            return
        author.revision_state = revisions.record_peer_revision(author.revision_state, revision.digest)

    def crash(self, gateway: Gateway) -> None:
        gateway.revision_state = revisions.drop_prepared_revision(gateway.revision_state)

    def sync(self, asker: Gateway, other: Gateway, a_leads: bool | None, answered: bool) -> None:
        offered = revisions.build_revision_offer(asker.revision_state)
        other.revision_state, _ = revisions.merge(other.revision_state, offered, self._leads(other, a_leads))
        if answered:
            answer = revisions.build_revision_offer(other.revision_state)
            asker.revision_state, _ = revisions.merge(asker.revision_state, answer, self._leads(asker, a_leads))

    def _leads(self, gateway: Gateway, a_leads: bool | None) -> bool | None:
        return a_leads if a_leads is None or gateway is self.a else not a_leads

    def list_ancestors(self, digest: str) -> set[str]:
        ancestors = set()
        todo = [digest]
        while todo:
            first = todo.pop()
            if first and first not in ancestors:
                ancestors.add(first)
                todo.extend(self.parents.get(first, ()))
        return ancestors


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("propose"), st.booleans(), st.booleans(), st.integers(0, 4)),
        st.tuples(st.just("resolve"), st.booleans(), st.sampled_from(["mine", "theirs"]), st.integers(0, 4)),
        st.tuples(st.just("sync"), st.booleans(), st.sampled_from([True, False, None]), st.booleans()),
        st.tuples(st.just("crash"), st.booleans(), st.none(), st.none()),
    ),
    max_size=14,
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(STEPS, st.booleans())
@example(
    [
        ("propose", False, False, 2),
        ("propose", True, False, 2),
        ("sync", False, True, False),
        ("propose", False, False, 2),
    ],
    True,
)
def test_gateways_always_converge_without_losing_an_edit(steps: list[Any], a_leads: bool) -> None:
    pair = Pair()
    for kind, a_first, second, third in steps:
        first, other = (pair.a, pair.b) if a_first else (pair.b, pair.a)
        if kind == "propose":
            pair.propose(first, other, second, third)
        elif kind == "resolve":
            pair.resolve(first, other, second, third % 2 == 0, third)
        elif kind == "sync":
            pair.sync(first, other, second, third)
        else:
            pair.crash(first)
    for _ in range(2):
        pair.sync(pair.a, pair.b, a_leads, True)
        pair.sync(pair.b, pair.a, a_leads, True)
    a = pair.a.revision_state
    b = pair.b.revision_state
    assert a.applied == b.applied
    assert a.conflict == b.conflict
    assert not a.pending
    assert not b.pending
    kept = pair.list_ancestors(a.applied.digest) | (pair.list_ancestors(a.conflict.digest) if a.conflict else set())
    for revision in (*pair.a.edited, *pair.b.edited):
        assert revision.digest in kept
    assert len(a.lineage) <= revisions.MAX_LINEAGE
