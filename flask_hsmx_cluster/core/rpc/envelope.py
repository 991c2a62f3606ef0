"""The envelope in which requests between the two agents travel.

The web apps carry them as opaque bytes. A request is encrypted and authenticated under the cluster key for one
*incarnation* of its receiver: a random number that the receiver draws at start. An incarnation accepts each request
once, so replays are refused without a clock or a disk. A request for an earlier incarnation gets a challenge with the
current one, and the sender repeats it. A reply is bound to its request. ::

    magic 4 | version 1 | kind 1 | key id 1 | sender 16 | receiver 16 | incarnation 16 | request id 16
    salt 16 | ciphertext

All fields are authenticated. Each message has its own key, derived from the cluster key, the header and the salt.
"""

import os
import struct
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ..settings.keys import Key
from .client import MAX_MESSAGE

#: Version of the message format.
VERSION = 1
#: Size of the replay cache.
#: When the cache is full, the receiver takes a new id, which invalidates all earlier requests.
MAX_REMEMBERED = 4096
NO_INCARNATION = bytes(16)
_HEADER = struct.Struct("!4sBBB16s16s16s16s")
_MAGIC = b"HSMs"
_REQUEST = 1
_ANSWER = 2
_CHALLENGE = 3
_TAG = 16
#: A constant nonce is safe, because each message has its own key.
_NONCE = bytes(12)


class MessageRefusalReason(Enum):
    """Why a message was refused."""

    MALFORMED = "malformed"
    VERSION = "version"
    UNKNOWN_KEY = "unknown_key"
    RETIRED_KEY = "retired_key"
    """Of a gateway that was replaced."""
    BAD_SIGNATURE = "bad_signature"
    STRANGER = "stranger"
    """Meant for, or answered by, another node."""
    REPLAY = "replay"
    WRONG_ANSWER = "wrong_answer"
    """An answer to another request."""


@dataclass(eq=False)
class EncryptedMessageRefused(Exception):
    """A message that is not accepted."""

    refusal: MessageRefusalReason


@dataclass(eq=False)
class ReceiverRestarted(Exception):
    """The receiver has restarted, so the request must be encrypted again with its new run id (incarnation)."""

    incarnation: bytes


@dataclass(frozen=True)
class Request:
    """A request between the gateways, in decrypted form.

    :param sender: the sender's node id, as 32 hex digits.
    :param payload: the plaintext.
    :param stale: True if the request was encrypted for an earlier run of the receiver. Such a request is not executed,
        and the sender is asked to repeat it.
    """

    sender: str
    receiver: str
    key: Key
    incarnation: bytes
    request_id: bytes
    payload: bytes = field(repr=False)
    stale: bool = False


def seal_request(key: Key, sender: str, receiver: str, incarnation: bytes, payload: bytes) -> tuple[bytes, Request]:
    """Encrypt a request. Return the encrypted bytes, and the data that is needed to decrypt the answer."""
    request = Request(sender, receiver, key, incarnation, os.urandom(16), payload)
    return _encrypt_message(_REQUEST, request, sender, receiver, payload), request


def open_answer(data: bytes, request: Request) -> bytes:
    """Decrypt the answer to a request, and return its payload.

    :raises ReceiverRestarted: the receiver has restarted, so the request must be repeated with the id in the error.
    :raises EncryptedMessageRefused: the message is not the receiver's answer to this request.
    """
    kind, key_id, sender, receiver, _, request_id = _parse_header(data)
    if kind not in (_ANSWER, _CHALLENGE):
        raise EncryptedMessageRefused(MessageRefusalReason.MALFORMED)
    if key_id != request.key.key_id:
        raise EncryptedMessageRefused(MessageRefusalReason.UNKNOWN_KEY)
    if sender != request.receiver or receiver != request.sender:
        raise EncryptedMessageRefused(MessageRefusalReason.STRANGER)
    if request_id != request.request_id:
        raise EncryptedMessageRefused(MessageRefusalReason.WRONG_ANSWER)
    payload = _open(request.key, data)
    if kind == _CHALLENGE:
        if len(payload) != 16:
            raise EncryptedMessageRefused(MessageRefusalReason.MALFORMED)
        raise ReceiverRestarted(payload)
    return payload


