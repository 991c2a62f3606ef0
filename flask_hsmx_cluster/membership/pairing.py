"""Pairing: two gateways that share nothing but a code read from one and typed into the other.

X25519 with fresh keys on both sides, authenticated by the code::

    joiner -> offerer   HELLO     id, public key
    offerer -> joiner   OFFER     id, public key
    joiner -> offerer   REQUEST   confirmation, first request   (repeated as often as there is something to ask)
    offerer -> joiner   ANSWER    confirmation, its answer

Every key comes from HKDF over the shared secret *and* the code, salted with the transcript: both ids, both public
keys. Each message is bound to all messages before it. The joiner proves its knowledge of the code first: without
it, an attacker learns nothing from the offerer. Later knowledge of the code or of the cluster key does not open a
recorded exchange.

Wrong attempts do not invalidate a code. Nobody guesses 95 random bits in ten minutes, and a lockout would let any guest
keep a gateway from joining.

The offerer keeps no state for a HELLO (all joiners get the same public key), so there is nothing to flood. A
request repeated byte by byte gets the same answer again: that is how a lost answer is recovered.

No sockets and no clock here: bytes in, bytes out, time is an argument (boot-time clock, s).
"""

import hashlib
import hmac
import os
import struct
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ..core.i18n.sentence import Sentence
from ..core.rpc.client import MAX_MESSAGE
from ..errors import PairingFailed

#: Lifetime of a pairing code, in seconds.
LIFETIME_S = 600
#: Maximum number of authenticated sessions. A joiner that starts over opens a new one.
MAX_SESSIONS = 4
#: Maximum number of requests in one session.
MAX_REQUESTS = 64

_ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"  # Crockford's Base32: no I, L, O, U
_READ_AS = str.maketrans("ILO", "110")
#: The number of random characters in a code, 5 bits each. One check character follows them.
_CODE_CHARACTERS = 19

_MAGIC = b"HSMp"
VERSION = 1
_HELLO = 1
_OFFER = 2
_REQUEST = 3
_ANSWER = 4
_REFUSED = 5
_PREFIX = struct.Struct("!4sBB")
_HELLO_BODY = struct.Struct("!16s32s")
_REQUEST_BODY = struct.Struct("!16s32sI32s")
_ANSWER_BODY = struct.Struct("!I32s")

_MALFORMED = 1
_CLOSED = 2
_WRONG_CODE = 3
_USED = 4
_BUSY = 5
# These are the messages for the peer's refusals. A restart of the peer's agent can also cause a refusal.
_REFUSALS = {
    _MALFORMED: (
        Sentence("The other gateway did not understand the pairing message."),
        Sentence(
            "Its agent may have just restarted: try again with the same code. If that fails, check that "
            "both gateways run current firmware."
        ),
    ),
    _CLOSED: (
        Sentence("The other gateway has no valid pairing code. None was shown, or the code has expired."),
        Sentence(
            "Check that the address is the first gateway's. If so, show a new code there (on its page or with "
            "`flask cluster pairing-code`) and enter it here."
        ),
    ),
    _WRONG_CODE: (
        Sentence("The other gateway does not accept the pairing code."),
        Sentence(
            "Check the code: the other gateway may have shown a newer one. If the code is correct, its "
            "agent may have just restarted. Try again with the same code."
        ),
    ),
    _USED: (
        Sentence("The pairing code has already been used."),
        Sentence(
            "On the other gateway, check which gateway has joined. `flask cluster replace` there shows a new code."
        ),
    ),
    _BUSY: (Sentence("The other gateway is busy with another pairing."), Sentence("Wait a minute and try again.")),
}


# -- the code -------------------------------------------------------------------------------------------------


def generate_pairing_code() -> str:
    """Return a one-time code of 95 random bits, ``XXXX-XXXX-XXXX-XXXX-XXXX``; its last character is a check."""
    values = [byte & 31 for byte in os.urandom(_CODE_CHARACTERS)]
    text = "".join(_ALPHABET[value] for value in [*values, _compute_checksum(values)])
    return "-".join(text[at : at + 4] for at in range(0, len(text), 4))


