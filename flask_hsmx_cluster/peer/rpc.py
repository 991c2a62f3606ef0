"""Requests between the two agents: encrypted in an envelope, and sent over any link that works.

The web apps carry them as opaque bytes. A request is encrypted and authenticated under the cluster key for one
*incarnation* of its receiver: a random number that the receiver draws at start. An incarnation accepts each request
once, so replays are refused without a clock or a disk. A request for an earlier incarnation gets a challenge with the
current one, and the sender repeats it. A reply is bound to its request. ::

    magic 4 | version 1 | kind 1 | key id 1 | sender 16 | receiver 16 | incarnation 16 | request id 16
    salt 16 | ciphertext

All fields are authenticated. Each message has its own key, derived from the cluster key, the header and the salt.
"""

from __future__ import annotations

import json
import logging
import os
import struct
import threading
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from .. import user
from ..agent.cluster import Cluster
from ..agent.store.store import PeerFacts
from ..control import MAX_MESSAGE, read_json, result_from_dict
from ..errors import ClusterError, PeerUnavailable, Replaced, RequestRefused
from ..heartbeat.topology import Key
from ..preflight.checks import routes_between
from ..sentence import Sentence, with_keys
from ..settings.model import Settings
from ..settings.revisions import Heads
from ..values import Json, read
from . import http_client
from .http_client import PeerRoute

#: Version of the layout.
VERSION = 1
#: Requests remembered per incarnation; when they are full, a new incarnation begins.
MAX_REMEMBERED = 4096
#: How long a requested failover waits until the other gateway has the name of the user, s.
ANNOUNCE_TIMEOUT_S = 0.5
#: The answer to an unknown request. Never reword it: peers of every version compare this text.
NOT_UNDERSTOOD = Sentence("The other gateway does not understand the request.")
NO_INCARNATION = bytes(16)
_HEADER = struct.Struct("!4sBBB16s16s16s16s")
_MAGIC = b"HSMs"
_REQUEST, _ANSWER, _CHALLENGE = 1, 2, 3
_TAG = 16
#: Each message has its own key, so that one nonce serves all.
_NONCE = bytes(12)
log = logging.getLogger(__name__)
#: A handler takes the sender's node id and the arguments, and returns the result.
Handler = Callable[[str, Json], Json]
#: Maximum number of retries after a challenge.
MAX_CHALLENGES = 2
#: Number of cached replies. A request is repeated over another link if its reply was lost.
ANSWERS_KEPT = 8


class SealProblem(Enum):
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


class SealRefused(Exception):
    """A message that is not accepted."""

    def __init__(self, refusal: SealProblem) -> None:
        super().__init__(refusal.value)
        self.refusal = refusal


class StaleIncarnation(Exception):
    """The receiver has restarted: seal the request again for this incarnation."""

    def __init__(self, incarnation: bytes) -> None:
        super().__init__("the other agent has restarted")
        self.incarnation = incarnation


@dataclass(frozen=True)
class Request:
    """A request as sealed or as opened.

    :param sender: node id, 32 hex digits.
    :param payload: the plaintext.
    :param stale: sealed for a former incarnation: answer with a challenge, carry out nothing.
    """

    sender: str
    receiver: str
    key: Key
    incarnation: bytes
    request_id: bytes
    payload: bytes = field(repr=False)
    stale: bool = False


def seal_request(key: Key, sender: str, receiver: str, incarnation: bytes, payload: bytes) -> tuple[bytes, Request]:
    """Return a sealed request, and what is needed to open its answer."""
    request = Request(sender, receiver, key, incarnation, os.urandom(16), payload)
    return _seal(_REQUEST, request, sender, receiver, payload), request


def open_answer(data: bytes, request: Request) -> bytes:
    """Return what the answer to a request says.

    :raises StaleIncarnation: repeat the request for the incarnation given.
    :raises SealRefused: it is not an answer to this request by its receiver.
    """
    kind, key_id, sender, receiver, _, request_id = _header(data)
    if kind not in (_ANSWER, _CHALLENGE):
        raise SealRefused(SealProblem.MALFORMED)
    if key_id != request.key.key_id:
        raise SealRefused(SealProblem.UNKNOWN_KEY)
    if sender != request.receiver or receiver != request.sender:
        raise SealRefused(SealProblem.STRANGER)
    if request_id != request.request_id:
        raise SealRefused(SealProblem.WRONG_ANSWER)
    payload = _open(request.key, data)
    if kind == _CHALLENGE:
        if len(payload) != 16:
            raise SealRefused(SealProblem.MALFORMED)
        raise StaleIncarnation(payload)
    return payload


