"""The real agent of a simulated gateway, behind a real control socket."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.site import build_settings, describe_end

Json = dict[str, Any]
#: Takes two standalone gateways to the state that a test needs.
Scene = Callable[[SimulatedPair], None]


def _build_settings() -> Json:
    settings = build_settings()
    settings["virtual_ips"] = [describe_end("lan", 100)]
    settings["links"].append({"kind": "backup", "ends": {"self": describe_end("backup", 1)}})
    settings["advanced"] = {"references": ["10.0.0.254"]}
    return settings


def stay_standalone(_pair: SimulatedPair) -> None:
    """The gateways begin without a cluster."""


def create_cluster(pair: SimulatedPair) -> None:
    pair.a.call("create", settings=_build_settings())
    pair.wait_until(lambda: pair.a.role == "active")


def form_pair(pair: SimulatedPair) -> None:
    pair.form(_build_settings())


def make_passive(pair: SimulatedPair) -> None:
    settings = _build_settings()
    settings["virtual_ips"].append({"address": "2001:db8::5/64", "port": "lan0", "off_subnet": True})
    pair.form(settings)
    pair.a.make_passive()


def power_peer_off(pair: SimulatedPair) -> None:
    form_pair(pair)
    pair.b.power_off()


def cut_sync_link(pair: SimulatedPair) -> None:
    form_pair(pair)
    pair.cut("sync")


class RealAgent:
    """Gateway A of a pair that has no database and no hooks, so that it depends on no test's app.

    :ivar calls: the requests of the present test.
    :ivar changes: the verbs that may have changed the pair, and ``pair`` if a test has had direct access.
    """

    __slots__ = ("_first_settings", "_pair", "calls", "changes")

    def __init__(self, scene: Scene) -> None:
        app = Flask("firmware")
        app.config["HSMX_CLUSTER_FIRMWARE_VERSION"] = "5.2.03"
        HSMXCluster(app, allow_unprotected=True)
        self._pair = SimulatedPair(app, formed=False)
        scene(self._pair)
        self._first_settings = self.settings
        self.calls: list[tuple[str, Json]] = []
        self.changes: set[str] = set()

    @property
    def pair(self) -> SimulatedPair:
        self.changes.add("pair")
        return self._pair

    @property
    def role(self) -> str:
        return self._pair.a.role

    @property
    def settings(self) -> Json | None:
        return self.call("settings")["settings"]

    @property
    def revision(self) -> int:
        return self.call("settings")["revision"]

    @property
    def node_id(self) -> str:
        return self.call("settings")["node_id"]

    @property
    def peer_id(self) -> str:
        return self.call("status")["peer"]["id"]

    def call(self, verb: str, **arguments: object) -> Json:
        """Send a request past the app, and leave it out of ``calls``."""
        self._note(verb)
        return self._pair.a.call(verb, **arguments)

    def save(self, **keys: object) -> None:
        """Replace keys of the settings."""
        self.call("propose", settings={**self.settings, **keys}, base_revision=self.revision)

    def undo(self) -> None:
        """Undo maintenance, failovers and saved settings. That counts only if the pair is as well as before."""
        if not self.changes or self.changes - {"maintenance", "failover", "propose"}:
            return
        if "maintenance" in self.changes:
            self.call("maintenance", on=False)
        if self.settings != self._first_settings:
            self.call("propose", settings=self._first_settings, base_revision=self.revision)
        if self.changes != {"propose"}:
            self._pair.reset()
        if all(_is_well(gateway.status()) for gateway in self._pair.gateways):
            self.changes.clear()

    def answer(self, line: bytes) -> bytes:
        request = json.loads(line)
        self.calls.append((request["verb"], request["arguments"]))
        self._note(request["verb"])
        self._pair.wait(self._pair.request_s)
        machine = self._pair.a.machine
        with machine.scheduler.enter():
            return machine.ask_agent(line, VERBS[request["verb"]].timeout_s)

    def close(self) -> None:
        self._pair.close()

    def _note(self, verb: str) -> None:
        if VERBS[verb].changes or VERBS[verb].relayed:
            self.changes.add(verb)


def _is_well(status: Json) -> bool:
    is_settled = not any(status["cluster"][key] for key in ("pending", "conflict", "unconfirmed", "reverted"))
    return is_settled and status["readiness"]["ready"] and not status["alarms"]
