"""What a gateway answers that showed a pairing code: whoever types it in may have been given another one's."""

import json
from typing import Any
from unittest import mock

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.membership import pairing
from tests.unit.gateways import ENDS_OF_B, make_single_node_settings

from ..pair import EVENTS, FuzzPair
from ..target import InvariantViolated, Target, line

_MUTABLE_TABLES = EVENTS


class FuzzTarget(Target):
    name = "pairing_answer"
    longest = 64 * 1024
    is_json = True
    words = (b"ok", b"result", b"error", b"settings", b"revision", b"keys", b"facts", b"heard", b"@A", b"@B")

    def __init__(self) -> None:
        self._system = FuzzPair(formed=False)
        self._step = -1
        self._answer = b""
        self._heard: list[bytes] = []

    def _join(self) -> None:
        code = self._system.world.a.service.create(make_single_node_settings())["code"]
        self._number = -1
        on_answer = pairing.JoiningPairingClient.on_answer

        def answered(joiner: Any, data: bytes) -> bytes:
            true = on_answer(joiner, data)
            self._number += 1
            self._heard.append(true)
            return self._answer if self._number == self._step else true

        with mock.patch.object(pairing.JoiningPairingClient, "on_answer", answered):
            self._system.world.b.service.join("10.9.0.1", code, ENDS_OF_B)

    def seeds(self) -> list[bytes]:
        self._step = -1
        self._heard = []
        self._join()
        heard = list(self._heard)
        self.renew()
        return [
            self._system.with_placeholders(line({"step": number, "answer": json.loads(answer)}))
            for number, answer in enumerate(heard)
        ]

    def take(self, data: bytes) -> bool:
        data, self._step = self._system.without_placeholders(data), len(data) % 6
        try:
            fuzz_input = json.loads(data)
            self._step = int(fuzz_input["step"]) % 6
            self._answer = json.dumps(fuzz_input["answer"]).encode()
        except ValueError, KeyError, TypeError, OverflowError, RecursionError:
            self._answer = data
        before = self._system.stored(*_MUTABLE_TABLES, gateway="B")
        try:
            self._join()
        except ClusterError:
            store = self._system.world.b.store
            if store.joining() is None and self._system.stored(*_MUTABLE_TABLES, gateway="B") != before:
                raise InvariantViolated("a join that was refused has changed something") from None
        self.renew()  # the gateway with the code has been changed in any case
        return True

    def renew(self) -> None:
        self._system.renew()

    def close(self) -> None:
        self._system.close()
