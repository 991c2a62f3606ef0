"""What anybody can post to the endpoint of the other gateway: sealed, they say."""

import base64
from collections.abc import Hashable

from flask_hsmx_cluster.core.rpc.envelope import MAX_REMEMBERED, NO_INCARNATION, seal_request
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.errors import RequestRefused

from ..pair import ADDRESS_OF, FuzzPair
from ..target import InvariantViolated, Target


class FuzzTarget(Target):
    name = "peer_message"
    longest = 2048

    def __init__(self) -> None:
        self._system = FuzzPair()
        own, other = self._system.ids
        self._system.sealed(b"{}")  # makes what remembers messages: no change to blame the first one for
        self.words = (b"HSMs\1\1\2", bytes.fromhex(own), bytes.fromhex(other), bytes(16))

    def seeds(self) -> list[bytes]:
        own, other = self._system.ids
        payload = b'{"verb": "hello", "arguments": {}}'
        return [seal_request(Key(number, b"o" * 32), other, own, NO_INCARNATION, payload)[0] for number in (1, 2)] + [
            self._system.sealed(payload)[:-1]
        ]

    def take(self, data: bytes) -> bool:
        try:
            self._system.world.a.service.peer(base64.b64encode(data).decode(), ADDRESS_OF["B"])
        except RequestRefused:
            return False
        raise InvariantViolated("what was not sealed with the cluster's key was answered")

    def state(self) -> Hashable:
        receiver = self._system.world.a.agent.rpc._receiver
        return self._system.stored(), receiver and (receiver.incarnation, len(receiver._seen))

    def check_bounds(self) -> None:
        receiver = self._system.world.a.agent.rpc._receiver
        if receiver is not None and len(receiver._seen) > MAX_REMEMBERED:
            raise InvariantViolated("requests fill the memory")

    def close(self) -> None:
        self._system.close()
