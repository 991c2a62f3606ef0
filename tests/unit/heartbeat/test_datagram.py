"""Heartbeat datagrams: encoding, authentication, replay protection and clone detection."""

import random
from dataclasses import replace
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster.core.decision.model import (
    MAX_TERM,
    ArbiterUse,
    Cause,
    CauseKind,
    HandoverReason,
    Heartbeat,
    MessageType,
    PortReport,
    Role,
    Term,
)
from flask_hsmx_cluster.core.heartbeat.datagram import (
    MAX_SIZE,
    ChallengeGenerator,
    CloneDatagram,
    Codec,
    DropReason,
    Received,
    path_identifier_byte,
)

A = b"\xaa" * 16
B = b"\xbb" * 16
SYNC = path_identifier_byte("sync")
BACKUP = path_identifier_byte("backup")
LAN = path_identifier_byte("ethernet")


def create_codec(
    node: bytes, peer: bytes, incarnation: int = 1, key: bytes = b"k" * 32, cluster: bytes = b"c" * 8
) -> Codec:
    return Codec(cluster, node, peer, {1: key}, 1, incarnation.to_bytes(8, "big"), ChallengeGenerator())


def exchange_challenges(a: Codec, b: Codec) -> None:
    """Exchange heartbeats until both codecs accept each other, in at most two round trips."""
    for _ in range(3):
        b.decode(a.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0)
        a.decode(b.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0)


def make_heartbeat(kind: MessageType = MessageType.BEAT) -> Heartbeat:
    return Heartbeat(
        kind,
        Role.ACTIVE,
        Term(7, "ab" * 16),
        served=True,
        lease_left_ms=1900,
        revision=3,
        causes=frozenset({Cause(CauseKind.UNSEEN, 1)}),
        ports=(PortReport(b"\2" * 6, carrier=True, holds=True, peer_seen=True),),
    )


beats = st.builds(
    Heartbeat,
    kind=st.sampled_from(MessageType),
    role=st.sampled_from(Role),
    term=st.builds(
        Term,
        st.integers(0, MAX_TERM),
        st.binary(min_size=16, max_size=16).map(bytes.hex).filter(lambda text: set(text) != {"0"}),
    ),
    motive=st.sampled_from(HandoverReason),
    listening=st.booleans(),
    maintenance=st.booleans(),
    served=st.booleans(),
    spread=st.booleans(),
    synchronous=st.booleans(),
    lease_left_ms=st.integers(0, 2**32 - 1),
    position=st.integers(0, 2**64 - 1),
    revision=st.integers(0, 2**32 - 1),
    arbiter=st.sampled_from(ArbiterUse),
    causes=st.frozensets(st.builds(Cause, st.sampled_from(CauseKind), st.integers(0, 255)), max_size=15),
    failed_takeover=st.booleans(),
    ports=st.lists(
        st.builds(
            PortReport,
            st.binary(min_size=6, max_size=6),
            st.booleans(),
            st.booleans(),
            st.booleans(),
            st.booleans(),
            st.booleans(),
            asked_hosts=st.just(False),  # these two share the room for faults, and have a test of their own
            host_answered=st.just(False),
        ),
        max_size=8,
    ).map(tuple),
)


@pytest.mark.slow
@given(beats)
def test_heartbeat_round_trips(sent: Heartbeat) -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    heard = b.decode(a.encode(sent, SYNC, 2.0), SYNC, 2.0)
    assert isinstance(heard, Received)
    assert heard.beat == sent


@pytest.mark.slow
@given(st.lists(st.tuples(st.booleans(), st.booleans()), max_size=8), st.integers(0, 16))
def test_results_of_questions_round_trip_and_displace_no_fault(results: list[tuple[bool, bool]], faults: int) -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    sent = replace(
        make_heartbeat(),
        causes=frozenset(Cause(CauseKind.SERVICE, index) for index in range(faults)),
        ports=tuple(PortReport(b"\2" * 6, asked_hosts=asked, host_answered=answered) for asked, answered in results),
    )
    heard = b.decode(a.encode(sent, SYNC, 2.0), SYNC, 2.0).beat
    assert heard.causes == sent.causes
    assert heard.ports == sent.ports or faults > 14


def test_unknown_health_cause_is_ignored() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    known = Cause(CauseKind.DISK)
    sent = replace(make_heartbeat(), causes=frozenset({known, Cause(cast("CauseKind", 200))}))
    heard = b.decode(a.encode(sent, SYNC, 2.0), SYNC, 2.0)
    assert isinstance(heard, Received)
    assert heard.beat == replace(sent, causes=frozenset({known}))


