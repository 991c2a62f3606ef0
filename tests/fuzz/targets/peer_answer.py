"""What a taken gateway answers: anything, sealed with the cluster's key, to each thing that this one asks."""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable, Sequence
from typing import Any

from flask_hsmx_cluster.control import MAX_LINE
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.files.manager import FilesManager
from flask_hsmx_cluster.firewall.manager import FirewallManager
from flask_hsmx_cluster.notify.manager import NotifyManager
from flask_hsmx_cluster.replication.manager import ReplicationManager
from flask_hsmx_cluster.replication.quarantine.manager import QuarantineManager
from flask_hsmx_cluster.settings.sync import SettingsSync

from ..pair import EVENTS, FuzzPair, conversation
from ..target import Broken, Target, line


class Fuzzed(Target):
    name = "peer_answer"
    longest = 256 * 1024
    is_json = True
    words = (b"ok", b"result", b"error", b"code", b"conflict", b"findings", b"message", b"@A", b"@B", b"@HEAD")

    def __init__(self) -> None:
        self._of = FuzzPair()
        self._answer = b""
        self._attach()

    def _attach(self) -> None:
        world = self._of.world

        def post(
            routes: Sequence[PeerRoute], port: int, path: str, body: bytes, timeout_s: float, repeatable: bool = True
        ) -> bytes:
            return self._of.sealed_answer(body, self._answer)

        world.a.agent.rpc._post = post
        service = world.a.service
        other = self._of.ids[1]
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
            replication.follow,
            replication.sync_with_peer,
            replication.choose_link,
            lambda: service.leave(force=True),
            agent.get(NotifyManager).poll,
            files.run_full_pass,
            files._refresh_credentials,
            files.compare,
        ]

    def _deliver(self) -> object:
        self._of.world.a.agent.get(SettingsSync)._peer_differs = True
        return self._of.world.a.agent.get(SettingsSync).deliver()

    def _edited(self) -> tuple[Any, int]:
        held = self._of.world.a.service.settings()
        held["settings"]["advanced"]["heartbeat_ms"] = 200
        return held["settings"], held["revision"]

    def seeds(self) -> list[bytes]:
        answers = [message for verb, message in conversation(self._of) if not verb]
        self.renew()
        found = [line({"call": number, "answer": answers[number % len(answers)]}) for number in range(len(self._calls))]
        found += [line({"call": number, "answer": message}) for number, message in enumerate(answers)]
        return list(dict.fromkeys(self._of.generic(one) for one in found))

    def take(self, data: bytes) -> bool:
        data, number = self._of.specific(data), len(data)
        try:
            told = json.loads(data)
            number = int(told["call"])
            self._answer = self._of.signed(json.dumps(told["answer"]).encode())
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
            self._answer = data
        try:
            found = self._calls[number % len(self._calls)]()
            found = list(found) if hasattr(found, "__next__") else found
        except ClusterError as error:
            found = error.as_dict()
            refused = True
        else:
            refused = False
        if len(json.dumps(found, default=vars)) > MAX_LINE:
            raise Broken("the answer does not fit into a line of the control socket")
        return not refused

    def state(self) -> Hashable:
        return self._of.stored("peer", *EVENTS)

    def check_bounds(self) -> None:
        self._of.check_bounds()

    def renew(self) -> None:
        self._of.renew()
        self._attach()

    def close(self) -> None:
        self._of.close()
