"""The real agent of a simulated gateway, behind a real control socket."""

from __future__ import annotations

import json
from typing import Any

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.site import build_settings, describe_end

Json = dict[str, Any]


class RealAgent:
    """Gateway A of a pair that has no database and no hooks, so that it depends on no test's app.

    :ivar calls: the requests of the present test.
    :ivar is_untouched: no test has changed the pair, so the next one may use it.
    """

    __slots__ = ("_pair", "calls", "is_untouched")

    def __init__(self, formed: bool) -> None:
        app = Flask("firmware")
        app.config["HSMX_CLUSTER_FIRMWARE_VERSION"] = "5.2.03"
        HSMXCluster(app, allow_unprotected=True)
        self._pair = SimulatedPair(app, formed=False)
        if formed:
            settings = build_settings()
            settings["virtual_ips"] = [describe_end("lan", 100)]
            settings["links"].append({"kind": "backup", "ends": {"self": describe_end("backup", 1)}})
            settings["advanced"] = {"references": ["10.0.0.254"]}
            self._pair.form(settings)
        self.calls: list[tuple[str, Json]] = []
        self.is_untouched = True

    @property
    def pair(self) -> SimulatedPair:
        self.is_untouched = False
        return self._pair

    @property
    def role(self) -> str:
        return self._pair.a.role

    @property
    def settings(self) -> Json | None:
        return self._pair.a.call("settings")["settings"]

    def answer(self, line: bytes) -> bytes:
        request = json.loads(line)
        self.calls.append((request["verb"], request["arguments"]))
        if VERBS[request["verb"]].changes or VERBS[request["verb"]].relayed:
            self.is_untouched = False
        self._pair.wait(self._pair.request_s)
        machine = self._pair.a.machine
        with machine.scheduler.enter():
            return machine.ask_agent(line, VERBS[request["verb"]].timeout_s)

    def close(self) -> None:
        self._pair.close()
