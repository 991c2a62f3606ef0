"""What a taken gateway asks: anything, sealed with the cluster's key, from the right address."""

import json
from collections.abc import Hashable
from typing import Any

from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE

from ..pair import EVENTS, FuzzPair, record_conversation
from ..target import InvariantViolated, Target, line

#: Its facts are noted whatever it asks for, and some refusals are recorded.
_MUTABLE_TABLES = ("peer", *EVENTS)


class FuzzTarget(Target):
    name = "peer_request"
    longest = 256 * 1024
    is_json = True

    def __init__(self) -> None:
        self._system = FuzzPair()
        verbs = self._system.world.a.agent.rpc.handlers._declarations
        self.words = (*(verb.encode() for verb in verbs), b"arguments", b"facts", b"@A", b"@B", b"@HEAD")

    def seeds(self) -> list[bytes]:
        messages = [
            self._system.with_placeholders(line(message)) for verb, message in record_conversation(self._system) if verb
        ]
        self._system.renew()
        return list(dict.fromkeys(messages))

    def take(self, data: bytes) -> bool:
        answer: Any = self._system.ask_a(self._system.signed(self._system.without_placeholders(data)))
        if len(json.dumps(answer)) > MAX_MESSAGE:
            raise InvariantViolated("the answer is longer than a message may be")
        return bool(answer["ok"])

    def state(self) -> Hashable:
        return self._system.stored(*_MUTABLE_TABLES)

    def check_bounds(self) -> None:
        self._system.check_bounds()

    def renew(self) -> None:
        self._system.renew()

    def close(self) -> None:
        self._system.close()
