"""What anybody can post to the pairing endpoint while a code lives."""

import base64
from collections.abc import Hashable

from flask_hsmx_cluster.membership import pairing
from flask_hsmx_cluster.membership.invitation import InvitationManager
from flask_hsmx_cluster.membership.pairing import MAX_SESSIONS
from tests.unit.gateways import make_single_node_settings

from ..pair import EVENTS, FuzzPair
from ..target import InvariantViolated, Target


class FuzzTarget(Target):
    name = "pairing_message"
    longest = 2048
    words = (b"HSMp\1\1", b"HSMp\1\3", bytes(32), bytes(4))

    def __init__(self) -> None:
        self._system = FuzzPair(formed=False)
        self._begin()

    def _begin(self) -> None:
        self._system.world.a.service.create(make_single_node_settings())

    def seeds(self) -> list[bytes]:
        joiner = pairing.JoiningPairingClient("bb" * 16, pairing.code_hash(pairing.generate_pairing_code()))
        hello = joiner.hello()
        joiner.complete_key_exchange(self._answer(hello))
        return [hello, joiner.request(b"{}")]

    def _answer(self, data: bytes) -> bytes:
        return base64.b64decode(self._system.world.a.service.pair(base64.b64encode(data).decode())["message"])

    def take(self, data: bytes) -> bool:
        kind = self._answer(data)[5]
        if kind == 4:
            raise InvariantViolated("somebody without the code was answered")
        return kind != 5

    def state(self) -> Hashable:
        # The first wrong code is recorded: that much may change.
        return self._system.stored(*EVENTS)

    def check_bounds(self) -> None:
        offerer = self._system.world.a.agent.get(InvitationManager)._offerer
        if offerer is not None and len(offerer._sessions) > MAX_SESSIONS:
            raise InvariantViolated("joiners fill the memory")

    def close(self) -> None:
        self._system.close()
