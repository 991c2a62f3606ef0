"""The real agent of a simulated gateway, behind a real control socket. A test may dictate single replies."""

import atexit
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any
from unittest import mock
from uuid import UUID

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core.health.verdict import judge
from flask_hsmx_cluster.core.i18n.sentence import add_translation_keys
from flask_hsmx_cluster.core.rpc.client import result_from_dict
from flask_hsmx_cluster.core.rpc.request import ControlRequest
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.status.next_step import next_step
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.machine.loader import load
from flask_hsmx_cluster.testing.site import build_settings, describe_end

from .control_socket import listen
from .database import Database

OWN_ID = "a" * 32
PEER_ID = "b" * 32
Json = dict[str, Any]
#: Takes two standalone gateways to the state that a test needs.
Scene = Callable[[SimulatedPair], None]
#: A result, an error, or a function of the request's arguments that returns the one or raises the other.
Reply = Json | ClusterError | Callable[..., Json]
_REQUESTS = {request.wire_name: request for request in ControlRequest.__subclasses__()}
#: What :meth:`RealAgent.undo` can undo.
_REVERSIBLE = {"maintenance", "failover", "propose", "confirm_settings", "quarantine", "discard", "reapply", "sweep"}


def _build_settings(host: int = 1) -> Json:
    settings = build_settings()
    settings["virtual_ips"] = [describe_end("lan", 100)]
    settings["links"] = [{"kind": kind, "ends": {"self": describe_end(kind, host)}} for kind in ("sync", "backup")]
    settings["advanced"] = {"references": ["10.0.0.254"]}
    return settings


def stay_standalone(_pair: SimulatedPair) -> None:
    """The gateways begin without a cluster."""


def create_cluster(pair: SimulatedPair) -> None:
    pair.a.call("create", settings=_build_settings())
    pair.wait_until(lambda: pair.a.role == "active")


def create_cluster_on_peer(pair: SimulatedPair) -> None:
    pair.b.call("create", settings=_build_settings(2))
    pair.wait_until(lambda: pair.b.role == "active")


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


def cut_guest_link(pair: SimulatedPair) -> None:
    form_pair(pair)
    pair.a.cut("lan")


