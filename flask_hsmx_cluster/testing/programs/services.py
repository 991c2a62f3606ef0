"""The services worker of a simulated gateway. It calls the host's functions, and runs none of its commands."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc.worker import AgentSocket
from ...core.values import read
from ...services.api import ServiceStatus
from ...services.config import Argv, Service
from ...services.health_checks import Checks
from ...services.hooks import HookContext, Hooks, Runner
from ...services.interface import Participant, Transition
from ...services.managed_services import FirmwareServices
from ...services.subprocesses import CommandFailed
from ...services.worker import ServicesWorker
from ...services.worker_api import SERVICES, FirmwareSetup, ServicesReport

if TYPE_CHECKING:
    from ..machine.sockets import Stream

#: Calls a function of the host by its number, and returns why it failed.
CallFunction = Callable[[int, Mapping[str, object] | None], str]


class InProcessRunner(Runner):
    """Calls the host's functions in this process, so that a test sees what they do."""

    def __init__(self, call_function: CallFunction) -> None:
        super().__init__()
        self._call_function = call_function
        self.ready = True

    def register_participant(self, user: str, argv: Argv, owner: str) -> None:
        """Do nothing: the app is always loaded."""

    def ensure_running(self) -> None:
        self.responsive_at = boot_time_s()

    def call(self, number: int, limit_s: float, context: HookContext | None) -> None:
        if error := self._call_function(number, context):
            raise CommandFailed(Sentence("%(text)s.", text=error), Sentence("See the agent's log."))


class SimulatedServices(Participant):
    """Services that start and stop with the role, at once and without fail."""

    name = SERVICES.name
    order = FirmwareServices.order

    def __init__(self) -> None:
        self._services: tuple[Service, ...] = ()
        self._is_active = False
        self._started_at = boot_time_s()
        self._changed_at = self._started_at

    def configure(self, setup: Mapping[str, object]) -> None:
        self._services = read(FirmwareSetup, setup).services

    def after_active(self) -> None:
        self._is_active = True
        self._changed_at = boot_time_s()

    def after_passive(self) -> None:
        self._is_active = False
        self._changed_at = boot_time_s()

    def status(self) -> ServicesReport:
        return {"services": [self._describe(service) for service in self._services]}

    def _describe(self, service: Service) -> ServiceStatus:
        follows_role = service.runs_on == "active"
        runs = self._is_active or not follows_role
        return {
            "name": service.name,
            "runs_on": service.runs_on,
            "when": service.when,
            "wanted": runs,
            "runs": runs,
            "state": "runs" if runs else "stopped",
            "since_s": round(boot_time_s() - (self._changed_at if follows_role else self._started_at), 1),
            "restarts": 0,
            "problem": "",
            "stale": "",
        }


def main(call_function: CallFunction, fast: Stream, slow: Stream) -> None:
    transition = Transition()
    runner = InProcessRunner(call_function)
    participants = [SimulatedServices(), Hooks(transition, runner), Checks(runner)]
    ServicesWorker(AgentSocket(fast.number), AgentSocket(slow.number), participants, transition).run()