def test_peer_echo_of_a_heartbeat_yields_the_time_that_heartbeat_was_sent() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    b.decode(a.encode(make_heartbeat(), SYNC, 2.0), SYNC, 2.5)
    for now in (3.0, 9.0):  # the age of the replayed datagram does not matter
        heard = a.decode(b.encode(make_heartbeat(), SYNC, now), SYNC, now)
        assert isinstance(heard, Received)
        assert heard.echo_at == 2.0
    other_path = a.decode(b.encode(make_heartbeat(), LAN, 9.0), LAN, 9.0)
    assert isinstance(other_path, Received)
    assert other_path.echo_at is None


def test_restarted_peer_must_answer_a_challenge() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    assert b.decode(a.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0) is DropReason.UNPROVEN
    exchange_challenges(a, b)
    assert isinstance(b.decode(a.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0), Received)


def test_replay_is_refused_also_after_a_restart_of_either_side() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    recorded = []
    for _ in range(5):
        recorded.append(a.encode(make_heartbeat(), SYNC, 1.0))
        b.decode(recorded[-1], SYNC, 1.0)
        a.decode(b.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0)
    assert b.decode(recorded[-1], SYNC, 1.0) is DropReason.REPLAY
    restarted_b = create_codec(B, A, incarnation=9)
    assert all(restarted_b.decode(data, SYNC, 1.0) is DropReason.UNPROVEN for data in recorded)
    restarted_a = create_codec(A, B, incarnation=5)
    exchange_challenges(restarted_a, b)
    assert all(b.decode(data, SYNC, 1.0) is DropReason.UNPROVEN for data in recorded)
    assert isinstance(b.decode(restarted_a.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0), Received)


def test_datagram_is_accepted_only_on_the_path_it_was_sent_on() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    assert b.decode(a.encode(make_heartbeat(), SYNC, 1.0), BACKUP, 1.0) is DropReason.STRANGER


def test_datagram_with_a_wrong_identity_is_refused() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    assert (
        b.decode(create_codec(A, B, cluster=b"x" * 8).encode(make_heartbeat(), SYNC, 1), SYNC, 1)
        is DropReason.OTHER_CLUSTER
    )
    assert (
        b.decode(create_codec(A, B, key=b"x" * 32).encode(make_heartbeat(), SYNC, 1), SYNC, 1)
        is DropReason.BAD_SIGNATURE
    )
    assert b.decode(create_codec(b"\xcc" * 16, B).encode(make_heartbeat(), SYNC, 1), SYNC, 1) is DropReason.STRANGER
    assert isinstance(
        b.decode(create_codec(B, A, incarnation=77).encode(make_heartbeat(), SYNC, 1), SYNC, 1), CloneDatagram
    )
    assert b.counters["refused_clone"] == 1
    other_key = Codec(b"c" * 8, A, B, {2: b"k" * 32}, 2, b"i" * 8, ChallengeGenerator())
    assert b.decode(other_key.encode(make_heartbeat(), SYNC, 1), SYNC, 1) is DropReason.UNKNOWN_KEY


def test_heartbeats_signed_with_either_key_are_accepted_during_a_key_rotation() -> None:
    both = Codec(b"c" * 8, B, A, {2: b"n" * 32, 1: b"k" * 32}, 2, b"i" * 8, ChallengeGenerator())
    old = create_codec(A, B)
    old.keys[2] = b"n" * 32
    exchange_challenges(old, both)
    assert isinstance(both.decode(old.encode(make_heartbeat(), SYNC, 1), SYNC, 1), Received)


def test_round_trip_time_excludes_the_peers_delay() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    b.decode(a.encode(make_heartbeat(), SYNC, 10.0), SYNC, 10.001)
    answer = a.decode(b.encode(make_heartbeat(), SYNC, 10.051), SYNC, 10.052)
    assert isinstance(answer, Received)
    assert answer.rtt_s == pytest.approx(0.002, abs=1e-5)


def test_malformed_datagrams_only_increment_a_drop_counter() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    exchange_challenges(a, b)
    good = a.encode(make_heartbeat(), SYNC, 1.0)
    dice = random.Random(1)
    tries = 20_000
    refused_before = sum(value for key, value in b.counters.items() if key.startswith("refused"))
    for _ in range(tries):
        data = bytearray(good)
        match dice.randrange(4):
            case 0:
                data = bytearray(dice.randbytes(dice.randrange(MAX_SIZE + 50)))
            case 1:
                del data[dice.randrange(len(data)) :]
            case 2:
                data[dice.randrange(len(data))] ^= 1 << dice.randrange(8)
            case _:
                data += dice.randbytes(dice.randrange(1, 20))
        assert isinstance(b.decode(bytes(data), SYNC, 1.0), DropReason)
    refused = sum(value for key, value in b.counters.items() if key.startswith("refused"))
    assert refused - refused_before == tries
    assert isinstance(b.decode(good, SYNC, 1.0), Received)