def decrypt_with_retired_key(data: bytes, keys: Sequence[Key]) -> Request | None:
    """Decrypt a request that uses a former cluster key. Return None if the request uses any other key.

    Such a request always gets the same reply, so receiver and replay are not checked.

    :raises EncryptedMessageRefused: the request is malformed or not authentic.
    """
    kind, key_id, sender, receiver, incarnation, request_id = _parse_header(data)
    key = next((key for key in keys if key.key_id == key_id), None)
    if kind != _REQUEST or key is None:
        return None
    return Request(sender, receiver, key, incarnation, request_id, _open(key, data))


class Receiver:
    """Decrypts and authenticates the peer's requests, and rejects replays. Thread-safe.

    :param node_id: this gateway's node id.
    """

    def __init__(self, node_id: str) -> None:
        self.node_id = node_id
        self._lock = threading.Lock()
        self._reset_run_id_and_replay_cache()

    def _reset_run_id_and_replay_cache(self) -> None:
        self.incarnation = os.urandom(16)
        self._seen: set[bytes] = set()

    def open_request(self, data: bytes, keys: Sequence[Key]) -> Request:
        """Decrypt and authenticate a request. A request meant for an earlier run of this receiver is marked ``stale``.

        This proves only that the sender knows the cluster key. The caller checks membership.

        :raises EncryptedMessageRefused: the request is not authentic, or is a replay.
        """
        kind, key_id, sender, receiver, incarnation, request_id = _parse_header(data)
        if kind != _REQUEST:
            raise EncryptedMessageRefused(MessageRefusalReason.MALFORMED)
        if receiver != self.node_id or sender == self.node_id:
            raise EncryptedMessageRefused(MessageRefusalReason.STRANGER)
        key = next((key for key in keys if key.key_id == key_id), None)
        if key is None:
            raise EncryptedMessageRefused(MessageRefusalReason.UNKNOWN_KEY)
        payload = _open(key, data)
        with self._lock:
            stale = incarnation != self.incarnation
            if not stale:
                if request_id in self._seen:
                    raise EncryptedMessageRefused(MessageRefusalReason.REPLAY)
                self._seen.add(request_id)
                if len(self._seen) >= MAX_REMEMBERED:
                    self._reset_run_id_and_replay_cache()
        return Request(sender, receiver, key, incarnation, request_id, payload, stale)

    def seal_answer(self, request: Request, payload: bytes) -> bytes:
        """Return the encrypted answer to a request."""
        return _encrypt_message(_ANSWER, request, request.receiver, request.sender, payload)

    def encrypt_retry_challenge(self, request: Request) -> bytes:
        """Return an answer that tells the sender to repeat its request with this receiver's current run id."""
        return _encrypt_message(_CHALLENGE, request, request.receiver, request.sender, self.incarnation)


def _encrypt_message(kind: int, request: Request, sender: str, receiver: str, payload: bytes) -> bytes:
    header = _HEADER.pack(
        _MAGIC,
        VERSION,
        kind,
        request.key.key_id,
        bytes.fromhex(sender),
        bytes.fromhex(receiver),
        request.incarnation,
        request.request_id,
    )
    salt = os.urandom(16)  # The salt gives each answer its own key, even if two answers have the same header.
    return header + salt + _derive_cipher(request.key, header, salt).encrypt(_NONCE, payload, header)


def _open(key: Key, data: bytes) -> bytes:
    header = data[: _HEADER.size]
    salt = data[_HEADER.size : _HEADER.size + 16]
    try:
        return _derive_cipher(key, header, salt).decrypt(_NONCE, data[_HEADER.size + 16 :], header)
    except InvalidTag:
        raise EncryptedMessageRefused(MessageRefusalReason.BAD_SIGNATURE) from None


def _derive_cipher(key: Key, header: bytes, salt: bytes) -> ChaCha20Poly1305:
    info = b"hsmx-cluster sealed message\0" + header
    return ChaCha20Poly1305(HKDF(SHA256(), 32, salt=salt, info=info).derive(key.secret))


def _parse_header(data: bytes) -> tuple[int, int, str, str, bytes, bytes]:
    if not _HEADER.size + 16 + _TAG <= len(data) <= MAX_MESSAGE:
        raise EncryptedMessageRefused(MessageRefusalReason.MALFORMED)
    magic, version, kind, key_id, sender, receiver, incarnation, request_id = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        raise EncryptedMessageRefused(MessageRefusalReason.MALFORMED)
    if version != VERSION:
        raise EncryptedMessageRefused(MessageRefusalReason.VERSION)
    return kind, key_id, sender.hex(), receiver.hex(), incarnation, request_id
