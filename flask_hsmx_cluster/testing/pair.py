"""A simulated pair of gateways under the host's app."""

import os
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

from flask import Flask, has_request_context, request

from ..core.linux.file_io import SHARED_MEMORY
from ..core.node.control_server import RATE_PER_S
from ..core.values import Json
from ..core.web.state import PAIR_KEY
from ..errors import RequestRefused
from .database.fence import WriteFence
from .database.server import Server
from .gateway import Gateway, serving
from .host_app import HostApp, SimulatedClient
from .inspector import QUARANTINE_JOBS, READINESS_JOBS
from .machine.scheduler import Scheduler
from .site import NETWORKS, Link, Site, build_settings, check_links, describe_end

#: The key of the WSGI environment that names the :class:`Gateway` which answers a request.
GATEWAY_KEY = "hsmx_cluster.gateway"
#: All of these are simulated seconds. A takeover, and the alarms about it, come within the first.
SETTLE_S = 5.0
READY_TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.25
HURRY_S = 1.0
HURRY_INTERVAL_S = 0.15
#: The wall clock starts so far back that forming the pair does not take it into the future.
HEAD_START_S = 15.0
#: In real time, the simulation catches up at this interval. After a longer pause, its wall clock steps instead.
PACE_S = 0.05
MAX_CATCH_UP_S = 30.0

#: The pairs that have not been closed, for the pytest plugin.
open_pairs: list[SimulatedPair] = []


