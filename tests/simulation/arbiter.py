"""The simulated world with an arbiter: a key that ends by itself, and each gateway's way there."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from flask_hsmx_cluster.arbiter.etcd import STEP_S
from flask_hsmx_cluster.core.decision.model import ArbiterReply, ArbiterUse, Plan, Timing
from flask_hsmx_cluster.core.heartbeat.worker_clients import ARBITER_REPLIES, ArbiterClient
from flask_hsmx_cluster.core.rpc.request import WorkerRequest

from .machine import Machine
from .world import ALL_PATHS, TIMING, World

#: A question is so many steps, each answered within ``STEP_S`` or in vain: a connection, a lease, the key.
STEPS = 3
#: Three members are asked one after the other, and none answers, s.
VAIN_S = 3 * STEP_S
#: From a question to its answer, as a rule, s.
ROUND_TRIP_S = 0.004


@dataclass(eq=False)
class Link:
    """The process that talks to the arbiter, as the agent sees it: one thing after the other."""

    world: ArbiterWorld
    machine: Machine
    inbox: list[dict[str, Any]] = field(default_factory=list)
    runs: bool = True
    _waiting: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    _number: int = 0  #: of what is being carried out; what belongs to an earlier one is over
    _busy: bool = False
    _leased: bool = False  #: it has asked for the key, and knows under which lease

    def fileno(self) -> None:
        return None

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        if self.machine.trap is not None:
            self.machine.trap()
        if not self.runs:
            return False
        self.world.questions += request.wire_name == "ask"
        self._waiting.append((request.wire_name, request.to_json()))
        self._next()
        return True

    def receive(self) -> list[dict[str, Any]] | None:
        messages = self.inbox
        self.inbox = []
        return messages if self.runs else None

    def end(self) -> None:
        """The process dies; the arbiter keeps its word until that ends by itself."""
        self.runs = self._leased = self._busy = False
        self._number += 1
        self._waiting.clear()
        self.inbox.clear()
        self.machine.reads_arbiter()

    def _next(self) -> None:
        while self._waiting and not self._busy and not self.machine.paused:
            verb, arguments = self._waiting.pop(0)
            if verb == "leave":
                self._leave()
            elif not self._waiting:  # else it is of no use any more
                self._ask(**arguments)

    def _begin(self) -> int:
        self._number = self._number + 1
        self._busy = True
        return self._number

    def _done(self, number: int) -> None:
        if number == self._number:
            self._busy = False
            self._next()

    def _leave(self) -> None:
        world = self.world
        name = self.machine.name
        if not self._leased:
            return
        self._leased = False
        heard = world.answers(name)
        if heard and world.owner == name:
            world.owner = ""
        if not world.refuses:
            world.at(world.delay_s / STEPS if heard else VAIN_S, self._done, self._begin())

    def _ask(self, turn: int, ttl_s: int, **_names: str) -> None:
        """Ask for the key; its lease counts from the first step, what is decided from the last one."""
        number = self._begin()
        world = self.world
        message = {"event": "answer", "turn": turn, "word": "silent", "at": self.machine.clocks.boot_s()}
        if world.refuses:
            self._answer(number, message)
            return
        if world.answers(self.machine.name):
            world.at(world.delay_s / 2, self._decide, number, message, world.now + ttl_s / world.rate)
        world.at(max(VAIN_S, world.delay_s), self._answer, number, message)

    def _decide(self, number: int, message: dict[str, Any], until: float) -> None:
        """Where nobody has the key, it is this gateway's."""
        world = self.world
        name = self.machine.name
        if number != self._number or not world.answers(name):
            return
        self._leased = True
        if world.owner == name or world.now >= world.until:
            world.owner = ""
        if not world.owner:
            world.owner = name
            world.until = until
        word = "granted" if world.owner == name else "denied"
        world.asked.append((name, ARBITER_REPLIES[word]))
        world.at(world.delay_s / 2, self._bring, number, {**message, "word": word})

    def _bring(self, number: int, message: dict[str, Any]) -> None:
        if self.world.answers(self.machine.name):
            self._answer(number, message)

    def _answer(self, number: int, message: dict[str, Any]) -> None:
        if number == self._number and self._busy:
            self.inbox.append(message)
            self._done(number)
            self.machine.reads_arbiter()


class ArbiterWorld(World):
    """Two gateways that may ask an arbiter.

    :param use: how each gateway uses it.
    """

    def __init__(
        self,
        use: ArbiterUse = ArbiterUse.ASKED,
        seed: int = 0,
        timing: Timing = TIMING,
        data: bool = False,
        services: bool = False,
        replicates: bool = False,
    ) -> None:
        super().__init__(seed, timing, data=data, services=services, replicates=replicates)
        self.use = {"a": use, "b": use}
        self.reaches = {"a": True, "b": True}
        self.away = False  #: nothing answers
        self.refuses = False  #: its machines do, and say that nobody is there
        self.delay_s = ROUND_TRIP_S  #: from a question to its answer
        self.rate = 1.0  #: of its clock
        self.questions = 0
        self.asked: list[tuple[str, ArbiterReply]] = []  #: who asked, and what it was told
        self.owner = ""
        self.until = 0.0
        self.links: dict[str, Link] = {}

    def answers(self, name: str) -> bool:
        """Return whether a gateway that asks now gets an answer, be it late."""
        return self.reaches[name] and not (self.away or self.refuses) and self.delay_s <= STEPS * STEP_S

    def decides(self) -> bool:
        """Return whether both gateways get one soon."""
        is_fast = self.delay_s < STEP_S
        return is_fast and all(self.answers(name) and link.runs for name, link in self.links.items())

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
