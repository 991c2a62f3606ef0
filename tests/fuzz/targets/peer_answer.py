"""What a taken gateway answers: anything, sealed with the cluster's key, to each thing that this one asks."""

import json
from collections.abc import Callable, Hashable, Sequence
from typing import Any

from flask_hsmx_cluster.core.rpc.client import MAX_LINE
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.files.manager import FilesManager
from flask_hsmx_cluster.firewall.manager import FirewallManager
from flask_hsmx_cluster.notify.manager import NotifyManager
from flask_hsmx_cluster.quarantine.manager import QuarantineManager
from flask_hsmx_cluster.replication.in_agent.manager import ReplicationManager
from flask_hsmx_cluster.settings.sync import SettingsSync

from ..pair import EVENTS, FuzzPair, record_conversation
from ..target import InvariantViolated, Target, line


class FuzzTarget(Target):
    name = "peer_answer"
    longest = 256 * 1024
    is_json = True
    words = (b"ok", b"result", b"error", b"code", b"conflict", b"findings", b"message", b"@A", b"@B", b"@HEAD")

    def __init__(self) -> None:
        self._system = FuzzPair()
        self._answer = b""
        self._attach()

    def _attach(self) -> None:
        world = self._system.world

        def post(
            routes: Sequence[PeerRoute], port: int, path: str, body: bytes, timeout_s: float, repeatable: bool = True
        ) -> bytes:
            return self._system.seal_answer_of_b(body, self._answer)

        world.a.agent.rpc._post = post
        service = world.a.service
        other = self._system.ids[1]
        agent = world.a.agent
        replication = agent.get(ReplicationManager)
        files = agent.get(FilesManager)
        self._calls: list[Callable[[], Any]] = [
            service.peer_ports,
            self._deliver,
            lambda: service.propose(*self._edited()),
            agent.get(FirewallManager)._check_ports,
            service.renewal_look,
            lambda: service.renewal_begin("certificate"),
            service.verify,
            service.verified,
            lambda: service.quarantine(node=other),
            lambda: service.quarantine(node=other, whole=True),
            lambda: service.quarantine_row(1, node=other),
            lambda: service.quarantine_value(1, "key", "id", offset=0, node=other),
            lambda: service.discard([1], node=other),
            lambda: service.reapply(1, node=other),
            lambda: service.swept(node=other),
            lambda: service.sweep("discard", ids=[1], node=other),
            lambda: service.aside(node=other),
            lambda: service.aside_delete("x", node=other),
            agent.get(QuarantineManager).poll_peer,
            replication.follower.follow,
            replication.exchange.exchange_alarms_and_scope_with_peer,
            replication.follower.choose_replication_link,
            lambda: service.leave(force=True),
            agent.get(NotifyManager).poll,
            files.comparer.run_full_sync,
            files._keys.refresh,
            files.comparer.compare,
        ]

    def _deliver(self) -> object:
        self._system.world.a.agent.get(SettingsSync)._peer_differs = True
        return self._system.world.a.agent.get(SettingsSync).deliver()

    def _edited(self) -> tuple[Any, int]:
        current = self._system.world.a.service.settings()
        current["settings"]["advanced"]["heartbeat_ms"] = 200
        return current["settings"], current["revision"]

    def seeds(self) -> list[bytes]:
        answers = [message for verb, message in record_conversation(self._system) if not verb]
        self.renew()
        messages = [
            line({"call": number, "answer": answers[number % len(answers)]}) for number in range(len(self._calls))
        ]
        messages += [line({"call": number, "answer": message}) for number, message in enumerate(answers)]
        return list(dict.fromkeys(self._system.with_placeholders(seed) for seed in messages))

    def take(self, data: bytes) -> bool:
        data, number = self._system.without_placeholders(data), len(data)
        try:
            fuzz_input = json.loads(data)
            number = int(fuzz_input["call"])
            self._answer = self._system.signed(json.dumps(fuzz_input["answer"]).encode())
        except ValueError, KeyError, TypeError, OverflowError, RecursionError:
            self._answer = data
        try:
            result = self._calls[number % len(self._calls)]()
            result = list(result) if hasattr(result, "__next__") else result
        except ClusterError as error:
            result = error.as_dict()
            refused = True
        else:
            refused = False
        if len(json.dumps(result, default=vars)) > MAX_LINE:
            raise InvariantViolated("the answer does not fit into a line of the control socket")
        return not refused

    def state(self) -> Hashable:
        return self._system.stored("peer", *EVENTS)

    def check_bounds(self) -> None:
        self._system.check_bounds()

    def renew(self) -> None:
        self._system.renew()
        self._attach()

    def close(self) -> None:
        self._system.close()
