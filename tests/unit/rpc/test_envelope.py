"""Sealed messages: authentic, addressed, accepted once."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster.core.rpc import envelope
from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.core.rpc.envelope import (
    NO_INCARNATION,
    EncryptedMessageRefused,
    MessageRefusalReason,
    Receiver,
    ReceiverRestarted,
    open_answer,
    seal_request,
)
from flask_hsmx_cluster.core.settings.keys import Key

A = "aa" * 16
B = "bb" * 16
C = "cc" * 16
KEY = Key(1, b"k" * 32)
NEXT = Key(2, b"n" * 32)
OTHER = Key(1, b"o" * 32)


def expect_refusal(receiver: Receiver, data: bytes, *keys: Key) -> MessageRefusalReason:
    with pytest.raises(EncryptedMessageRefused) as error:
        receiver.open_request(data, keys or (KEY,))
    return error.value.refusal


def test_encrypted_request_and_reply_decrypt_to_their_original_content() -> None:
    receiver = Receiver(B)
    data, sent = seal_request(KEY, A, B, receiver.incarnation, b"what?")
    request = receiver.open_request(data, (KEY,))
    assert (request.sender, request.payload, request.stale) == (A, b"what?", False)
    assert open_answer(receiver.seal_answer(request, b"that"), sent) == b"that"
    assert b"what" not in data


def test_replayed_encrypted_request_is_refused() -> None:
    receiver = Receiver(B)
    data, _ = seal_request(KEY, A, B, receiver.incarnation, b"fail over")
    receiver.open_request(data, (KEY,))
    assert expect_refusal(receiver, data) is MessageRefusalReason.REPLAY


def test_restarted_receiver_answers_old_requests_with_its_new_id_instead_of_running_them() -> None:
    before = Receiver(B)
    after = Receiver(B)
    data, sent = seal_request(KEY, A, B, before.incarnation, b"fail over")
    request = after.open_request(data, (KEY,))
    assert request.stale
    with pytest.raises(ReceiverRestarted) as stale:
        open_answer(after.encrypt_retry_challenge(request), sent)
    assert stale.value.incarnation == after.incarnation
    data, sent = seal_request(KEY, A, B, stale.value.incarnation, b"fail over")
    assert not after.open_request(data, (KEY,)).stale


def test_the_replay_cache_is_bounded_and_still_refuses_replays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(envelope, "MAX_REMEMBERED", 10)
    receiver = Receiver(B)
    accepted = []
    for _ in range(25):
        data, _asked = seal_request(KEY, A, B, receiver.incarnation, b"x")
        assert not receiver.open_request(data, (KEY,)).stale
        accepted.append(data)
        assert len(receiver._seen) < 10
    for data in accepted:
        try:
            assert receiver.open_request(data, (KEY,)).stale
        except EncryptedMessageRefused as error:
            assert error.refusal is MessageRefusalReason.REPLAY


def test_message_with_a_wrong_key_or_for_another_gateway_is_refused() -> None:
    receiver = Receiver(B)
    incarnation = receiver.incarnation
    assert (
        expect_refusal(receiver, seal_request(OTHER, A, B, incarnation, b"x")[0]) is MessageRefusalReason.BAD_SIGNATURE
    )
    assert expect_refusal(receiver, seal_request(NEXT, A, B, incarnation, b"x")[0]) is MessageRefusalReason.UNKNOWN_KEY
    assert expect_refusal(receiver, seal_request(KEY, A, C, incarnation, b"x")[0]) is MessageRefusalReason.STRANGER
    assert expect_refusal(receiver, seal_request(KEY, B, B, incarnation, b"x")[0]) is MessageRefusalReason.STRANGER
    data, _ = seal_request(NEXT, A, B, incarnation, b"x")
    assert receiver.open_request(data, (KEY, NEXT)).key == NEXT


def test_a_reply_is_valid_for_its_own_request_only() -> None:
    receiver = Receiver(B)
    first, asked_first = seal_request(KEY, A, B, receiver.incarnation, b"1")
    _, asked_second = seal_request(KEY, A, B, receiver.incarnation, b"2")
    answer = receiver.seal_answer(receiver.open_request(first, (KEY,)), b"yes")
    with pytest.raises(EncryptedMessageRefused) as error:
        open_answer(answer, asked_second)
    assert error.value.refusal is MessageRefusalReason.WRONG_ANSWER
    with pytest.raises(EncryptedMessageRefused):
        open_answer(first, asked_first)  # a reflected request is not a valid answer
    assert expect_refusal(receiver, answer) is MessageRefusalReason.MALFORMED
    assert open_answer(answer, asked_first) == b"yes"


def test_forged_receiver_restart_challenge_is_refused() -> None:
    receiver = Receiver(B)
    data, sent = seal_request(KEY, A, B, NO_INCARNATION, b"x")
    challenge = bytearray(receiver.encrypt_retry_challenge(receiver.open_request(data, (KEY,))))
    challenge[-1] ^= 1
    with pytest.raises(EncryptedMessageRefused):
        open_answer(bytes(challenge), sent)


@given(st.binary(max_size=400))
def test_garbage_message_is_refused_as_malformed(data: bytes) -> None:
    assert expect_refusal(Receiver(B), data) in (MessageRefusalReason.MALFORMED, MessageRefusalReason.VERSION)
    _, sent = seal_request(KEY, A, B, NO_INCARNATION, b"x")
    with pytest.raises(EncryptedMessageRefused):
        open_answer(data, sent)


@given(st.data())
def test_a_message_with_a_flipped_bit_is_refused(data: st.DataObject) -> None:
    receiver = Receiver(B)
    message = bytearray(seal_request(KEY, A, B, receiver.incarnation, b"payload")[0])
    at = data.draw(st.integers(0, len(message) - 1))
    message[at] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(EncryptedMessageRefused):
        receiver.open_request(bytes(message), (KEY,))
    assert not receiver._seen


def test_truncated_and_oversized_messages_are_refused() -> None:
    receiver = Receiver(B)
    message, _ = seal_request(KEY, A, B, receiver.incarnation, b"payload")
    for length in range(len(message)):
        expect_refusal(receiver, message[:length])
    assert expect_refusal(receiver, message + b"x") is MessageRefusalReason.BAD_SIGNATURE
    assert expect_refusal(receiver, message + bytes(MAX_MESSAGE)) is MessageRefusalReason.MALFORMED
