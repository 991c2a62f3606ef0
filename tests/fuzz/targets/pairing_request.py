"""What a gateway asks that knows the pairing code: its owner may be hostile, or the code overheard."""

import base64
import json
from collections.abc import Hashable
from typing import Any

from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import PairingFailed
from flask_hsmx_cluster.membership import pairing
from flask_hsmx_cluster.membership.introduction import describe_this_gateway
from flask_hsmx_cluster.membership.invitation import InvitationManager
from tests.unit.gateways import ENDS_OF_B, make_single_node_settings
from tests.unit.replication.database_world import SCOPE

from ..pair import EVENTS, FuzzPair
from ..target import InvariantViolated, Target, line


class FuzzTarget(Target):
    name = "pairing_request"
    longest = 64 * 1024
    is_json = True
    words = (
        b"introduce",
        b"inventory",
        b"survey",
        b"layouts",
        b"echo",
        b"echo_result",
        b"propose",
        b"commit",
        b"abort",
        b"verb",
        b"arguments",
        b"@B",
        b"@A",
        b"facts",
        b"ends",
        b"digest",
    )

    def __init__(self) -> None:
        self._system = FuzzPair(formed=False)
        self._begin()

    def _begin(self) -> None:
        self._code = self._system.world.a.service.create(make_single_node_settings())["code"]
        self._introduction = line(
            {"verb": "introduce", "arguments": {"facts": self._facts(), "ends": ENDS_OF_B}},
        )
        self._joiner: pairing.JoiningPairingClient | None = None

    def _facts(self) -> object:
        gateway = self._system.world.b
        return write(describe_this_gateway(gateway.agent.cluster, gateway.heartbeat, gateway.config))

    def seeds(self) -> list[bytes]:
        database = self._system.replicators["B"].told(SCOPE)
        requests: list[tuple[str, dict[str, Any]]] = [
            ("survey", {"database": database}),
            ("survey", {"database": None}),
            ("inventory", {}),
            ("propose", {}),
            ("abort", {}),
            ("layouts", {"names": ["public.voucher"]}),
            ("echo", {"token": "5" * 64}),
            ("echo_result", {}),
            ("commit", {"digest": "@PREPARED"}),
        ]
        messages = [self._introduction, *(line({"verb": verb, "arguments": arguments}) for verb, arguments in requests)]
        return [self._system.with_placeholders(message) for message in messages]

    def _ask(self, payload: bytes) -> bytes:
        if self._joiner is None or self._joiner._require_channel().count >= pairing.MAX_REQUESTS - 1:
            self._joiner = pairing.JoiningPairingClient(self._system.ids[1], pairing.code_hash(self._code))
            self._joiner.complete_key_exchange(self._post(self._joiner.hello()))
            self._joiner.on_answer(self._post(self._joiner.request(self._introduction)))
        return self._joiner.on_answer(self._post(self._joiner.request(payload)))

    def _post(self, data: bytes) -> bytes:
        return base64.b64decode(self._system.world.a.service.pair(base64.b64encode(data).decode())["message"])

    def take(self, data: bytes) -> bool:
        try:
            answer = self._ask(self._system.without_placeholders(data))
        except PairingFailed:  # too long for a message
            self._joiner = None
            return False
        if len(answer) + 100 > MAX_MESSAGE:
            raise InvariantViolated("the answer is longer than a message may be")
        return bool(json.loads(answer)["ok"])

    def state(self) -> Hashable:
        return self._system.stored("pairing", *EVENTS)

    def check_bounds(self) -> None:
        self._system.check_bounds()
        offerer = self._system.world.a.agent.get(InvitationManager)._offerer
        if offerer is not None and len(offerer._sessions) > pairing.MAX_SESSIONS:
            raise InvariantViolated("joiners fill the memory")

    def renew(self) -> None:
        self._system.renew()
        self._begin()

    def close(self) -> None:
        self._system.close()
