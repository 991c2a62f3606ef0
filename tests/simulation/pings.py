"""Runs the shipped reachability check with pings on the simulated network."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from flask_hsmx_cluster.core.heartbeat.reachability import Pinger, Reachability
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime
from flask_hsmx_cluster.core.linux.ping import EchoRequest

if TYPE_CHECKING:
    from .machine import Machine


class Pings:
    """An agent's simulated ping socket, and the reachability check that uses it once a second."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._answers: set[bytes] = set()
        self.reachability = Reachability(Pinger(lambda: self))  # type: ignore[arg-type, return-value]

    def tick(self, runtime: NodeRuntime, now: float) -> None:
        if now >= runtime.reconciler.due_at:
            runtime.reconcile()
        self.reachability.tick(runtime)

    def ask(self, question: EchoRequest, insist: bool) -> bool:
        world = self._machine.world
        peer = self._machine.peer
        lost = world.loss and all(world.dice.random() > (1 - world.loss) ** 2 for _ in range(2 if insist else 1))
        if (
            world.lan.connects_gateways()
            and peer.answers_guests()
            and peer.holds_address(socket.inet_ntoa(question.target))
            and not lost
        ):
            self._answers.add(question.target)
        return True

    def answers(self) -> set[bytes]:
        answers = self._answers
        self._answers = set()
        return answers
