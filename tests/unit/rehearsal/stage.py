"""Two whole agents that rehearse. Only the wire to the guests and the waiting times are replaced."""

import threading
from dataclasses import replace
from datetime import UTC, datetime

from flask_hsmx_cluster.rehearsal import local_gateway, manager, run
from flask_hsmx_cluster.rehearsal.outage import ReachablePeriod

from ...support.waiting import within
from ..gateways import World


def _add_node_name(snapshot, name: str):
    """Wrap a fake heartbeat's snapshot so that it reports the given gateway name."""
    return lambda: (current := snapshot()) | {"node": current["node"] | {"name": name}}


class Stage:
    """Two simulated gateways on which rehearsals run.

    :ivar mute: names of gateways that give guests no answer.
    :ivar go: the rehearsal waits after its first failover while this is cleared.
    :ivar now: the wall clock of both gateways, if set.
    """

    def __init__(self, world: World, monkeypatch) -> None:
        self.world = world
        self.mute = set()
        self.go = threading.Event()
        self.now = None
        self.go.set()
        stage = self
        check_services = run.Run._check_services

        class Prober:
            delay_s = None

            def __init__(self, wanted, token, active):
                self._active = active
                self._began = run.boot_time_s()
                self._records = [replace(target.record, method="ping") for target in wanted]

            def stop(self): ...

            def records(self):
                began = self._began
                span = ReachablePeriod(began + 0.02, began + 2) if self._active else ReachablePeriod(began - 1, began)
                spans = () if self._active and stage.active() in stage.mute else (span,)
                return [replace(record, spans=spans, until=began + 2) for record in self._records]

        class Clock(datetime):
            @classmethod
            def now(cls, tz=None):
                return stage.now or datetime.now(UTC)

        def check_when_released(*arguments):
            stage.go.wait()
            check_services(*arguments)

        for name, gateway in world.gateways.items():
            monkeypatch.setattr(gateway.heartbeat, "snapshot", _add_node_name(gateway.heartbeat.snapshot, name))
        monkeypatch.setattr(local_gateway, "Prober", Prober)
        monkeypatch.setattr(local_gateway, "ports_now", list)
        monkeypatch.setattr(manager, "datetime", Clock)
        monkeypatch.setattr(run.Run, "_check_services", check_when_released)
        for name in (
            "PROBE_LEAD_S",
            "POLL_INTERVAL_S",
            "MIN_STEADY_S",
            "ANSWER_TIMEOUT_S",
            "FAILBACK_TIMEOUT_S",
            "SERVICES_TIMEOUT_S",
            "READY_TIMEOUT_S",
        ):
            monkeypatch.setattr(run, name, 0.01)

    def active(self) -> str:
        return next((name for name, gateway in self.world.gateways.items() if gateway.heartbeat.role == "active"), "")

    def service(self, name: str):
        return self.world.gateways[name].service

    def run_job(self, name: str) -> str:
        return self.world.gateways[name].jobs()["rehearsal"][1]()

    def begin_and_hold(self) -> dict:
        self.go.clear()
        sheet = self.service("A").rehearsal_begin()
        assert within(2, lambda: self.service("A").rehearsal_sheet()["step"] == "services")
        self.run_job("A")
        return sheet

    def finish(self) -> None:
        self.go.set()
        for thread in threading.enumerate():
            if thread.name == "rehearsal":
                thread.join(60)

    def ended(self, name: str = "A") -> dict:
        self.finish()
        return self.service(name).rehearsal_sheet()

    def rehearse(self, name: str = "A", **wish) -> dict:
        self.service(name).rehearsal_begin(**wish)
        return self.ended(name)

    def alarms(self, name: str) -> list[str]:
        return [alarm["text"] for alarm in self.service(name).status()["alarms"] if alarm["key"] == "rehearsal"]

    def change_status(self, name: str, **changes) -> None:
        """Override fields of a gateway's status as the rehearsal reads it."""
        service = self.service(name)
        for part in (self.manager(name), self.manager(name)._local):
            part._get_status = lambda: {**service.status(), **changes}

    def manager(self, name: str) -> manager.RehearsalManager:
        return self.world.gateways[name].agent.get(manager.RehearsalManager)
