"""Datagrams as anybody on the link can send them: without the key."""

from collections.abc import Hashable

from flask_hsmx_cluster.core.heartbeat.datagram import MAX_SIZE, Codec, EvictionNotice

from ..target import InvariantViolated, Target
from .heartbeats import BEAT, CLUSTER, KEY, RETIRED, TAGS, A, B, Heartbeats, _SequentialChallenges


class FuzzTarget(Target):
    name = "datagram"
    longest = MAX_SIZE + 64
    words = (b"HX\1\1", CLUSTER, A, B, b"incarn-B", b"incarn-A", bytes(8), b"\xff" * 8)

    def __init__(self) -> None:
        self._system = Heartbeats()
        self._system.greet()
        self._clock = self._system.clock()
        self._clock.__enter__()

    def seeds(self) -> list[bytes]:
        # Of a former key and of a former incarnation: nothing that can be recorded is believed.
        datagrams = []
        for node, incarnation, key_id, key in (
            (B, b"incarn-B", 1, RETIRED),
            (B, b"incarn-B", 2, RETIRED),
            (B, b"before-B", 1, KEY),
            (A, b"before-A", 1, KEY),
        ):
            codec = Codec(CLUSTER, node, A, {key_id: key}, key_id, incarnation, _SequentialChallenges())
            datagrams += [codec.encode(BEAT, tag, 1.0) for tag in TAGS.values()]
        answer = EvictionNotice(CLUSTER, {}, {2: RETIRED}).answer(datagrams[2], "sync", 1.0)
        assert answer is not None
        return [*datagrams, answer]

    def take(self, data: bytes) -> bool:
        self._system.now += 0.001
        return self._system.hear(data)

    def state(self) -> Hashable:
        # An unknown incarnation's challenge is answered once it is signed: that much of a path may change.
        paths, *others = self._system.state()
        return (tuple((tag, heard) for tag, heard, _response in paths), *others)

    def check_bounds(self) -> None:
        if len(self._system.codec._paths) > 2 or any(
            len(path.sent) > 64 for path in self._system.codec._paths.values()
        ):
            raise InvariantViolated("the codec remembers more than it should")

    def close(self) -> None:
        self._clock.__exit__(None, None, None)
