"""Stand-ins for the services worker and its participants."""

import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from flask_hsmx_cluster.core.heartbeat.worker_clients import ServicesClient
from flask_hsmx_cluster.core.rpc.worker_process import WorkerDown
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.services.interface import Participant, Stage
from flask_hsmx_cluster.services.manager import ServicesManager
from tests.unit.gateways import World


class FakeWorker:
    """Stands in for the services worker, as the manager sees it."""

    def __init__(self) -> None:
        self.runs = False
        self.requests: list[str] = []
        self.hangs = False

    def alive(self) -> bool:
        return self.runs

    def start(self) -> None:
        self.runs = True

    def stop(self) -> None:
        self.runs = False

    def send(self, request: Any, timeout_s: float | None = None) -> dict[str, Any]:
        self.requests.append(request.wire_name)
        if self.hangs:
            raise WorkerDown(f"It did not answer within {timeout_s} s.")
        report = {"stage": "after_passive", "participants": {"conntrack": {"state": "running"}}}
        return report if request.wire_name == "look" else {}


def create_manager(world: World, **config: Any) -> tuple[ServicesManager, FakeWorker]:
    gateway = world.a
    worker = FakeWorker()
    client = ServicesClient(None, lambda *_: None)
    parts = (
        gateway.agent.cluster,
        replace(gateway.config, **config),
        gateway.heartbeat,
        gateway.agent.rpc,
    )
    return ServicesManager(*parts, worker, client), worker  # type: ignore[arg-type]


class LoggingParticipant:
    """A participant that records its steps, and hangs in selected steps until it is stopped."""

    exclusive = False
    handover_timeout_s = None
    is_awaited = Participant.is_awaited
    has_step = Participant.has_step

    def __init__(self, name: str, log: list[str], hangs: str = "", fails: str = "") -> None:
        self.name = name
        self.log = log
        self.hangs = hangs
        self.fails = fails
        self.freed = threading.Event()

    def configure(self, setup: Any) -> None:
        self.log.append(f"{self.name} configure {setup}")

    def __getattr__(self, step: str) -> Callable[[], None]:
        if step not in list(Stage):
            raise AttributeError(step)

        def work() -> None:
            self.log.append(f"{self.name} {step}")
            if step == self.hangs:
                self.freed.wait(60)
            if step == self.fails:
                raise ClusterError("No.", "Do.")

        return work

    def stop_now(self) -> None:
        self.log.append(f"{self.name} stop_now")
        self.freed.set()

    def tick(self, now_s: float) -> None:
        pass

    def status(self) -> dict[str, Any]:
        return {}