def test_replay_on_one_path_does_not_block_the_challenge_on_another() -> None:
    a = create_codec(A, B)
    b = create_codec(B, A)
    recorded = create_codec(A, B, incarnation=3).encode(make_heartbeat(), SYNC, 1.0)
    for _ in range(3):
        a.decode(b.encode(make_heartbeat(), BACKUP, 1.0), BACKUP, 1.0)
        b.decode(a.encode(make_heartbeat(), BACKUP, 1.0), BACKUP, 1.0)
        b.decode(recorded, SYNC, 1.0)  # the replay arrives between two heartbeats of the peer
    assert isinstance(a.decode(b.encode(make_heartbeat(), BACKUP, 1.0), BACKUP, 1.0), Received)


def heard_clone(listener: Codec, data: bytes, tag: int = LAN) -> CloneDatagram:
    result = listener.decode(data, tag, 1.0)
    assert isinstance(result, CloneDatagram)
    return result


def test_clones_detect_each_other() -> None:
    original = create_codec(A, B)
    copy = create_codec(A, B, incarnation=2)
    first = heard_clone(copy, original.encode(make_heartbeat(), LAN, 1.0))
    assert not first.proven, "it may be a recording"
    answer = heard_clone(original, copy.encode(make_heartbeat(), LAN, 1.0, first.challenge))
    assert answer.proven
    assert heard_clone(copy, original.encode(make_heartbeat(), LAN, 1.0, answer.challenge)).proven


def test_replay_of_own_heartbeats_is_not_mistaken_for_a_cloned_gateway() -> None:
    """Recorded heartbeats of an earlier run or a former clone cannot answer the current challenge."""
    earlier = create_codec(A, B)
    peer = create_codec(B, A)
    recorded = []
    for _ in range(5):
        recorded.append(earlier.encode(make_heartbeat(), LAN, 1.0))
        peer.decode(recorded[-1], LAN, 1.0)
        earlier.decode(peer.encode(make_heartbeat(), LAN, 1.0), LAN, 1.0)
    restarted = create_codec(A, B, incarnation=2)
    copy = create_codec(A, B, incarnation=3)
    challenge = heard_clone(copy, restarted.encode(make_heartbeat(), LAN, 1.0)).challenge
    proof = copy.encode(make_heartbeat(), LAN, 1.0, challenge)
    assert heard_clone(restarted, proof).proven
    recorded.append(proof)
    for _ in range(3):
        assert not any(heard_clone(restarted, data).proven for data in recorded)
    assert restarted.decode(restarted.encode(make_heartbeat(), LAN, 1.0, challenge), LAN, 1.0) is DropReason.REPLAY


def test_clone_is_confirmed_only_on_the_path_where_it_answered_the_challenge() -> None:
    original = create_codec(A, B)
    copy = create_codec(A, B, incarnation=2)
    challenge = heard_clone(copy, original.encode(make_heartbeat(), LAN, 1.0)).challenge
    assert not heard_clone(original, copy.encode(make_heartbeat(), SYNC, 1.0, challenge)).proven


def test_clone_detection_does_not_disturb_the_peer() -> None:
    original = create_codec(A, B)
    copy = create_codec(A, B, incarnation=2)
    peer = create_codec(B, A)
    exchange_challenges(original, peer)
    challenge = heard_clone(copy, original.encode(make_heartbeat(), LAN, 1.0)).challenge
    assert heard_clone(original, copy.encode(make_heartbeat(), LAN, 1.0, challenge)).proven
    assert isinstance(original.decode(peer.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0), Received)
    restarted = create_codec(B, A, incarnation=7)
    exchange_challenges(restarted, original)
    assert isinstance(original.decode(restarted.encode(make_heartbeat(), SYNC, 1.0), SYNC, 1.0), Received)


@pytest.mark.parametrize(
    ("kind", "later_s", "stale"),
    [(MessageType.BEAT, 0.001, True), (MessageType.BEAT, 0.005, False), (MessageType.OFFER, 0.0, False)],
)
def test_message_received_on_two_paths_is_marked_stale_the_second_time(
    kind: MessageType, later_s: float, stale: bool
) -> None:
    a = create_codec(A, B)
    b = create_codec(B, A, 2)
    exchange_challenges(a, b)
    first = b.decode(a.encode(make_heartbeat(), SYNC, 2.0), SYNC, 2.0)
    second = b.decode(a.encode(make_heartbeat(kind), LAN, 2.0), LAN, 2.0 + later_s)
    assert isinstance(first, Received)
    assert isinstance(second, Received)
    assert (first.stale, second.stale) == (False, stale)
