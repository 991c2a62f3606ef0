"""One gateway of a simulated pair."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from ipaddress import ip_interface
from typing import TYPE_CHECKING

from ..core.values import Json
from ..errors import RequestRefused
from ..host.role_cache import Role, fetch_role
from ..replication.in_agent.process import ReplicatorProcess
from ..services.process import ServicesProcess
from .database import replicator
from .database.server import Server
from .host_app import HostApp, SimulatedClient
from .inspector import Inspector
from .machine.loader import load
from .machine.machine import Machine
from .machine.network import Interface
from .machine.process import Process
from .site import NETWORKS, Link, check_links

if TYPE_CHECKING:
    from .pair import SimulatedPair

#: How long a stopping agent is waited for, and how soon one that has ended by itself starts again, in seconds.
STOP_TIMEOUT_S = 15.0
RESTART_DELAY_S = 0.5
#: Only the whole status tells the other roles apart.
_ROLES: dict[str | None, Role] = {"active": "active", "passive": "passive"}

#: The gateway that :meth:`Gateway.serve` has chosen.
serving: ContextVar[Gateway | None] = ContextVar("serving", default=None)


class Gateway:
    """A simulated machine with its agent. In simulated time, each action returns when the pair has settled.

    :ivar pair: the pair that it belongs to.
    :ivar name: ``gateway-a`` or ``gateway-b``.
    """

    def __init__(self, pair: "SimulatedPair", machine: Machine, app: HostApp, calls_functions: bool) -> None:  # noqa: UP037
        self.pair = pair
        self.name = machine.name
        self.machine = machine
        self.inspector = Inspector(machine)
        self._app = app
        self._calls_functions = calls_functions
        self._client = SimulatedClient(lambda: machine, pair.request_s)
        self._agent: Process | None = None
        state_dir = machine.resolve("/var/lib/hsmx-cluster")
        state_dir.mkdir(parents=True)
        self._config = app.build_agent_config(self.name, state_dir)
        machine.programs[ServicesProcess.MODULE] = partial(load("testing.programs.services").main, self._call_function)
        self.server = Server(machine, app.engine, app.tables, app.find_test_connection) if app.engine else None
        if self.server:
            load("testing.programs.agent").prepare_database(state_dir)
            machine.programs[ReplicatorProcess.MODULE] = partial(replicator.main, self.server)

    def __repr__(self) -> str:
        return f"<Gateway {self.name}>"

    # -- state ------------------------------------------------------------------------------------------------

    @property
    def role(self) -> Role:
        """``active``, ``passive``, ``standalone``, or ``unknown`` if the agent does not answer."""
        return _ROLES.get(self.inspector.read_role()) or fetch_role(self._client)

    @property
    def is_on(self) -> bool:
        """Whether the machine has power."""
        return self.machine.stack.is_on

    @property
    def agent_runs(self) -> bool:
        """Whether the agent has been started. A frozen one counts too."""
        return self._agent is not None

    @property
    def cut_links(self) -> frozenset[Link]:
        """The links over which this gateway is cut off from the other one."""
        interfaces = {link: self._get_interface(link) for link in NETWORKS}
        return frozenset(link for link, each in interfaces.items() if each.segment.is_split or not each.is_plugged)

    @property
    def addresses(self) -> dict[str, list[str]]:
        """The addresses that each interface has now, with their prefix lengths."""
        addresses: dict[str, list[str]] = {}
        with self.machine.scheduler.enter():
            for interface, address, lease in self.machine.stack.list_addresses():
                addresses.setdefault(interface.name, []).append(str(ip_interface((address, lease.prefixlen))))
        return addresses

    def status(self) -> Json:
        """Return the agent's status.

        :raises AgentUnavailable: the agent does not run.
        """
        return self.call("status")

    def call(self, verb: str, **arguments: object) -> Json:
        """Send the agent a request, as :meth:`.ControlClient.call` does."""
        return self._client.call(verb, **arguments)

    @contextmanager
    def serve(self) -> Iterator[None]:
        """Run the app on this gateway during a ``with`` block."""
        token = serving.set(self)
        try:
            yield
        finally:
            serving.reset(token)

    # -- actions ----------------------------------------------------------------------------------------------

    def make_active(self) -> None:
        """Fail over unless this gateway is active.

        :raises RequestRefused: a failover would not work.
        """
        if self.role != "active":
            self._fail_over()

    def make_passive(self) -> None:
        """Fail over unless this gateway is passive.

        :raises RequestRefused: a failover would not work.
        """
        if self.role != "passive":
            self._fail_over()

    def power_off(self) -> None:
        """Cut the machine's power without warning."""
        with self.pair.act():
            self._agent = None
            if self.is_on:
                self.machine.power_off()
            if self.server:
                self.server.lease_until = 0.0

    def power_on(self) -> None:
        """Boot the machine and its agent, unless it is on."""
        with self.pair.act():
            if not self.is_on:
                self.machine.power_on()
                self._start_agent()

    def stop_agent(self) -> None:
        """Stop the agent as ``systemctl stop`` does: an active gateway hands over first."""
        with self.pair.act():
            agent = self._agent
            self._agent = None
            if agent is not None:
                agent.terminate()
                agent.wait(STOP_TIMEOUT_S)

    def kill_agent(self) -> None:
        """End the agent without warning, and do not start it again."""
        with self.pair.act():
            if self._agent is not None:
                self._agent.kill()
            self._agent = None

    def freeze_agent(self) -> None:
        """Let the agent hang, as SIGSTOP does."""
        with self.pair.act():
            if self._agent is not None:
                self.machine.scheduler.freeze(self._agent)

    def thaw_agent(self) -> None:
        """Let a frozen agent go on, as SIGCONT does."""
        with self.pair.act():
            if self._agent is not None:
                self.machine.scheduler.thaw(self._agent)

    def start_agent(self) -> None:
        """Start the agent unless it runs.

        :raises RequestRefused: the gateway is off.
        """
        if not self.is_on:
            raise RequestRefused(f"{self.name} is off.", "Call power_on().")
        with self.pair.act():
            if self._agent is None:
                self._start_agent()

    def cut(self, *links: Link) -> None:
        """Pull cables out of this gateway; without an argument all of them."""
        self._plug(links, False)

    def restore(self, *links: Link) -> None:
        """Plug cables into this gateway again; without an argument all of them."""
        self._plug(links, True)

    def _plug(self, links: tuple[Link, ...], is_plugged: bool) -> None:
        with self.pair.act():
            for link in check_links(links):
                self._get_interface(link).is_plugged = is_plugged
            self.machine.report_carriers()

    def _get_interface(self, link: Link) -> Interface:
        interface = self.machine.stack.find_interface(NETWORKS[link].port)
        assert interface is not None
        return interface

    def _fail_over(self) -> None:
        if self.role == "unknown":
            self.status()  # raises the reason: a gateway without an agent cannot get a role
        self.pair.fail_over()

    def _start_agent(self) -> None:
        machine = self.machine
        main = load("testing.programs.agent").main
        config = self._config.to_json()
        agent = Process(machine, partial(main, config, machine, self.inspector.attach, self.pair.wait_when_behind))
        self._agent = agent
        Process(machine, partial(self._supervise, agent))
        machine.scheduler.wait(lambda: machine.is_listening or agent.poll() is not None, STOP_TIMEOUT_S)

    def _supervise(self, agent: Process) -> None:
        """Start an agent again that ends by itself, as systemd does."""
        agent.wait()
        self.machine.scheduler.sleep(RESTART_DELAY_S)
        if self._agent is agent:
            self._start_agent()

    def _call_function(self, number: int, change: Mapping[str, object] | None) -> str:
        with self.serve():
            return self._app.call_function(number, change) if self._calls_functions else ""