class SimulatedPair:
    """Two gateways in this process, with real agents on simulated machines. The app runs on gateway A.

    :param app: an app for which ``init_app`` has been called.
    :param formed: False leaves both gateways standalone. Otherwise A is active and B is ready.
    :param real_time: True lets the pair run in the background. Otherwise time passes only during a call.
    :param call_peer_hooks: True calls the app's hooks and health checks for gateway B too.
    :param backup_link: True forms the cluster with the backup link too.
    :param wait_when_behind: True lets a gateway that takes over without the latest rows refuse writes, as a real one.
    :raises ConfigError: the app's configuration is invalid.
    """

    def __init__(
        self,
        app: Flask,
        *,
        formed: bool = True,
        real_time: bool = False,
        call_peer_hooks: bool = False,
        backup_link: bool = False,
        wait_when_behind: bool = False,
    ) -> None:
        self.wait_when_behind = wait_when_behind
        #: The simulated time that a request takes. In a test, it keeps requests below the agent's rate limit.
        self.request_s = 1 / RATE_PER_S
        self._scheduler = Scheduler(HEAD_START_S)
        self._settles = False
        self._has_backup_link = backup_link
        self._is_paced = False
        self._is_fence_lifted = False
        self._is_cleaning_up = False
        with ExitStack() as cleanup:
            memory = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="hsmx-simulated-", dir=memory))
            self._site = Site(Path(directory).resolve(), self._scheduler)
            self.host = HostApp(app, SimulatedClient(lambda: self._get_serving().machine, self.request_s), cleanup)
            self.a = Gateway(self, self._site.machines[0], self.host, calls_functions=True)
            self.b = Gateway(self, self._site.machines[1], self.host, calls_functions=call_peer_hooks)
            self.gateways = (self.a, self.b)
            app.extensions[PAIR_KEY] = self
            cleanup.callback(app.extensions.pop, PAIR_KEY)
            if self.a.server and self.b.server:
                self.a.server.peer = self.b.server
                self.b.server.peer = self.a.server
                fence = WriteFence(
                    self.a.server.engine, self.host.tables, self._get_server, lambda: self._is_fence_lifted
                )
                fence.install(cleanup)
            cleanup.callback(self._power_off)
            for gateway in self.gateways:
                gateway.power_on()
            if formed:
                self.form()
            self._settles = not real_time
            if real_time:
                self._start_pacing(cleanup)
            open_pairs.append(self)
            cleanup.callback(open_pairs.remove, self)
            self._cleanup = cleanup.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """End both gateways, and give the app back to this machine's agent."""
        self._cleanup.close()

    def call_on_close(self, function: Callable[[], object]) -> None:
        """Call a function when the pair is closed, before its gateways end."""
        self._cleanup.callback(function)

    # -- state ------------------------------------------------------------------------------------------------

    @property
    def active(self) -> Gateway | None:
        """The active gateway; in a split-brain, gateway A."""
        return next((gateway for gateway in self.gateways if gateway.role == "active"), None)

    @property
    def passive(self) -> Gateway | None:
        """The passive gateway, if there is one."""
        return next((gateway for gateway in self.gateways if gateway.role == "passive"), None)

    @property
    def is_ready(self) -> bool:
        """Whether both gateways report that a failover would work."""
        answers = [gateway.inspector.is_ready() for gateway in self.gateways]  # asking makes each refresh its proofs
        return all(answers)

    # -- actions ----------------------------------------------------------------------------------------------

    def form(self, settings: Json | None = None) -> None:
        """Create a cluster on gateway A, join gateway B, and wait until the pair is ready.

        :param settings: those of a cluster of one, with ``"self"`` as its node id.
        """
        settings = settings or build_settings(self._has_backup_link)
        code = self.a.call("create", settings=settings)["code"]
        links = {network.port: link for link, network in NETWORKS.items()}
        ends = {link["kind"]: describe_end(links[link["ends"]["self"]["port"]], 2) for link in settings["links"]}
        self.b.call("join", address=describe_end("sync", 1)["address"].partition("/")[0], code=code, ends=ends)
        self.wait_until_ready()

    def fail_over(self) -> None:
        """Let the active gateway hand over.

        :raises RequestRefused: a failover would not work.
        """
        if (active := self.active) is None:
            raise RequestRefused("No gateway is active.", "Power one on, or start its agent.")
        with self.act(settle_s=POLL_INTERVAL_S):
            active.call("failover")

    def cut(self, *links: Link) -> None:
        """Part the gateways on these links. Without an argument on all, which makes a split-brain.

        A direct cable loses its carrier. On a switch, each gateway keeps its carrier and still reaches the router.
        """
        with self.act():
            for link in check_links(links):
                segment = self._site.segments[link]
                segment.is_split = True
                for end in segment.interfaces if segment.is_cable else ():
                    end.is_plugged = False
            self.a.machine.report_carriers()

    def restore(self, *links: Link) -> None:
        """Mend these links wherever they were cut; without an argument all."""
        with self.act():
            for link in check_links(links):
                segment = self._site.segments[link]
                segment.is_split = False
                for end in segment.interfaces:
                    end.is_plugged = True
            self.a.machine.report_carriers()

    def reset(self) -> None:
        """Mend every fault, end maintenance, empty the quarantine, and make gateway A the active one.

        Settings and history stay. So do the rows, even those that the loser of a split-brain has written.

        :raises TimeoutError: the pair does not get ready, for example because a health check fails.
        """
        self.protect_writes()
        self._forget_unreplicated_changes()
        if any(each.cut_links or not each.agent_runs or each.machine.is_agent_frozen for each in self.gateways):
            with self.act():
                self.restore()
                for gateway in self.gateways:
                    gateway.power_on()
                    gateway.thaw_agent()
                    gateway.start_agent()
        for gateway in self.gateways:
            if gateway.inspector.is_in_maintenance():
                gateway.call("maintenance", on=False)
        self.wait_until_ready()
        self.a.make_active()
        self._empty_quarantines()

    @contextmanager
    def clean_up(self) -> Iterator[None]:
        """Let the app change any row, whatever the roles are. The pair neither refuses nor undoes such a change.

        That lasts beyond the ``with`` block, until the next action, so that the next test's rows can be created too.
        """
        self._forget_unreplicated_changes()
        self._is_fence_lifted = self._is_cleaning_up = True
        try:
            yield
        finally:
            self._is_cleaning_up = False

    def protect_writes(self) -> None:
        """Refuse writes on a passive gateway again, after the block of :meth:`clean_up`."""
        self._is_fence_lifted = self._is_cleaning_up

    def _forget_unreplicated_changes(self) -> None:
        with self._scheduler.enter():
            for server in self._list_servers():
                server.unreplicated.clear()

    def _empty_quarantines(self) -> None:
        if any(server.quarantine.entries for server in self._list_servers()):
            with self._scheduler.enter():
                for server in self._list_servers():
                    server.quarantine.entries.clear()
            self._hurry_until(lambda: not any(map(_reports_quarantine, self.gateways)), QUARANTINE_JOBS)

    def _list_servers(self) -> list[Server]:
        return [gateway.server for gateway in self.gateways if gateway.server]

    @contextmanager
    def act(self, settle_s: float = SETTLE_S) -> Iterator[None]:
        """Change the simulation in a ``with`` block, and in simulated time let the pair settle afterwards.

        The actions inside the block happen at once, and the pair settles only after the last one.
        """
        if self._settles:  # a pair that is closing must not fail
            self.host.refuse_late_declarations()
        self.protect_writes()
        with self._scheduler.enter():
            settles, self._settles = self._settles, False
            try:
                yield
            finally:
                self._settles = settles
        if settles:
            self.wait(settle_s)
            if all(each.role in ("active", "passive") and not each.cut_links for each in self.gateways):
                self._hurry_until(lambda: self.is_ready, READINESS_JOBS)
                self._wait_for(lambda: self.is_ready, READY_TIMEOUT_S)

    # -- time -------------------------------------------------------------------------------------------------

    def wait(self, seconds: float) -> None:
        """Let time pass."""
        if self._is_paced:
            time.sleep(seconds)
        else:
            with self._scheduler.enter():
                self._scheduler.sleep(seconds)

    def wait_until(self, condition: Callable[[], object], timeout_s: float = 120.0) -> None:
        """Let time pass until a condition holds.

        :raises TimeoutError: it does not hold after ``timeout_s`` on the pair's clock.
        """
        if not self._wait_for(condition, timeout_s):
            raise TimeoutError(f"The condition does not hold after {timeout_s:g} s of the simulated pair.")

    def wait_until_ready(self) -> None:
        """Let time pass until a failover would work.

        :raises TimeoutError: the pair does not get ready. The message has the reasons.
        """
        if not self._wait_for(lambda: self.is_ready, READY_TIMEOUT_S):
            reasons = {reason for gateway in self.gateways for reason in gateway.status()["readiness"]["reasons"]}
            raise TimeoutError(f"The simulated pair is not ready. {' '.join(sorted(reasons))}")

    def _hurry_until(self, condition: Callable[[], object], jobs: tuple[str, ...]) -> None:
        """Wait briefly, without the agents' polling intervals: each simulated second costs processor time."""
        deadline = self._scheduler.now + HURRY_S
        while not condition() and self._scheduler.now < deadline:
            for gateway in self.gateways:
                gateway.inspector.poll_now(jobs)
            self.wait(HURRY_INTERVAL_S)

    def _wait_for(self, condition: Callable[[], object], timeout_s: float) -> bool:
        deadline = self._scheduler.now + timeout_s
        while not condition():
            if self._scheduler.now >= deadline:
                return False
            self.wait(POLL_INTERVAL_S)
        return True

    def _start_pacing(self, cleanup: ExitStack) -> None:
        stopped = threading.Event()
        scheduler = self._scheduler

        def keep_pace() -> None:
            while not stopped.wait(PACE_S):
                with scheduler.enter():
                    behind_s = time.time() - scheduler.epoch - scheduler.now
                    if abs(behind_s) > MAX_CATCH_UP_S:
                        scheduler.epoch += behind_s
                    elif behind_s > 0:
                        scheduler.sleep(behind_s)

        thread = threading.Thread(target=keep_pace, name="simulated pair", daemon=True)
        self._is_paced = True
        thread.start()
        cleanup.callback(thread.join)
        cleanup.callback(stopped.set)

    def _power_off(self) -> None:
        self._settles = False
        for gateway in self.gateways:
            gateway.power_off()

    def _get_serving(self) -> Gateway:
        requested: Gateway | None = request.environ.get(GATEWAY_KEY) if has_request_context() else None
        return next((gateway for gateway in (requested, serving.get()) if gateway in self.gateways), None) or self.a

    def _get_server(self) -> Server:
        server = self._get_serving().server
        assert server is not None
        return server


def _reports_quarantine(gateway: Gateway) -> bool:
    return any(alarm["key"].startswith("quarantine_") for alarm in gateway.status()["alarms"])