class RealAgent:
    """Gateway A of a pair that has no hooks, so that it depends on no test's app.

    :ivar calls: the requests of the present test.
    :ivar last_result: the result that the app has got last.
    :ivar changes: the verbs that may have changed the pair, and ``pair`` if a test has had direct access.
    """

    __slots__ = ("_amendments", "_database", "_first_settings", "_pair", "_replies", "calls", "changes", "last_result")

    def __init__(self, scene: Scene, has_database: bool = False) -> None:
        app = Flask("firmware")
        app.config["HSMX_CLUSTER_FIRMWARE_VERSION"] = "5.2.03"
        self._database = Database(app) if has_database else None
        HSMXCluster(app, self._database and self._database.db, allow_unprotected=True)
        with mock.patch.object(load("core.store.store"), "uuid4", side_effect=[UUID(OWN_ID), UUID(PEER_ID)]):
            self._pair = SimulatedPair(app, formed=False)
        atexit.register(self.close)  # the newest handler runs first, so the pair's directory still exists
        scene(self._pair)
        self.changes: set[str] = set()
        self._first_settings = self.settings
        self._replies: dict[str, Reply] = {}
        self._amendments: list[tuple[str, Json]] = []
        self.calls: list[tuple[str, Json]] = []
        self.last_result: Json = {}

    # -- the real state ---------------------------------------------------------------------------------------

    @property
    def pair(self) -> SimulatedPair:
        self.changes.add("pair")
        return self._pair

    @property
    def role(self) -> str:
        return self._pair.a.role

    @property
    def settings(self) -> Json | None:
        """The settings in force, without their passwords."""
        return self.call("settings")["settings"]

    @property
    def revision(self) -> int:
        return self.call("settings")["revision"]

    def call(self, verb: str, **arguments: object) -> Json:
        """Send a request past the app and the dictated replies, and leave it out of ``calls``."""
        self._note(verb, arguments)
        return self._pair.a.call(verb, **arguments)

    def save(self, **keys: object) -> None:
        """Replace keys of the settings."""
        self.call("propose", settings={**self.settings, **keys}, base_revision=self.revision)

    def fail_over(self) -> None:
        self.changes.add("failover")
        self._pair.wait_until_ready()
        self._pair.fail_over()

    def keep(self, node: str, *changes: Json) -> None:
        """Put changes into a gateway's quarantine. See :func:`.database.make_change`."""
        self.changes.add("quarantine")
        self._database.keep(self._pair, self._pair.a if node == OWN_ID else self._pair.b, changes)

    def list_states(self, node: str) -> list[str]:
        """Return the state of each change in a gateway's quarantine."""
        return [row["state"] for row in self.call("quarantine", node=node, state="")["rows"]]

    # -- dictation --------------------------------------------------------------------------------------------

    def dictate(self, **replies: Reply) -> None:
        """Answer these verbs in the agent's place. Their arguments are still checked."""
        self._replies |= replies

    def amend(self, verb: str, /, **keys: object) -> None:
        """Replace keys of a verb's results. A dictionary is merged into the one that it replaces.

        A function gets the result, and returns the key's value. The verdict and the next step follow the status.
        """
        self._amendments.append((verb, keys))

    def end_dictation(self) -> None:
        self._replies.clear()
        self._amendments.clear()

    def status(self) -> Json:
        """Return the status with its amendments."""
        return self._apply_amendments("status", self.call("status"))

    def list_arguments(self, verb: str) -> list[Json]:
        """Return the arguments of each request with this verb, except dry runs."""
        return [arguments for name, arguments in self.calls if name == verb and not arguments.get("dry_run")]

    def answer(self, line: bytes) -> bytes:
        request = json.loads(line)
        verb, arguments = request["verb"], request["arguments"]
        self.calls.append((verb, arguments))
        try:
            result = self._get_dictated(verb, arguments) if verb in self._replies else self._ask(verb, arguments, line)
            self.last_result = self._apply_amendments(verb, result)
            answer = {"ok": True, "result": self.last_result}
        except ClusterError as error:
            answer = {"ok": False, "error": error.as_dict()}
        return json.dumps(add_translation_keys(answer)).encode() + b"\n"

    def _ask(self, verb: str, arguments: Json, line: bytes) -> Json:
        self._note(verb, arguments)
        self._pair.wait(self._pair.request_s)
        machine = self._pair.a.machine
        with machine.scheduler.enter():
            return result_from_dict(json.loads(machine.ask_agent(line, VERBS[verb].timeout_s)))

    def _get_dictated(self, verb: str, arguments: Json) -> Json:
        _REQUESTS[verb].from_json(arguments)
        reply = self._replies[verb]
        if isinstance(reply, ClusterError):
            raise reply
        return reply(**arguments) if callable(reply) else reply

    def _apply_amendments(self, verb: str, result: Json) -> Json:
        amendments = [item for name, keys in self._amendments if name == verb for item in keys.items()]
        for key, value in amendments:
            value = value(result) if callable(value) else value
            is_merged = isinstance(value, dict) and isinstance(result.get(key), dict)
            result = {**result, key: result[key] | value if is_merged else value}
        if amendments and verb == "status":
            result["verdict"] = judge(result) if result["cluster"] else None
            result["next_step"] = next_step(result)
        return result

    # -- between tests ----------------------------------------------------------------------------------------

    def undo(self) -> None:
        """Undo maintenance, failovers, settings and quarantine. That counts only if the pair is as well as before."""
        if not self.changes or self.changes - _REVERSIBLE:
            return
        if "maintenance" in self.changes:
            self.call("maintenance", on=False)
        if self.settings != self._first_settings:
            self.call("propose", settings=self._first_settings, base_revision=self.revision)
        if self._database:
            self._database.empty(self._pair)
        if self.changes & {"maintenance", "failover"}:
            self._pair.reset()
        if all(_is_well(gateway.status()) for gateway in self._pair.gateways):
            self.changes.clear()

    def close(self) -> None:
        atexit.unregister(self.close)
        self._pair.close()
        if self._database:
            self._database.close()

    def _note(self, verb: str, arguments: Json) -> None:
        if (VERBS[verb].changes or VERBS[verb].relayed) and not arguments.get("dry_run"):
            self.changes.add(verb)


def _is_well(status: Json) -> bool:
    is_settled = not any(status["cluster"][key] for key in ("pending", "conflict", "unconfirmed", "reverted"))
    return is_settled and status["readiness"]["ready"] and not status["alarms"]


#: The agents that the next borrower may use. Forming a pair takes about a second.
_idle: dict[object, RealAgent] = {}


@contextmanager
def borrow(
    scene: Scene, socket_path: Path | None = None, *, has_database: bool = False, undoes: bool = False
) -> Iterator[RealAgent]:
    """Yield an agent that listens on a socket, and keep it for the next borrower if it is unchanged.

    :param undoes: True undoes the changes instead. Earlier borrowers have then left revisions and events.
    """
    key = scene, has_database, undoes
    agent = _idle.pop(key, None) or RealAgent(scene, has_database)
    agent.calls.clear()
    agent.end_dictation()
    try:
        with listen(socket_path, agent.answer) if socket_path else nullcontext():
            yield agent
        if undoes:
            agent.undo()
    finally:
        if agent.changes or _idle.setdefault(key, agent) is not agent:
            agent.close()