def code_hash(code: str) -> bytes:
    """Return the 32-byte hash of a pairing code, ignoring differences in how it was typed.

    :raises PairingFailed: the text is not a valid code. The message says whether the length, a character or the
        checksum is wrong.
    """
    plain = "".join(code.upper().split()).replace("-", "").translate(_READ_AS)
    if len(plain) != _CODE_CHARACTERS + 1:
        raise PairingFailed(
            Sentence(
                "A pairing code has %(code_characters)s characters, but you entered %(count)s.",
                code_characters=_CODE_CHARACTERS + 1,
                count=len(plain),
            ),
            Sentence("Enter the code again."),
        )
    if wrong := sorted(set(plain) - set(_ALPHABET)):
        character = wrong[0] if wrong[0].isprintable() else "?"
        raise PairingFailed(
            Sentence("A pairing code cannot contain %(shown)s.", shown=repr(character)),
            Sentence("Enter the code again."),
        )
    values = [_ALPHABET.index(character) for character in plain]
    if _compute_checksum(values[:-1]) != values[-1]:
        raise PairingFailed(
            Sentence("The pairing code has a typing error."), Sentence("Compare it character by character.")
        )
    return hashlib.sha256(b"hsmx-cluster pairing code\0" + plain.encode()).digest()


def _compute_checksum(values: list[int]) -> int:
    """Return the code's checksum: a polynomial over GF(32), which detects one wrong or swapped character."""
    total = 0
    for value in values:
        total = ((total << 1) ^ (0b100101 if total & 16 else 0)) ^ value
    return ((total << 1) ^ (0b100101 if total & 16 else 0)) & 31


# -- the encrypted channel ------------------------------------------------------------------------------------


class _WrongCode(Exception):
    """The sender does not know the pairing code."""


class _Channel:
    """The encrypted pairing channel: the keys of one exchange, and the running digest of its messages."""

    def __init__(self, shared: bytes, secret: bytes, transcript: bytes) -> None:
        salt = hashlib.sha256(transcript).digest()
        keys = HKDF(SHA256(), 128, salt=salt, info=b"hsmx-cluster pairing 1").derive(shared + secret)
        self._joiner_confirms = keys[:32]
        self._offerer_confirms = keys[32:64]
        self._to_offerer = ChaCha20Poly1305(keys[64:96])
        self._to_joiner = ChaCha20Poly1305(keys[96:])
        self._transcript_digest = salt
        self.count = 0

    def seal_request(self, payload: bytes) -> tuple[bytes, bytes]:
        """Encrypt the next request; return the key confirmation and the ciphertext."""
        return self._encrypt_message(self._to_offerer, self._joiner_confirms, payload)

    def open_request(self, confirmation: bytes, ciphertext: bytes) -> bytes:
        """Decrypt a request; raise :class:`_WrongCode` if its sender does not know the pairing code."""
        return self._open(self._to_offerer, self._joiner_confirms, confirmation, ciphertext)

    def seal_answer(self, payload: bytes) -> tuple[bytes, bytes]:
        """Encrypt the answer; return the key confirmation and the ciphertext."""
        sealed = self._encrypt_message(self._to_joiner, self._offerer_confirms, payload)
        self.count += 1
        return sealed

    def open_answer(self, confirmation: bytes, ciphertext: bytes) -> bytes:
        """Decrypt an answer; raise :class:`_WrongCode` if its sender does not know the pairing code."""
        payload = self._open(self._to_joiner, self._offerer_confirms, confirmation, ciphertext)
        self.count += 1
        return payload

    def _encrypt_message(self, cipher: ChaCha20Poly1305, confirms: bytes, payload: bytes) -> tuple[bytes, bytes]:
        confirmation = hmac.digest(confirms, self._transcript_digest, "sha256")
        ciphertext = cipher.encrypt(self._build_nonce(), payload, self._transcript_digest + confirmation)
        self._extend_transcript(confirmation, ciphertext)
        return confirmation, ciphertext

    def _open(self, cipher: ChaCha20Poly1305, confirms: bytes, confirmation: bytes, ciphertext: bytes) -> bytes:
        if not hmac.compare_digest(confirmation, hmac.digest(confirms, self._transcript_digest, "sha256")):
            raise _WrongCode
        payload = cipher.decrypt(self._build_nonce(), ciphertext, self._transcript_digest + confirmation)
        self._extend_transcript(confirmation, ciphertext)
        return payload

    def _build_nonce(self) -> bytes:
        return self.count.to_bytes(12, "big")

    def _extend_transcript(self, confirmation: bytes, ciphertext: bytes) -> None:
        self._transcript_digest = hashlib.sha256(self._transcript_digest + confirmation + ciphertext).digest()


def _build_transcript(joiner: bytes, joiner_key: bytes, offerer: bytes, offerer_key: bytes) -> bytes:
    return b"hsmx-cluster pairing\0" + bytes([VERSION]) + joiner + joiner_key + offerer + offerer_key


def _encode_public_key(private: X25519PrivateKey) -> bytes:
    return private.public_key().public_bytes_raw()


def _build_message(kind: int, body: bytes) -> bytes:
    return _PREFIX.pack(_MAGIC, VERSION, kind) + body