def open_retired(data: bytes, keys: Sequence[Key]) -> Request | None:
    """Open a request under a retired key; return None for any other key.

    Such a request always gets the same reply, so receiver and replay are not checked.

    :raises SealRefused: it is malformed, or not authentic.
    """
    kind, key_id, sender, receiver, incarnation, request_id = _header(data)
    key = next((key for key in keys if key.key_id == key_id), None)
    if kind != _REQUEST or key is None:
        return None
    return Request(sender, receiver, key, incarnation, request_id, _open(key, data))


class Receiver:
    """Opens requests, each once. Thread-safe.

    :param node_id: this gateway.
    """

    def __init__(self, node_id: str) -> None:
        self.node_id = node_id
        self._lock = threading.Lock()
        self._begin()

    def _begin(self) -> None:
        self.incarnation = os.urandom(16)
        self._seen: set[bytes] = set()

    def open_request(self, data: bytes, keys: Sequence[Key]) -> Request:
        """Return a request that is authentic and new, or authentic and ``stale``.

        This proves only that the sender knows the cluster key. The caller checks membership.

        :raises SealRefused: it is neither.
        """
        kind, key_id, sender, receiver, incarnation, request_id = _header(data)
        if kind != _REQUEST:
            raise SealRefused(SealProblem.MALFORMED)
        if receiver != self.node_id or sender == self.node_id:
            raise SealRefused(SealProblem.STRANGER)
        key = next((key for key in keys if key.key_id == key_id), None)
        if key is None:
            raise SealRefused(SealProblem.UNKNOWN_KEY)
        payload = _open(key, data)
        with self._lock:
            stale = incarnation != self.incarnation
            if not stale:
                if request_id in self._seen:
                    raise SealRefused(SealProblem.REPLAY)
                self._seen.add(request_id)
                if len(self._seen) >= MAX_REMEMBERED:
                    self._begin()
        return Request(sender, receiver, key, incarnation, request_id, payload, stale)

    def seal_answer(self, request: Request, payload: bytes) -> bytes:
        """Return the sealed answer to a request."""
        return _seal(_ANSWER, request, request.receiver, request.sender, payload)

    def seal_challenge(self, request: Request) -> bytes:
        """Return the answer to a stale request: the present incarnation."""
        return _seal(_CHALLENGE, request, request.receiver, request.sender, self.incarnation)


def _seal(kind: int, request: Request, sender: str, receiver: str, payload: bytes) -> bytes:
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
    salt = os.urandom(16)  # two answers to one request share their header
    return header + salt + _cipher(request.key, header, salt).encrypt(_NONCE, payload, header)


def _open(key: Key, data: bytes) -> bytes:
    header, salt = data[: _HEADER.size], data[_HEADER.size : _HEADER.size + 16]
    try:
        return _cipher(key, header, salt).decrypt(_NONCE, data[_HEADER.size + 16 :], header)
    except InvalidTag:
        raise SealRefused(SealProblem.BAD_SIGNATURE) from None


def _cipher(key: Key, header: bytes, salt: bytes) -> ChaCha20Poly1305:
    info = b"hsmx-cluster sealed message\0" + header
    return ChaCha20Poly1305(HKDF(SHA256(), 32, salt=salt, info=info).derive(key.secret))


def _header(data: bytes) -> tuple[int, int, str, str, bytes, bytes]:
    if not _HEADER.size + 16 + _TAG <= len(data) <= MAX_MESSAGE:
        raise SealRefused(SealProblem.MALFORMED)
    magic, version, kind, key_id, sender, receiver, incarnation, request_id = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        raise SealRefused(SealProblem.MALFORMED)
    if version != VERSION:
        raise SealRefused(SealProblem.VERSION)
    return kind, key_id, sender.hex(), receiver.hex(), incarnation, request_id


@dataclass(frozen=True)
class Recipient:
    """The destination of a request, with routes and keys."""

    node_id: str
    http_port: int
    routes: tuple[PeerRoute, ...]
    keys: tuple[Key, ...]


