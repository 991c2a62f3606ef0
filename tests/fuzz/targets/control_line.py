"""Lines on the control socket: of the web app's user, should the web app be taken."""

import json
from collections.abc import Hashable
from typing import Any

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core.node import control_server
from flask_hsmx_cluster.core.node.control_server import ControlServer
from flask_hsmx_cluster.core.rpc.client import MAX_LINE
from flask_hsmx_cluster.core.store.store import PeerInfo
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.interfaces.manager import InterfaceManager
from flask_hsmx_cluster.upgrade.manager import UpgradeHandlers
from tests.unit.gateways import ENDS_OF_B

from ..pair import EVENTS, FuzzPair
from ..target import InvariantViolated, Target, line

_SAMPLES: dict[str, Any] = {
    "limit": 10,
    "before": 5,
    "peers": ["10.9.0.2"],
    "tables": [["public", "voucher"]],
    "base_revision": 2,
    "address": "10.9.0.2",
    "ends": ENDS_OF_B,
    "code": "7KQM-2XWP-9RTC-4HVN-0000",
    "force": True,
    "on": True,
    "duration_s": 600,
    "name": "isp",
    "connect": True,
    "kind": "certificate",
    "tree": "portal",
    "cookie": "session",
    "hashes": ["00"],
    "won": ["lock:/run/jobs"],
    "own": [],
    "has_vacancy": True,
    "loaded_at": 1.0,
    "step": "end",
    "ticket": "ab" * 16,
    "in_place": False,
    "on_peer": True,
    "leads": False,
    "is_fresh": True,
    "gateway": "B",
    "names": ["public.plate"],
    "answer": "shared",
    "is_asked": False,
    "digest": "",
    "scope": '{"tables": [{"schema": "public", "table": "plate", "kind": "shared"}]}',
    "files": '{"trees": [{"name": "photos", "path": "/srv/missing/photos"}]}',
    "restarts_agent": True,
    "models": [{"schema": "public", "table": "voucher", "columns": ["id"]}],
    "after": 0,
    "node": "@B",
    "table": "public.voucher",
    "state": "kept",
    "batch": "0" * 32,
    "whole": False,
    "row_id": 1,
    "row": 0,
    "transaction": 0,
    "grouped": True,
    "which": "key",
    "column": "id",
    "offset": 0,
    "ids": [1],
    "overwrite": True,
    "seen": "",
    "action": "discard",
    "upto": 2,
    "keep": "mine",
    "message": "SFNNcw==",
    "by": "night manager",
    "within_s": 15,
    "span": "day",
    "id": "",
    "part": "versions",
    "peer": False,
    "revision": 2,
    "confirm_within_s": 60,
    "dry_run": False,
    "fail_back": True,
    "day": "monday",
    "time": "04:00",
    "zone": "UTC",
    "why": "The data is behind.",
    "remedy": "Try again.",
    "resumes": True,
    "only_probes": False,
    "outdated": {"billing.service": [7]},
    "fingerprints": {"own": "b", "common": "a", "followed": ""},
}


class FuzzTarget(Target):
    name = "control_line"
    longest = 256 * 1024
    is_json = True
    words = (b"verb", b"arguments", b"@A", b"@B", *(verb.encode() for verb in VERBS))

    def __init__(self) -> None:
        self._system = FuzzPair()
        self._attach()

    def _attach(self) -> None:
        agent = self._system.world.a.agent
        self._server = ControlServer(agent.config, agent.control)
        # What answers or does not is another target's business, and waiting for it costs executions.
        agent.get(InterfaceManager).watch = lambda: ""  # type: ignore[method-assign]
        agent.get(UpgradeHandlers).probe = lambda *_: False
        peer_info = self._system.world.a.store.peer()
        assert isinstance(peer_info, PeerInfo)

    def seeds(self) -> list[bytes]:
        settings = self._system.world.a.service.settings()["settings"]
        samples = {**_SAMPLES, "settings": {**settings, "advanced": {**settings["advanced"], "heartbeat_ms": 200}}}
        return [
            self._system.with_placeholders(
                line({"verb": verb.name, "arguments": {name: samples[name] for name in verb.arguments}})
            )
            for verb in VERBS.values()
        ]

    def take(self, data: bytes) -> bool:
        try:
            verb, arguments, _user = control_server._parse_request(self._system.without_placeholders(data))
            answer = self._server._dispatch(self._system.world.a.agent.control.read(verb, arguments))
        except ClusterError as error:
            answer = error.as_dict()
            taken = False
        else:
            taken = True
        if len(json.dumps(answer)) > MAX_LINE:
            raise InvariantViolated("the answer does not fit into a line")
        return taken

    def state(self) -> Hashable:
        # A change that the other gateway refuses is prepared and dropped, and what was drawn meanwhile is recorded.
        return self._system.stored("peer", *EVENTS, "pairing")

    def check_bounds(self) -> None:
        self._system.check_bounds()

    def renew(self) -> None:
        self._system.renew()
        self._attach()

    def close(self) -> None:
        self._system.close()