def _parse(data: bytes) -> tuple[int, bytes]:
    """Return the kind and the body of a pairing message. The kind is 0 if the data is not a message of this version."""
    if not _PREFIX.size <= len(data) <= MAX_MESSAGE:
        return 0, b""
    magic, version, kind = _PREFIX.unpack_from(data)
    return (kind, data[_PREFIX.size :]) if magic == _MAGIC and version == VERSION else (0, b"")


# -- the gateway that shows the code --------------------------------------------------------------------------


@dataclass
class _Session:
    channel: _Channel
    last_request: bytes = b""
    last_answer: bytes = b""


class PairingServer:
    """The server side of the pairing protocol, on the gateway that displays the code.

    :param node_id: this gateway's node id.
    :param secret: the code's hash, see :func:`code_hash`.
    :param expires_at_s: when the code expires, in seconds on the same clock as the methods' ``now`` arguments.
    :param on_wrong_code: called for the first wrong code only, so that a flood cannot fill the disk.
    :ivar is_used: whether a gateway has joined. The code then opens nothing, because anybody can state its id.
    """

    def __init__(
        self,
        node_id: str,
        secret: bytes,
        expires_at_s: float,
        on_wrong_code: Callable[[], None] = lambda: None,
    ) -> None:
        self._id = bytes.fromhex(node_id)
        self._secret = secret
        self._private = X25519PrivateKey.generate()
        self._on_wrong_code = on_wrong_code
        self._wrong_code_reported = False
        self._sessions: OrderedDict[bytes, _Session] = OrderedDict()
        self.expires_at_s = expires_at_s
        self.is_used = False

    def is_valid(self, now: float) -> bool:
        """Return whether the code has not expired."""
        return now < self.expires_at_s

    def receive(self, data: bytes, now: float, handle: Callable[[str, bytes], bytes]) -> bytes:
        """Return the answer to a message of the pairing endpoint.

        :param handle: called with the joiner's node id and its request once the joiner has proved the code;
            returns the answer. It is not called again for a repeated message.
        """
        kind, body = _parse(data)
        if kind == _HELLO and len(body) == _HELLO_BODY.size:
            if not self.is_valid(now):
                return build_no_code_refusal()
            return _build_message(_OFFER, _HELLO_BODY.pack(self._id, _encode_public_key(self._private)))
        if kind == _REQUEST and len(body) >= _REQUEST_BODY.size:
            return self._on_request(body, now, handle)
        return _build_refusal(_MALFORMED)

    def _on_request(self, body: bytes, now: float, handle: Callable[[str, bytes], bytes]) -> bytes:
        joiner, public, count, confirmation = _REQUEST_BODY.unpack_from(body)
        session = self._sessions.get(joiner + public)
        digest = hashlib.sha256(body).digest()
        if session is not None and session.last_request == digest:
            return session.last_answer  # a retry after a lost answer: resend the answer, do not run the request again
        if not self.is_valid(now):
            return build_no_code_refusal()
        if (count != session.channel.count) if session else (count != 0):
            return _build_refusal(_MALFORMED)  # The request is outdated, or belongs to a session that no longer exists.
        if count >= MAX_REQUESTS or joiner == self._id:
            return _build_refusal(_MALFORMED)
        if session is None:
            try:
                session = _Session(self._channel(joiner, public))
            except ValueError:
                return _build_refusal(_MALFORMED)  # the public key is an invalid (low-order) curve point
        try:
            payload = session.channel.open_request(confirmation, body[_REQUEST_BODY.size :])
        except _WrongCode:
            # Only a session's first request can show a wrong code. A later request that fails to decrypt is malformed.
            return self._refuse_wrong_code() if count == 0 else _build_refusal(_MALFORMED)
        except InvalidTag:
            return _build_refusal(_MALFORMED)
        if self.is_used:
            return _build_refusal(_USED)
        self._store_session(joiner + public, session)
        answer = handle(joiner.hex(), payload)
        confirmation, ciphertext = session.channel.seal_answer(answer)
        sealed = _ANSWER_BODY.pack(count, confirmation) + ciphertext
        session.last_request = digest
        session.last_answer = _build_message(_ANSWER, sealed)
        return session.last_answer

    def _channel(self, joiner: bytes, public: bytes) -> _Channel:
        shared = self._private.exchange(X25519PublicKey.from_public_bytes(public))
        return _Channel(
            shared, self._secret, _build_transcript(joiner, public, self._id, _encode_public_key(self._private))
        )

    def _refuse_wrong_code(self) -> bytes:
        if not self._wrong_code_reported:
            self._wrong_code_reported = True
            self._on_wrong_code()
        return _build_refusal(_WRONG_CODE)

    def _store_session(self, key: bytes, session: _Session) -> None:
        self._sessions[key] = session
        self._sessions.move_to_end(key)
        while len(self._sessions) > MAX_SESSIONS:
            self._sessions.popitem(last=False)
            # A replay could otherwise open the forgotten session again, with the same keys and nonces.
            self._private = X25519PrivateKey.generate()


