"""The arbiter in the agent: runs its worker and reports whether it answers."""

import logging
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from ipaddress import ip_address

from ..core.health.alarms import Alarm
from ..core.health.snapshot import Snapshot
from ..core.health.status import provides
from ..core.heartbeat.worker_clients import ArbiterClient
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.linux.netlink import RequestSocket
from ..core.linux.routes import look_up_route
from ..core.linux.virtual_mac import device_name
from ..core.node.manager import START_TIMEOUT_S, WorkerManager
from ..core.node.scheduler import Periodic
from ..errors import Finding
from . import api
from .config import ArbiterConfig, parse_endpoint
from .process import ArbiterProcess

SET_UP_INTERVAL_S = 2.0
REMEDY = Sentence(
    "Check that etcd is running, that this gateway can reach it, and that the certificates are valid. All of them, "
    "also etcd's own, must come from the authority that etcd trusts, and allow client authentication (clientAuth)."
)


class ArbiterManager(WorkerManager[ArbiterProcess]):
    """Runs the worker process that talks to the arbiter, and reports whether the arbiter is reachable."""

    NOT_READY = logging.INFO, "The arbiter is not available yet"

    def __init__(
        self,
        config: ArbiterConfig,
        client: ArbiterClient,
        started: Callable[[], None] = lambda: None,
        is_member: Callable[[], bool] = lambda: True,
    ) -> None:
        assert isinstance(client.link, ArbiterProcess)
        super().__init__(client.link, started)
        self._config = config
        self._client = client
        self._is_member = is_member
        self._is_configured = False
        self._port = ""
        self._port_found_for: float | None = None

    def periodic_jobs(self) -> Periodic:
        return {"arbiter": (SET_UP_INTERVAL_S, self.set_up)}

    def _set_up_at_start(self) -> None:
        self.set_up(START_TIMEOUT_S)

    def set_up(self, within_s: float | None = None) -> str:
        """Start the worker if necessary, and give it the arbiter's address."""
        with self._lock_worker_for_setup():
            if self._ensure_running():
                self._is_configured = False
            if not self._is_configured:
                self._worker.send(api.Configure(stated=self._config.to_json()), within_s)
                self._is_configured = True
        # Only when it begins to answer, because the fault that silences it may take its route away.
        if self._client.answers and self._port_found_for != (since := self._client.since):
            self._port, self._port_found_for = _find_port(self._config.endpoints), since
        return "answers" if self._client.answers else "does not answer"

    @provides(api.STATUS)
    def status(self, snapshot: Snapshot) -> api.ArbiterStatus:
        return {
            "required": self._config.required,
            "answers": self._client.answers is True,
            "since_s": round(boot_time_s() - self._client.since, 1),
            "text": self._describe_failure(),
            "port": self._port,
            "word": snapshot["arbiter"],
        }

    def alarms(self) -> Iterator[Alarm]:
        if self._client.answers or not self._is_member():  # a standalone gateway needs no arbiter
            return
        harm = (
            Sentence("If the gateways lose contact now, neither serves guests.")
            if self._config.required
            else Sentence("If the gateways lose all contact now, both serve (split-brain).")
        )
        yield Alarm(
            "arbiter",
            "critical" if self._config.required else "warning",
            Sentence(
                "The arbiter does not answer (%(why_not)s). %(harm)s", why_not=self._describe_failure(), harm=harm
            ),
            self._choose_remedy(),
        )

    def preflight(self) -> Iterator[Finding]:
        """Yield a finding if the arbiter does not answer this gateway."""
        if self._client.answers is not True:
            yield Finding(
                "arbiter",
                Sentence("The arbiter does not answer this gateway: %(why_not)s.", why_not=self._describe_failure()),
                self._choose_remedy(),
                blocking=False,
            )

    def _describe_failure(self) -> str:
        if self._client.answers is True:
            return ""
        if self._problem is not None:
            return self._problem.message.rstrip(".")
        return self._client.text or Sentence("not checked yet")

    def _choose_remedy(self) -> str:
        return (self._problem.remedy if self._problem else "") or REMEDY


def _find_port(endpoints: Iterable[str]) -> str:
    """Return the port through which the kernel routes to all of them; "" if there is no such port."""
    addresses = (ip_address(parse_endpoint(endpoint)[0]).packed for endpoint in endpoints)
    with closing(RequestSocket()) as requests:
        devices = {look_up_route(requests, address).device for address in addresses}
    names = dict(socket.if_nameindex())
    device = names.get(devices.pop(), "") if len(devices) == 1 else ""
    return next((port for port in names.values() if device_name(port) == device), device)
