"""The arbiter worker: acquires the etcd key on request, and probes etcd while idle.

The heartbeat loop's requests arrive on the fast socket, and replies include the time at which etcd was asked. The
configuration arrives on the slow one.
"""

import os
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto

from ..core.linux.clock import boot_time_s
from ..core.rpc.dispatch import handles
from ..core.rpc.worker import AgentSocket, WorkerDispatcher, open_agent_sockets
from ..core.rpc.worker_api import AcquireGrant, ArbiterReachabilityEvent, ArbiterVerdict, GrantEvent, ReleaseGrant
from ..errors import ConfigError, cause_of
from .api import Configure
from .config import ArbiterConfig
from .etcd import Etcd, NoAnswer

#: Probe interval while idle.
PROBE_INTERVAL_S = 5.0


class _Task(Enum):
    """A task for the worker's main thread, other than a failover request from the heartbeat loop."""

    PROBE = auto()
    EXIT = auto()


_Work = AcquireGrant | ReleaseGrant | _Task
_VERDICTS: dict[bool | None, ArbiterVerdict] = {True: "granted", False: "denied", None: "silent"}


class ArbiterWorker:
    """The worker process that acquires and releases the etcd key at the agent's request."""

    def __init__(self, fast_socket: AgentSocket, slow_socket: AgentSocket) -> None:
        self._fast_socket = fast_socket
        self._slow_socket = slow_socket
        self._queue: queue.SimpleQueue[_Work] = queue.SimpleQueue()
        self._etcd: Etcd | None = None
        self._reported: tuple[bool, str] | None = None  # etcd's availability, as last reported to the agent

    def run(self) -> None:
        """Serve both sockets until the agent closes one."""
        for serve in (self._queue_heartbeat_loop_requests, self._serve_configuration_requests):
            threading.Thread(target=serve, daemon=True).start()
        while True:
            try:
                pending = [self._queue.get(timeout=PROBE_INTERVAL_S), *self._drain_queue()]
            except queue.Empty:
                pending = [_Task.PROBE]
            if _Task.EXIT in pending:
                return
            for index, work in enumerate(pending):
                is_superseded = any(later is not _Task.PROBE for later in pending[index + 1 :])
                if isinstance(work, _Task):
                    self._ask_etcd(Etcd.probe)
                elif isinstance(work, ReleaseGrant):
                    self.release_grant()
                elif not is_superseded:
                    self.acquire_grant(work)

    def _queue_heartbeat_loop_requests(self) -> None:
        """Queue the heartbeat loop's requests. Validation is skipped, to save time during a failover."""
        while (message := self._fast_socket.read()) is not None:
            if message["verb"] == AcquireGrant.wire_name:
                self._queue.put(AcquireGrant(**message["arguments"]))
            elif message["verb"] == ReleaseGrant.wire_name:
                self._queue.put(ReleaseGrant())
        self._queue.put(_Task.EXIT)

    def _serve_configuration_requests(self) -> None:
        WorkerDispatcher(self).serve(self._slow_socket)
        self._queue.put(_Task.EXIT)

    def _drain_queue(self) -> Iterator[_Work]:
        """Yield all that is queued, so that superseded requests can be skipped."""
        with suppress(queue.Empty):
            while True:
                yield self._queue.get_nowait()

    @handles(Configure)
    def configure(self, request: Configure) -> None:
        """Apply the configuration, and report unusable certificate files immediately."""
        # On the wire, the configuration is called `stated`.
        self._etcd = Etcd(ArbiterConfig.from_json(request.stated))
        self._queue.put(_Task.PROBE)
        try:
            self._etcd.context()
        except OSError as error:
            raise ConfigError(
                f"The certificates for the arbiter cannot be used: {cause_of(error)}.",
                "Check HSMX_CLUSTER_ARBITER_CA, _CERTIFICATE and _KEY. The agent's user must be able "
                "to read the files.",
            ) from None

    def acquire_grant(self, request: AcquireGrant) -> None:
        """Ask etcd, and report the result. On the wire, `turn` is the request's id and `word` the verdict."""
        requested_at = boot_time_s()
        holds = self._ask_etcd(lambda etcd: etcd.hold(request.key, request.owner, request.ttl_s))
        self._fast_socket.write(GrantEvent(event="answer", turn=request.turn, word=_VERDICTS[holds], at=requested_at))

    def release_grant(self) -> None:
        """Release this gateway's key in etcd. A failure is ignored, because the next probe of etcd reports it."""
        if self._etcd is not None:
            with suppress(NoAnswer):
                self._etcd.leave()

    def _ask_etcd(self, request: Callable[[Etcd], bool | None]) -> bool | None:
        """Return the result of a request, or None without an answer. Report any change of etcd's availability."""
        if self._etcd is None:
            return None
        try:
            result = request(self._etcd)
            reachability = True, ""
        except NoAnswer as error:
            result = None
            reachability = False, error.message[:300]
        if reachability != self._reported:
            self._reported = reachability
            self._fast_socket.write(
                ArbiterReachabilityEvent(event="seen", answers=reachability[0], text=reachability[1])
            )
        return result


def main() -> None:
    worker = ArbiterWorker(*open_agent_sockets())
    try:
        worker.run()
    finally:
        os._exit(0)  # the agent has gone: do not wait for other threads