class PeerRPC:
    """Asks the other agent, and answers it.

    :param post: sends bytes to the peer, see :func:`.http_client.post`.
    """

    def __init__(self, cluster: Cluster, post: http_client.Post = http_client.post) -> None:
        self._cluster = cluster
        self._post = post
        self._lock = threading.Lock()
        self._receiver: Receiver | None = None
        self._incarnations: dict[str, bytes] = {}
        self._handlers: dict[str, tuple[Handler, bool]] = {}
        self._answered: deque[tuple[bytes, str, bytes]] = deque(maxlen=ANSWERS_KEPT)  # request, from where, answer
        #: Refused sealed messages by reason.
        self.refused: Counter[SealProblem] = Counter()
        self.handle("expect", self._on_expect)

    def handle(self, verb: str, handler: Handler, strangers: bool = False) -> None:
        """Register the handler of a verb.

        :param strangers: also from a node that knows the cluster key but is not in the settings.
        """
        self._handlers[verb] = handler, strangers

    # -- asking -----------------------------------------------------------------------------------------------

    def peer(self, heads: Heads | None = None) -> Recipient:
        """Return the peer as a recipient.

        :param heads: the settings that name it; None: those in force.
        :raises RequestRefused: there is none.
        """
        cluster = self._cluster
        heads = heads or cluster.require_heads()
        settings = heads.applied.settings
        node_id = cluster.node_id
        peer = settings.peer_of(node_id)
        if peer is None:
            raise RequestRefused(
                Sentence("There is no other gateway in the cluster."),
                Sentence("Join the second gateway with a pairing code."),
            )
        facts = cluster.store.peer()
        http_port = facts.http_port if facts and facts.node_id == peer.node_id else cluster.config.http_port
        seen = cluster.heartbeat.snapshot()

        def routes(of: Settings) -> list[PeerRoute]:
            by_kind = routes_between(of, node_id, peer.node_id)
            return [by_kind[kind] for kind in cluster.best_first(by_kind, seen["paths"])]

        ways = routes(settings)
        if heads.there is not None:  # it takes requests from the link addresses of its own settings
            theirs = routes(heads.there.settings)
            switched = seen["peer"] and seen["peer"]["revision"] == heads.applied.number
            ways = [*ways, *theirs] if switched else [*theirs, *ways]
        return Recipient(peer.node_id, http_port, tuple(dict.fromkeys(ways)), cluster.store.keys())

    def ask(
        self,
        verb: str,
        timeout_s: float = 5.0,
        repeatable: bool = True,
        target: Recipient | None = None,
        **arguments: Any,
    ) -> Json:
        """Ask the other agent and return its result.

        :param repeatable: False for what must not be carried out twice.
        :raises PeerUnavailable: the peer is unreachable, or the reply is not authentic.
        :raises ClusterError: the peer's error.
        """
        target = target or self.peer()
        named = {"user": user.current()} if user.current() else {}
        payload = json.dumps(self._envelope({"verb": verb, "arguments": arguments, **named})).encode()
        answer = self._ask_sealed(target, payload, timeout_s, repeatable)
        try:
            data = read_json(answer)
            self._note(target.node_id, data)
            return result_from_dict(data)
        except (ValueError, AttributeError):
            raise PeerUnavailable(
                Sentence("The other gateway's answer cannot be read."),
                Sentence("Check that both gateways run the same version."),
            ) from None

    def announce(self, action: str) -> None:
        """Tell the other gateway who asks for a failover: the heartbeats that carry it out have no room for a name."""
        if user.current():
            with suppress(ClusterError):  # the failover matters more than the name
                self.ask("expect", ANNOUNCE_TIMEOUT_S, action=action)

    def _ask_sealed(self, target: Recipient, payload: bytes, timeout_s: float, repeatable: bool) -> bytes:
        key, own_id, path = target.keys[0], self._cluster.node_id, self._cluster.config.peer_path
        for _ in range(MAX_CHALLENGES + 1):
            incarnation = self._incarnations.get(target.node_id, NO_INCARNATION)
            sealed, request = seal_request(key, own_id, target.node_id, incarnation, payload)
            answer = self._post(target.routes, target.http_port, path, sealed, timeout_s, repeatable)
            try:
                return open_answer(answer, request)
            except StaleIncarnation as stale:
                self._incarnations = {target.node_id: stale.incarnation}
            except SealRefused as refused:
                self._count(refused.refusal)
                raise PeerUnavailable(
                    Sentence(
                        "The answer did not come from the other gateway (%(refusal)s).", refusal=refused.refusal.value
                    ),
                    Sentence("Check whether another machine has its address."),
                ) from None
        raise PeerUnavailable(
            Sentence("The other gateway's agent keeps restarting."),
            Sentence("Check the log on the other gateway: journalctl -u hsmx-cluster-agent"),
        )

    # -- answering --------------------------------------------------------------------------------------------

    def answer(self, data: bytes, address: str) -> bytes:
        """Return the sealed reply to a sealed request.

        A replaced gateway uses a retired key, and learns only that it was replaced. It answers no requests itself,
        because it cannot verify membership.

        :param address: the source address. It must be one of the peer's link addresses, except for the verb ``joined``.

        :raises RequestRefused: it is not a request of this cluster; nothing else is said.
        """
        store, foreign = self._cluster.store, self._cluster.foreign or self._cluster.replaced
        try:
            receiver = self._receiver_of(self._cluster.node_id)
            retired = open_retired(data, () if foreign else store.retired_keys())
            if retired is not None:
                self._count(SealProblem.RETIRED_KEY)
                return receiver.seal_answer(retired, json.dumps(_refused(Replaced())).encode())
            request = receiver.open_request(data, () if foreign else store.keys())
        except SealRefused as refused:
            if refused.refusal is SealProblem.REPLAY and (answer := self._lost_answer(data, address)):
                return answer
            self._count(refused.refusal)
            raise RequestRefused(Sentence("The message is not accepted.")) from None
        if request.stale:
            return receiver.seal_challenge(request)
        result = self._envelope(self._carry_out(request, address))
        answer = receiver.seal_answer(request, json.dumps(with_keys(result)).encode())
        self._answered.append((data, address, answer))
        return answer

    def _lost_answer(self, data: bytes, address: str) -> bytes | None:
        """Return the answer to a request that has come over another link before. Nothing is carried out twice."""
        if not self._cluster.is_peer_address(address, loopback=False):
            return None
        return next((answer for asked, by, answer in list(self._answered) if asked == data and by != address), None)

    def _carry_out(self, request: Request, address: str) -> Json:
        try:
            data = read_json(request.payload)
            verb, arguments = data["verb"], data["arguments"]
            handler, strangers = self._handlers[verb]
            if not isinstance(arguments, dict):
                raise TypeError("arguments")
        except (ValueError, KeyError, TypeError):
            return _refused(RequestRefused(NOT_UNDERSTOOD, Sentence("Upgrade the other gateway.")))
        try:
            if not self._is_member(request.sender):
                if not strangers:
                    self._count(SealProblem.STRANGER)
                    raise RequestRefused(
                        Sentence("The requesting gateway is not in this cluster."), Sentence("Join the cluster again.")
                    )
            elif not strangers and not self._cluster.is_peer_address(address):
                self._count(SealProblem.STRANGER)
                raise RequestRefused(
                    Sentence("The request came from an address that is not the other gateway's."),
                    Sentence("Ask from one of its link addresses."),
                )
            else:
                self._note(request.sender, data)
            with user.acting(data.get("user")):
                return {"ok": True, "result": handler(request.sender, arguments)}
        except ClusterError as error:
            return _refused(error)
        except Exception:
            log.exception("Request %s of the other gateway failed", verb)
            return _refused(
                RequestRefused(
                    Sentence("The other gateway failed to carry out the request."),
                    Sentence("Check the log on the other gateway: journalctl -u hsmx-cluster-agent"),
                )
            )

    def _on_expect(self, _sender: str, arguments: Json) -> Json:
        self._cluster.store.attribution.expect(str(arguments.get("action")))
        return {}

    def _is_member(self, node_id: str) -> bool:
        heads = self._cluster.heads()
        return heads is not None and any(node.node_id == node_id for node in heads.applied.settings.nodes)

    def _receiver_of(self, node_id: str) -> Receiver:
        with self._lock:
            if self._receiver is None or self._receiver.node_id != node_id:
                self._receiver = Receiver(node_id)
            return self._receiver

    def _count(self, refusal: SealProblem) -> None:
        if not self.refused[refusal]:
            log.info("Refused a peer message: %s (further ones are only counted)", refusal.value)
        self.refused[refusal] += 1

    # -- message metadata -------------------------------------------------------------------------------------

    def _envelope(self, content: Json) -> Json:
        return {**content, "facts": self._cluster.peer_facts_of_self().__dict__, "role": self._cluster.role()}

    def _note(self, sender: str, data: Json) -> None:
        """Store the facts that the peer sends with each message."""
        facts = peer_facts(data.get("facts"))
        if facts is not None and facts.node_id == sender and self._is_member(sender):
            self._cluster.store.note_peer(facts)


def peer_facts(data: Any) -> PeerFacts | None:
    """Return facts from their dict form, None if they are malformed."""
    try:
        return read(PeerFacts, data)
    except ValueError:
        return None


def _refused(error: ClusterError) -> Json:
    return {"ok": False, "error": error.as_dict()}
