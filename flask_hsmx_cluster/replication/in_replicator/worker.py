"""The main loop and threads of the replicator, the child process that operates PostgreSQL for the agent.

It answers the agent's requests with the parts that :mod:`.replicator` builds. On the active gateway it also reports,
unasked, how far the passive gateway (the *follower*) lags, and whether commits wait for it.
"""

import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc.request import Request
from ...core.rpc.worker import AgentSocket, Answer, WorkerDispatcher, open_agent_sockets
from ...core.rpc.worker_api import CommitEvent, Demote, Promote, RenewWriteLease, StopWrites
from ...errors import ClusterError, RequestRefused
from ..databases import Databases
from ..failover.follower_monitor import NO_FOLLOWER
from ..postgres.failures import DatabaseFailure, translate_errors
from ..prepare.inspection import DatabaseInspector
from ..task import explain_error
from ..worker_api import LeaveCluster, SetConfig
from .replicator import Replicator

log = logging.getLogger(__name__)
FOLLOWER_REPORT_INTERVAL_S = 0.2
#: Default maximum age of a request, in seconds. An older request is refused, because the agent has stopped waiting.
MAX_REQUEST_AGE_S = 2.0
_NEVER_EXPIRING = frozenset(request.wire_name for request in (Demote, LeaveCluster, SetConfig))
#: Returns the parts that handle the requests of another feature.
CreateHandlers = Callable[[Databases], Iterable[object]]


class ReplyWithElectionTerm(Answer):
    """A reply that repeats the election term of its request. The heartbeat loop needs the term even after an error."""

    term: int | None


class ReplicatorDispatcher(WorkerDispatcher):
    """Dispatches requests, refuses expired ones, and turns PostgreSQL's errors into readable messages.

    :ivar active: set while the agent's requests have made this gateway the active one.
    """

    def __init__(self, replicator: Replicator, *further_handlers: object) -> None:
        super().__init__(*replicator.handlers, *further_handlers, DatabaseInspector())
        self.active = threading.Event()

    def answer(self, message: dict[str, Any]) -> ReplyWithElectionTerm:
        term = message["arguments"].get("term")
        age_s = boot_time_s() - message["at"]
        if age_s > message.get("within_s", MAX_REQUEST_AGE_S) and message["verb"] not in _NEVER_EXPIRING:
            error = RequestRefused(
                Sentence("The database was stalled for %(seconds)s s, so the request expired.", seconds=f"{age_s:.1f}")
            )
            return {"id": message["id"], "verb": message["verb"], "term": term, "ok": False, "error": error.as_dict()}
        return {**super().answer(message), "term": term}

    def dispatch[Reply](self, request: Request[Reply]) -> Reply:
        with translate_errors(Sentence("The database operation failed")):
            reply = super().dispatch(request)
        if isinstance(request, (Promote, RenewWriteLease)):
            self.active.set()
        elif isinstance(request, (StopWrites, Demote, LeaveCluster)):
            self.active.clear()
        return reply

    def explain(self, error: Exception) -> ClusterError:
        return explain_error(error)


class ReplicationWorker:
    """Serves the agent on two sockets.

    The fast socket carries the requests of a failover, in order, and the reports. The slow one carries all others.
    """

    def __init__(self, fast: AgentSocket, slow: AgentSocket, features: Iterable[CreateHandlers]) -> None:
        self._replicator = Replicator()
        handlers = (handler for create in features for handler in create(self._replicator.databases))
        self._dispatcher = ReplicatorDispatcher(self._replicator, *handlers)
        self._fast = fast
        self._slow = slow

    def run(self) -> None:
        """Serve both sockets. Ends the process when the agent has closed one of them."""
        threading.Thread(target=self._serve, args=(self._slow,), name="patient", daemon=True).start()
        threading.Thread(target=self._report_follower_state, name="watch", daemon=True).start()
        threading.Thread(target=self._run_commit_mode_control, name="commit control", daemon=True).start()
        threading.Thread(target=self._replicator.audit.run, name="audit", daemon=True).start()
        self._serve(self._fast)

    def _serve(self, agent: AgentSocket) -> None:
        while (message := agent.read()) is not None:
            agent.write(self._dispatcher.answer(message))
            if self._replicator.databases.continuity.replaced:
                log.warning("The database has been replaced. The replicator starts again")
                break
        os._exit(0)

    def _run_commit_mode_control(self) -> None:
        try:
            self._replicator.role.commits.run(self._report_test_commit)
        except Exception:
            log.exception("The commit mode is no longer checked")
            os._exit(1)  # the agent starts another replicator

    def _report_test_commit(self, waited: bool) -> None:
        self._fast.write(CommitEvent(event="commit", waited=waited))

    def _report_follower_state(self) -> None:
        """Report the peer's replication state to the agent while this gateway is active."""
        while self._dispatcher.active.wait():
            time.sleep(FOLLOWER_REPORT_INTERVAL_S)
            is_down = False
            try:
                follower = self._replicator.follower_monitor.poll()
                follower["lag_bytes"] = max(follower["lag_bytes"], self._replicator.monitor.outgoing.lag_bytes)
            except Exception as error:
                log.debug("The passive gateway's replication state cannot be read: %s", error)
                follower = NO_FOLLOWER
                is_down = isinstance(error, DatabaseFailure)  # no session can be opened
            if self._dispatcher.active.is_set():
                self._fast.write({"event": "follower", **follower, "is_down": is_down})


def main(features: Iterable[CreateHandlers]) -> None:
    # The host may have set variables such as PGHOSTADDR or PGSERVICE, which must not affect the cluster's sessions.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]
    ReplicationWorker(*open_agent_sockets(), features).run()
