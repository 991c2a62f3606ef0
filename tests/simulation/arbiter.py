"""A simulated world with an arbiter: a key that expires, and each gateway's link to it."""

from dataclasses import dataclass, field, replace
from typing import Any

from flask_hsmx_cluster.arbiter.etcd import STEP_TIMEOUT_S
from flask_hsmx_cluster.core.decision.model import ArbiterReply, ArbiterUse, Plan, Timing
from flask_hsmx_cluster.core.heartbeat.worker_clients import ARBITER_REPLIES, ArbiterClient
from flask_hsmx_cluster.core.rpc.request import WorkerRequest

from .machine import Machine
from .world import ALL_PATHS, TIMING, World

#: The steps of a request: connection, lease and key. Each step times out after ``STEP_S``.
STEPS = 3
#: The time to try three etcd members in turn when none answers, s.
VAIN_S = 3 * STEP_TIMEOUT_S
#: The usual time from a request to its reply, s.
ROUND_TRIP_S = 0.004


@dataclass(eq=False)
class Link:
    """The simulated arbiter worker. It handles the agent's requests one at a time."""

    world: ArbiterWorld
    machine: Machine
    inbox: list[dict[str, Any]] = field(default_factory=list)
    runs: bool = True
    _waiting: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    _number: int = 0  #: number of the current request; replies to earlier requests are dropped
    _busy: bool = False
    _leased: bool = False  #: the worker has requested the key, and knows its lease

    def fileno(self) -> None:
        return None

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        if self.machine.trap is not None:
            self.machine.trap()
        if not self.runs:
            return False
        self.world.questions += request.wire_name == "ask"
        self._waiting.append((request.wire_name, request.to_json()))
        self._start_next_request()
        return True

    def receive(self) -> list[dict[str, Any]] | None:
        messages = self.inbox
        self.inbox = []
        return messages if self.runs else None

    def end(self) -> None:
        """Kill the worker. The arbiter's grant remains until it expires."""
        self.runs = self._leased = self._busy = False
        self._number += 1
        self._waiting.clear()
        self.inbox.clear()
        self.machine.notify_arbiter_reply()

    def _start_next_request(self) -> None:
        while self._waiting and not self._busy and not self.machine.paused:
            verb, arguments = self._waiting.pop(0)
            if verb == "leave":
                self._release_grant()
            elif not self._waiting:  # a request is obsolete if a later one waits
                self._request_grant(**arguments)

    def _begin_request(self) -> int:
        self._number = self._number + 1
        self._busy = True
        return self._number

    def _finish_request(self, number: int) -> None:
        if number == self._number:
            self._busy = False
            self._start_next_request()

    def _release_grant(self) -> None:
        world = self.world
        name = self.machine.name
        if not self._leased:
            return
        self._leased = False
        heard = world.is_arbiter_reachable(name)
        if heard and world.owner == name:
            world.owner = ""
        if not world.refuses:
            world.at(world.delay_s / STEPS if heard else VAIN_S, self._finish_request, self._begin_request())

    def _request_grant(self, turn: int, ttl_s: int, **_names: str) -> None:
        """Request the arbiter's key. The lease starts at the first step, and the decision is made at the last."""
        number = self._begin_request()
        world = self.world
        message = {"event": "answer", "turn": turn, "word": "silent", "at": self.machine.clocks.boot_s()}
        if world.refuses:
            self._deliver_reply(number, message)
            return
        if world.is_arbiter_reachable(self.machine.name):
            world.at(world.delay_s / 2, self._decide_grant, number, message, world.now + ttl_s / world.rate)
        world.at(max(VAIN_S, world.delay_s), self._deliver_reply, number, message)

    def _decide_grant(self, number: int, message: dict[str, Any], until: float) -> None:
        """Give the key to this gateway if no gateway holds it."""
        world = self.world
        name = self.machine.name
        if number != self._number or not world.is_arbiter_reachable(name):
            return
        self._leased = True
        if world.owner == name or world.now >= world.until:
            world.owner = ""
        if not world.owner:
            world.owner = name
            world.until = until
        word = "granted" if world.owner == name else "denied"
        world.asked.append((name, ARBITER_REPLIES[word]))
        world.at(world.delay_s / 2, self._deliver_if_reachable, number, {**message, "word": word})

    def _deliver_if_reachable(self, number: int, message: dict[str, Any]) -> None:
        if self.world.is_arbiter_reachable(self.machine.name):
            self._deliver_reply(number, message)

    def _deliver_reply(self, number: int, message: dict[str, Any]) -> None:
        if number == self._number and self._busy:
            self.inbox.append(message)
            self._finish_request(number)
            self.machine.notify_arbiter_reply()


class ArbiterWorld(World):
    """Two gateways that may ask an arbiter.

    :param use: how each gateway uses it.
    """

    def __init__(
        self,
        use: ArbiterUse = ArbiterUse.ASKED,
        seed: int = 0,
        timing: Timing = TIMING,
        **shares: bool,
    ) -> None:
        super().__init__(seed, timing, **shares)
        self.use = {"a": use, "b": use}
        self.reaches = {"a": True, "b": True}
        self.away = False  #: the arbiter is unreachable
        self.refuses = False  #: the arbiter's machines are up, but refuse connections
        self.delay_s = ROUND_TRIP_S  #: time from a request to its reply
        self.rate = 1.0  #: rate of the arbiter's clock
        self.questions = 0
        self.asked: list[tuple[str, ArbiterReply]] = []  #: each requesting gateway, and the reply that it got
        self.owner = ""
        self.until = 0.0
        self.links: dict[str, Link] = {}

    def is_arbiter_reachable(self, name: str) -> bool:
        """Return whether a gateway's request would get a reply now, however late."""
        return self.reaches[name] and not (self.away or self.refuses) and self.delay_s <= STEPS * STEP_TIMEOUT_S

    def is_arbiter_responsive(self) -> bool:
        """Return whether both gateways get a timely reply from the arbiter."""
        is_fast = self.delay_s < STEP_TIMEOUT_S
        return is_fast and all(self.is_arbiter_reachable(name) and link.runs for name, link in self.links.items())

    def plan(self, name: str) -> Plan:
        return replace(super().plan(name), arbiter=self.use[name])

    def create_arbiter_client(self, machine: Machine) -> ArbiterClient:
        use = self.use[machine.name]
        if use is ArbiterUse.NONE:
            return ArbiterClient(None)
        link: Any = Link(self, machine)
        self.links[machine.name] = link
        return ArbiterClient(link, use is ArbiterUse.REQUIRED)

    def isolate(self, carriers: bool = True) -> None:
        """Cut everything between the two gateways: cables and LAN.

        :param carriers: the cables were direct ones: both see the carriers go.
        """
        self.cut = ALL_PATHS
        self.isolated = True
        for name in ("a", "b") if carriers else ():
            for port in ("sync0", "backup0"):
                self.set_carrier(name, port, False)

    def heal(self) -> None:
        self.cut = frozenset()
        self.isolated = False
        for name in ("a", "b"):
            for port in ("sync0", "backup0"):
                self.set_carrier(name, port, self.other(name).powered)
