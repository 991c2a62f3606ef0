"""The pairing channel: the code opens it, nothing else does, and hostile bytes change nothing."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flask_hsmx_cluster.errors import PairingFailed
from flask_hsmx_cluster.membership import pairing
from flask_hsmx_cluster.membership.pairing import JoiningPairingClient, PairingServer, code_hash, generate_pairing_code

A = "aa" * 16
B = "bb" * 16
C = "cc" * 16
SECRET = b"s" * 32


def make_offerer(**arguments: object) -> PairingServer:
    return PairingServer(A, SECRET, 100.0, **arguments)  # type: ignore[arg-type]


def echo(joiner: str, payload: bytes) -> bytes:
    return b"answer to " + payload


def connect_joiner(inviter: PairingServer, node: str = B) -> JoiningPairingClient:
    joiner = JoiningPairingClient(node, SECRET)
    joiner.complete_key_exchange(inviter.receive(joiner.hello(), 0, echo))
    return joiner


def test_requests_are_handled_after_the_joiner_proves_the_pairing_code() -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    for word in (b"one", b"two", b"three"):
        assert joiner.on_answer(inviter.receive(joiner.request(word), 1, echo)) == b"answer to " + word


def test_pairing_request_handler_receives_the_joining_gateways_node_id() -> None:
    joiner_ids: list[str] = []
    inviter = make_offerer()
    inviter.receive(connect_joiner(inviter).request(b"x"), 0, lambda joiner, _: (joiner_ids.append(joiner), b"")[1])
    assert joiner_ids == [B]


def test_a_resent_request_gets_the_same_answer_and_runs_once() -> None:
    inviter = make_offerer()
    calls = []

    def count(joiner: str, payload: bytes) -> bytes:
        calls.append(payload)
        return b"done"

    joiner = connect_joiner(inviter)
    request = joiner.request(b"commit")
    first = inviter.receive(request, 0, count)
    assert inviter.receive(request, 1000, count) == first  # even when the code has expired meanwhile
    assert calls == [b"commit"]
    assert joiner.on_answer(first) == b"done"


def test_wrong_pairing_codes_leak_nothing_are_reported_once_and_keep_the_real_code_valid() -> None:
    reports: list[bool] = []
    inviter = make_offerer(on_wrong_code=lambda: reports.append(True))
    rightful = connect_joiner(inviter)
    answers = set()
    for _ in range(100):
        joiner = JoiningPairingClient(C, b"wrong" * 6 + b"..")
        joiner.complete_key_exchange(inviter.receive(joiner.hello(), 0, echo))
        answer = inviter.receive(joiner.request(b"x"), 0, lambda *_: pytest.fail("carried out"))
        answers.add(answer)
        with pytest.raises(PairingFailed, match="does not accept"):
            joiner.on_answer(answer)
    assert reports == [True]
    assert len(answers) == 1
    assert len(answers.pop()) == 7
    assert rightful.on_answer(inviter.receive(rightful.request(b"x"), 0, echo)) == b"answer to x"


def test_an_expired_code_is_refused() -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    assert inviter.is_valid(99.9)
    assert not inviter.is_valid(100.0)
    with pytest.raises(PairingFailed, match="no valid pairing code"):
        joiner.on_answer(inviter.receive(joiner.request(b"x"), 100.0, echo))


def test_a_used_code_only_gets_its_last_answer_again() -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    commit = joiner.request(b"commit")
    inviter.receive(commit, 0, echo)
    inviter.is_used = True
    assert joiner.on_answer(inviter.receive(commit, 0, echo)) == b"answer to commit"
    for each in (joiner, connect_joiner(inviter, B), connect_joiner(inviter, C)):
        with pytest.raises(pairing.CodeUsed):
            each.on_answer(inviter.receive(each.request(b"x"), 0, echo))


def test_the_joiner_detects_a_server_that_does_not_know_the_pairing_code() -> None:
    impostor = PairingServer(A, b"0" * 32, 100.0)
    joiner = connect_joiner(impostor)
    real = make_offerer()
    assert impostor.receive(joiner.request(b"x"), 0, echo)[5] == 5
    joiner = connect_joiner(real)
    other = connect_joiner(real, C)
    with pytest.raises(PairingFailed, match="did not come from"):
        joiner.on_answer(real.receive(other.request(b"x"), 0, echo))


def test_a_man_in_the_middle_with_substituted_keys_is_refused() -> None:
    inviter = make_offerer()
    middle = PairingServer(A, b"0" * 32, 100.0)
    joiner = JoiningPairingClient(B, SECRET)
    joiner.complete_key_exchange(middle.receive(joiner.hello(), 0, echo))
    with pytest.raises(PairingFailed):
        joiner.on_answer(inviter.receive(joiner.request(b"secret"), 0, lambda *_: pytest.fail("opened")))


def test_pairing_with_the_own_node_id_is_refused() -> None:
    inviter = make_offerer()
    joiner = JoiningPairingClient(A, SECRET)
    with pytest.raises(PairingFailed, match="own"):
        joiner.complete_key_exchange(inviter.receive(joiner.hello(), 0, echo))


def test_a_recorded_exchange_cannot_be_decrypted_with_the_code_later() -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    request = joiner.request(b"the cluster key")
    again = make_offerer()  # same code, same ids: only the ephemeral keys differ
    assert again.receive(request, 0, lambda *_: pytest.fail("opened"))[5] == 5


def test_the_number_of_pairing_sessions_is_limited() -> None:
    inviter = make_offerer()
    for number in range(pairing.MAX_SESSIONS + 5):
        joiner = connect_joiner(inviter, f"{number:032x}")
        inviter.receive(joiner.request(b"x"), 0, echo)
    assert len(inviter._sessions) == pairing.MAX_SESSIONS


@pytest.mark.slow
@given(st.binary(max_size=300))
def test_pairing_message_of_arbitrary_bytes_is_refused(data: bytes) -> None:
    inviter = make_offerer()
    for message in (data, inviter.receive(b"", 0, echo)[:6] + data):
        answer = inviter.receive(message, 0, lambda *_: pytest.fail("opened"))
        assert len(answer) == 7


@pytest.mark.parametrize("position", range(0, 200, 7))
def test_pairing_message_with_a_flipped_byte_is_refused_without_a_crash(position: int) -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    inviter.receive(joiner.request(b"first"), 0, echo)
    request = bytearray(joiner.request(b"second" * 20))
    request[position % len(request)] ^= 0x40
    inviter.receive(bytes(request), 0, lambda *_: pytest.fail("opened"))


def test_truncated_pairing_messages_raise_no_unexpected_exception() -> None:
    inviter = make_offerer()
    offer = inviter.receive(JoiningPairingClient(B, SECRET).hello(), 0, echo)
    for length in range(len(offer)):
        with pytest.raises(PairingFailed):
            JoiningPairingClient(B, SECRET).complete_key_exchange(offer[:length])
    for length in range(0, 120, 5):
        joiner = connect_joiner(inviter)
        answer = inviter.receive(joiner.request(b"x"), 0, echo)
        with pytest.raises(PairingFailed):
            joiner.on_answer(answer[:length] if length < len(answer) else b"")


def test_low_order_public_keys_are_refused() -> None:
    inviter = make_offerer()
    hello = bytearray(JoiningPairingClient(B, SECRET).hello())
    hello[-32:] = bytes(32)
    inviter.receive(bytes(hello), 0, echo)
    request = bytearray(connect_joiner(inviter).request(b"x"))
    request[6 + 16 : 6 + 16 + 32] = bytes(32)
    assert len(inviter.receive(bytes(request), 0, echo)) == 7


def test_oversized_messages_are_refused() -> None:
    inviter = make_offerer()
    joiner = connect_joiner(inviter)
    assert len(inviter.receive(joiner.request(bytes(pairing.MAX_MESSAGE)), 0, echo)) == 7


# -- the code ---------------------------------------------------------------------------------------------------


def test_pairing_codes_have_95_random_bits_and_are_accepted_in_equivalent_spellings() -> None:
    codes = {generate_pairing_code() for _ in range(50)}
    assert len(codes) == 50
    for code in codes:
        sloppy = f" {code.lower().replace('-', ' ')} ".replace("0", "o").replace("1", "l")
        assert code_hash(sloppy) == code_hash(code)
        assert len(code_hash(code)) == 32


@settings(max_examples=30)
@given(st.integers(0, 2**32))
def test_the_check_character_detects_every_single_typo_and_swap(seed: int) -> None:
    rng = random.Random(seed)
    plain = list(generate_pairing_code().replace("-", ""))
    at = rng.randrange(20)
    for character in pairing._ALPHABET:
        if character != plain[at]:
            with pytest.raises(PairingFailed, match="typing error"):
                code_hash("".join([*plain[:at], character, *plain[at + 1 :]]))
    at = rng.randrange(19)
    if plain[at] != plain[at + 1]:
        swapped = [*plain[:at], plain[at + 1], plain[at], *plain[at + 2 :]]
        with pytest.raises(PairingFailed, match="typing error"):
            code_hash("".join(swapped))


@pytest.mark.parametrize("text", ["", "x" * 1000, "é" * 20, "\x00" * 20, "UUUU-UUUU-UUUU-UUUU-UUUU"])
def test_invalid_pairing_code_is_refused_with_the_reason(text: str) -> None:
    with pytest.raises(PairingFailed) as failed:
        code_hash(text)
    assert failed.value.message.isprintable()


def test_a_forgotten_session_is_not_answered_again_with_its_key_and_nonce() -> None:
    inviter = make_offerer()
    request = connect_joiner(inviter).request(b"x")
    inviter.receive(request, 0, echo)
    for _ in range(pairing.MAX_SESSIONS):
        joiner = connect_joiner(inviter)
        joiner.on_answer(inviter.receive(joiner.request(b"x"), 0, echo))
    assert inviter.receive(request, 0, lambda *_: b"another answer")[5] == pairing._REFUSED
    for each in (joiner, connect_joiner(inviter)):
        assert each.on_answer(inviter.receive(each.request(b"y"), 0, echo)) == b"answer to y"
