"""A gateway's simulated services and hooks, with configurable delays."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from flask_hsmx_cluster.core.heartbeat.worker_clients import ACTIVE, BEFORE_ACTIVE, BEFORE_PASSIVE
from flask_hsmx_cluster.core.rpc.request import WorkerRequest
from flask_hsmx_cluster.core.rpc.worker_api import SetStage
from flask_hsmx_cluster.services.drain import MARGIN_S

if TYPE_CHECKING:
    from .machine import Machine

#: Active-only services stop with their agent, or when it is silent for this fraction of a lease.
SILENT_LEASES = 0.75


@dataclass(eq=False)
class SimulatedServices:
    """The process of services and hooks, as the agent sees it."""

    machine: Machine
    delay_s: float = 0.03
    hang: bool = False  #: the hooks never finish
    on: bool = False  #: the active-only services are running or starting
    log: list[str] = field(default_factory=list)
    inbox: list[dict[str, Any]] = field(default_factory=list)
    _stage: str = ""
    _turn: int = 0
    _heard_at: float = float("-inf")
    _watched: bool = False
    _silent_until: float = float("-inf")

    def fileno(self) -> None:
        return None

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        """Take the stage that the agent sends. It also feeds the watchdog."""
        assert isinstance(request, SetStage)
        assert at is not None
        stage = request.stage
        turn = request.turn
        machine = self.machine
        if machine.trap is not None:
            machine.trap()
        self._heard_at = max(self._heard_at, machine.clocks.true_s(at))
        if turn != self._turn:
            before = self._stage
            self._stage = stage
            self._turn = turn
            self._silent_until = float("-inf")
            if stage == BEFORE_ACTIVE:
                self.log.append("PrepareServices")
            elif stage == BEFORE_PASSIVE:
                self.log.append("RetireServices")
            elif stage == ACTIVE and before == BEFORE_PASSIVE:
                self.log.append("KeepServices")
            if stage in (BEFORE_ACTIVE, BEFORE_PASSIVE) and not self.hang:
                machine.world.at(
                    self.delay_s,
                    self._answer,
                    {"event": "reached", "stage": stage, "turn": turn, "silenced": request.drains},
                )
        self._switch(stage in (BEFORE_ACTIVE, ACTIVE))
        return True

    def receive(self) -> list[dict[str, Any]]:
        messages = self.inbox
        self.inbox = []
        return messages

    def end(self) -> None:
        """The process ends with its agent."""
        self._turn = 0
        self._stage: str = ""
        self.inbox = []
        self._switch(False)

    def is_silent(self) -> bool:
        """Return whether the kernel answers no probe for the address."""
        return self.machine.powered and self.machine.world.now < self._silent_until

    def _answer(self, message: dict[str, Any]) -> None:
        if message["silenced"] and message["turn"] == self._turn:
            self._silent_until = self.machine.world.now + self.machine.valid_s() + MARGIN_S
        self.inbox.append(message)
        self.machine.notify_services_reply()

    def _switch(self, on: bool) -> None:
        world = self.machine.world
        if on != self.on:
            self.on = on
            world.watch()
        if on and not self._watched:
            self._watched = True
            self._watch()

    def _watch(self) -> None:
        world = self.machine.world
        left = self._heard_at + SILENT_LEASES * self.machine.plan_lease_s - world.now
        if not self.on:
            self._watched = False
        elif left > 1e-9:
            world.at(left, self._watch)
        else:
            self._watched = False
            self._switch(False)