def build_no_code_refusal() -> bytes:
    """Return the reply of a gateway without a valid code."""
    return _build_refusal(_CLOSED)


def build_busy_refusal() -> bytes:
    """Return the answer of a gateway that is occupied with another joiner."""
    return _build_refusal(_BUSY)


def _build_refusal(reason: int) -> bytes:
    return _build_message(_REFUSED, bytes([reason]))


# -- the gateway on which the code is typed -------------------------------------------------------------------


class SameNodeIdError(PairingFailed):
    """The other gateway has the same node id as this gateway."""


class CodeUsed(PairingFailed):
    """A gateway has joined with this code already."""


class JoiningPairingClient:
    """The client side of the pairing protocol, on the gateway where the operator enters the code.

    :param node_id: this gateway's node id.
    :param secret: the code's hash, see :func:`code_hash`.
    """

    def __init__(self, node_id: str, secret: bytes) -> None:
        self._id = bytes.fromhex(node_id)
        self._secret = secret
        self._private = X25519PrivateKey.generate()
        self._channel: _Channel | None = None

    def hello(self) -> bytes:
        """Return the first message of the key exchange."""
        return _build_message(_HELLO, _HELLO_BODY.pack(self._id, _encode_public_key(self._private)))

    def complete_key_exchange(self, data: bytes) -> None:
        """Complete the key exchange with the inviting gateway's public key.

        :raises PairingFailed: the inviting gateway refused, or its message is not a key offer.
        """
        body = _parse_message_of_expected_kind(_OFFER, data)
        if len(body) != _HELLO_BODY.size:
            raise _build_refusal_error(_MALFORMED)
        peer, public = _HELLO_BODY.unpack(body)
        if peer == self._id:
            raise SameNodeIdError(
                Sentence("The address is this gateway's own, or the other gateway is a clone of this gateway."),
                Sentence("Enter the other gateway's address."),
            )
        try:
            shared = self._private.exchange(X25519PublicKey.from_public_bytes(public))
        except ValueError:
            raise _build_refusal_error(_MALFORMED) from None
        self._channel = _Channel(
            shared, self._secret, _build_transcript(self._id, _encode_public_key(self._private), peer, public)
        )

    def request(self, payload: bytes) -> bytes:
        """Encrypt the next request. If its answer is lost, the caller must resend the same bytes."""
        channel = self._require_channel()
        confirmation, ciphertext = channel.seal_request(payload)
        head = _REQUEST_BODY.pack(self._id, _encode_public_key(self._private), channel.count, confirmation)
        return _build_message(_REQUEST, head + ciphertext)

    def on_answer(self, data: bytes) -> bytes:
        """Decrypt and return the inviting gateway's answer.

        :raises PairingFailed: the inviting gateway refused, or does not know the pairing code.
        """
        channel = self._require_channel()
        body = _parse_message_of_expected_kind(_ANSWER, data)
        if len(body) < _ANSWER_BODY.size:
            raise _build_refusal_error(_MALFORMED)
        _count, confirmation = _ANSWER_BODY.unpack_from(body)
        try:
            return channel.open_answer(confirmation, body[_ANSWER_BODY.size :])
        except _WrongCode, InvalidTag:
            raise PairingFailed(
                Sentence("The answer did not come from the gateway that showed the code."),
                Sentence("Another gateway may be using this address. Check the address and the cable."),
            ) from None

    def _require_channel(self) -> _Channel:
        if self._channel is None:
            raise PairingFailed(Sentence("The other gateway has not answered yet."))
        return self._channel


def _parse_message_of_expected_kind(kind: int, data: bytes) -> bytes:
    received_kind, body = _parse(data)
    if received_kind == _REFUSED and len(body) == 1:
        raise _build_refusal_error(body[0])
    if received_kind != kind:
        raise PairingFailed(
            Sentence("The machine at this address is not a gateway that can be paired."),
            Sentence("Check the address and the TCP port of its web app."),
        )
    return body


def _build_refusal_error(reason: int) -> PairingFailed:
    kind = CodeUsed if reason == _USED else PairingFailed
    return kind(*_REFUSALS.get(reason, _REFUSALS[_MALFORMED]))
