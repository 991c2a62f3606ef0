"""The base of every worker process: its command line, and its socket to the agent, with one JSON line a message.

A worker has two sockets. The *fast* one carries the requests that a failover waits for, in order. The *slow* one
carries all others. A closed socket means that the other end has gone. The agent's end is :mod:`.worker_process`.
"""

import json
import logging
import os
import socket
import sys
import threading
from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict

from ...errors import ClusterError, cause_of
from .. import logs
from ..i18n.sentence import Sentence, add_translation_keys
from .dispatch import Dispatcher
from .request import WorkerRequest

log = logging.getLogger(__name__)
#: The environment variable that passes the two socket descriptors to a worker.
DESCRIPTORS = "HSMX_AGENT_FDS"
#: Maximum length of a line in either direction, in bytes.
LONGEST_LINE = 4 * 1024 * 1024


class Answer(TypedDict):
    """A worker's answer to a request. The answer has ``result`` if ``ok`` is true, and ``error`` otherwise."""

    id: int
    verb: str
    ok: bool
    result: NotRequired[object]
    error: NotRequired[Mapping[str, object]]


class AgentSocket:
    """A worker's end of a socket to the agent. Any thread may write, but only one thread may read."""

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)
        self._file = self._socket.makefile("rb")
        self._lock = threading.Lock()

    def fileno(self) -> int:
        """Return the socket's file descriptor, to poll for unread messages."""
        return self._socket.fileno()

    def read(self) -> dict[str, Any] | None:
        """Return the next message. Return None when the agent has gone."""
        try:
            line = self._file.readline(LONGEST_LINE)
        except OSError:  # the agent exited with unread answers
            return None
        return json.loads(line) if line.endswith(b"\n") else None

    def write(self, message: Mapping[str, object]) -> None:
        """Send a message. An answer that is too long for the agent is replaced by an error."""
        line = json.dumps(add_translation_keys(message), default=str).encode()
        if len(line) >= LONGEST_LINE:
            log.error("The answer to %s is too long: %d bytes", message.get("verb"), len(line))
            why = ClusterError(Sentence("The answer is too long."), Sentence("Request less at a time."))
            reply = {"id": message.get("id"), "verb": message.get("verb"), "ok": False, "error": why.as_dict()}
            line = json.dumps(reply).encode()
        with self._lock:
            self._socket.sendall(line + b"\n")


class WorkerDispatcher(Dispatcher[WorkerRequest[Any]]):
    """Routes the agent's requests to the handler methods of a worker's objects."""

    def __init__(self, *owners: object) -> None:
        super().__init__(WorkerRequest, *owners)

    def serve(self, agent: AgentSocket) -> None:
        """Answer each request on a socket until the agent has gone."""
        while (message := agent.read()) is not None:
            agent.write(self.answer(message))

    def answer(self, message: dict[str, Any]) -> Answer:
        """Return the message that answers a request. It never raises."""
        try:
            result = self.dispatch(self.read(message["verb"], message["arguments"]))
        except Exception as error:
            if not isinstance(error, ClusterError):
                log.exception("The request %s has failed", message["verb"])
            return {"id": message["id"], "verb": message["verb"], "ok": False, "error": self.explain(error).as_dict()}
        return {"id": message["id"], "verb": message["verb"], "ok": True, "result": result or {}}

    def explain(self, error: Exception) -> ClusterError:
        """Convert an exception to the error that is sent to the agent."""
        return error if isinstance(error, ClusterError) else ClusterError(cause_of(error)[:300])


def open_agent_sockets() -> tuple[AgentSocket, AgentSocket]:
    """Return this worker's two sockets to the agent, for fast and for slow requests, and set up logging.

    Ends the process if it was not started by the agent.
    """
    logs.set_up()
    given = os.environ.pop(DESCRIPTORS, "").split(",")
    if len(given) != 2 or not all(part.isdigit() for part in given):
        sys.exit("This process is started by the agent.")
    fast, slow = (AgentSocket(int(part)) for part in given)
    return fast, slow
