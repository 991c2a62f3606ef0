"""The agent's handles on its worker processes. The workers' end is :mod:`..worker`.

Each worker has two sockets. The heartbeat loop uses the *prompt* one and never blocks. Other threads use the *patient*
one and wait for replies. A job restarts a dead worker; until then all requests fail.
"""

from __future__ import annotations

import itertools
import json
import logging
import os
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable
from typing import Any, ClassVar, TypeVar

from ..core.rpc.client import result_from_dict
from ..core.rpc.request import Reply, WorkerRequest, unchecked_reply
from ..errors import ClusterError, RequestRefused
from ..linux.clock import boot_time_s
from ..linux.interpreter import module_command
from ..sentence import Sentence, restored
from ..worker import DESCRIPTORS, LOG_LEVEL, LONGEST_LINE

log = logging.getLogger(__name__)
RESTARTS = Sentence("It restarts automatically. For details, run `journalctl -u hsmx-cluster-agent`.")
T = TypeVar("T")
#: Default timeout of a request on the patient socket, s.
ASK_TIMEOUT_S = 20.0
#: Processes that talk to the outside run without the agent's capabilities.
BARE = ("setpriv", "--no-new-privs", "--inh-caps=-all", "--ambient-caps=-all", "--")


class WorkerDown(ClusterError):
    """A worker does not run, or did not answer in time."""

    code = "child_down"


class WorkerProcess:
    """Starts a worker and talks to it."""

    #: The module to run; for error messages, the names of the process and of its subject, and the remedy.
    MODULE: ClassVar[str]
    NAME: ClassVar[str]
    WHAT: ClassVar[str]
    LOOK: ClassVar[str]
    #: Raised when it does not run or does not answer.
    Down: ClassVar[type[WorkerDown]] = WorkerDown

    def __init__(self, log_level: str = "INFO") -> None:
        self._log_level = log_level
        self._process: subprocess.Popen[bytes] | None = None
        self._prompt: socket.socket | None = None
        self._patient: socket.socket | None = None
        self._lines = b""
        self._answers = b""
        self._numbers = itertools.count(1)
        self._asking = threading.Lock()

    # -- the process ------------------------------------------------------------------------------------------

    def alive(self) -> bool:
        """Return whether the process runs and its sockets are open."""
        return self._process is not None and self._process.poll() is None and None not in (self._prompt, self._patient)

    def start(self) -> None:
        """Start the process, in place of one that has ended."""
        self.stop()
        pairs = [socket.socketpair() for _ in range(2)]
        theirs = [pair[1].fileno() for pair in pairs]
        environment = {
            **os.environ,
            DESCRIPTORS: ",".join(map(str, theirs)),
            LOG_LEVEL: self._log_level,
        }
        self._process = subprocess.Popen(
            module_command(self.MODULE), pass_fds=theirs, env=environment, stdin=subprocess.DEVNULL
        )
        for _ours, far in pairs:
            far.close()
        self._lines = self._answers = b""
        self._patient = pairs[1][0]
        prompt = pairs[0][0]
        prompt.setblocking(False)
        self._prompt = prompt

    def stop(self) -> None:
        """Stop the process. Pending requests may be lost."""
        for connection in (self._prompt, self._patient):
            if connection is not None:
                connection.close()
        self._prompt = self._patient = None
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(2)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait()
            self._process = None

    # -- for the heartbeat loop -------------------------------------------------------------------------------

    def fileno(self) -> int | None:
        """Return the descriptor on which the loop waits for answers; None while the child is down."""
        prompt = self._prompt
        return None if prompt is None else prompt.fileno()

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        """Send a request on the fast socket without waiting; False if it cannot even be sent.

        :param at: the boot time to which it refers, s; now, if None.
        """
        return self.send_by_name(request.wire_name, at, **request.to_json())

    def send_by_name(self, verb: str, at: float | None = None, **arguments: Any) -> bool:
        """Ask for something and go on; False if it cannot even be sent.

        :param at: the boot time to which it refers, s; now, if None.
        """
        prompt = self._prompt
        if prompt is None:
            return False
        at = boot_time_s() if at is None else at
        message = {"id": next(self._numbers), "verb": verb, "at": at, "arguments": arguments}
        try:
            prompt.send(json.dumps(message).encode() + b"\n")
        except OSError:  # it has died, or hangs and its queue is full
            return False
        return True

    def receive(self) -> list[dict[str, Any]] | None:
        """Return the messages that have come in; None when the child has gone."""
        prompt = self._prompt
        if prompt is None:
            return None
        try:
            data = prompt.recv(65536)
        except BlockingIOError:
            return []
        except OSError:
            data = b""
        if not data or len(self._lines) > LONGEST_LINE:
            self._prompt = None
            prompt.close()
            return None
        *lines, self._lines = (self._lines + data).split(b"\n")
        try:
            return [parse_message(line) for line in lines]
        except ValueError:
            self.distrust()
            return None

    def distrust(self) -> None:
        """Treat the worker as dead after a malformed message, so that it is restarted."""
        log.error("%s sent an invalid message and will be restarted.", self.NAME)
        prompt = self._prompt
        self._prompt = None
        if prompt is not None:
            prompt.close()

    # -- for other threads ------------------------------------------------------------------------------------

    def send(self, request: WorkerRequest[Reply], timeout_s: float | None = None) -> Reply:
        """Send a request on the slow socket, and return its reply.

        :param timeout_s: instead of the one that the request declares.
        """
        timeout_s = request.default_timeout_s if timeout_s is None else timeout_s
        return unchecked_reply(request, self.ask(request.wire_name, timeout_s, **request.to_json()))

    def ask(self, verb: str, timeout_s: float = ASK_TIMEOUT_S, **arguments: Any) -> dict[str, Any]:
        """Ask for something and return the result.

        :raises WorkerDown: it does not run, or did not answer in time.
        :raises RequestRefused: that is too much to ask for.
        :raises ClusterError: what it answered.
        """
        if not self._asking.acquire(timeout=timeout_s):
            raise self.Down(
                Sentence("%(name)s was busy for %(seconds)s s.", name=self.WHAT, seconds=f"{timeout_s:.0f}"), self.LOOK
            )
        try:
            patient = self._patient
            if patient is None:
                raise self.Down(Sentence("%(name)s is not running.", name=self.NAME), RESTARTS)
            number = next(self._numbers)
            message = {"id": number, "verb": verb, "at": boot_time_s(), "within_s": timeout_s, "arguments": arguments}
            line = json.dumps(message).encode() + b"\n"
            if len(line) > LONGEST_LINE:
                raise RequestRefused(
                    Sentence("The request is too large. %(name)s did not receive it.", name=self.NAME),
                    Sentence("Request less at a time."),
                )
            try:
                patient.settimeout(timeout_s)
                patient.sendall(line)
                return result_from_dict(self._answer(patient, number))
            except ValueError:
                self._patient = None
                patient.close()
                raise self.Down(Sentence("%(name)s sent an invalid answer.", name=self.NAME), RESTARTS) from None
            except TimeoutError:
                raise self.Down(
                    Sentence(
                        "%(name)s did not answer within %(seconds)s s.", name=self.WHAT, seconds=f"{timeout_s:.0f}"
                    ),
                    self.LOOK,
                ) from None
            except OSError:
                self._patient = None  # the stream is out of step
                patient.close()
                raise self.Down(Sentence("%(name)s has stopped.", name=self.NAME), RESTARTS) from None
        finally:
            self._asking.release()

    def _answer(self, patient: socket.socket, number: int) -> dict[str, Any]:
        """Read the reply to a request, skipping late replies to earlier ones."""
        while True:
            while b"\n" not in self._answers:
                data = patient.recv(65536)
                if not data or len(self._answers) > LONGEST_LINE:
                    raise OSError("closed")
                self._answers += data
            line, _, self._answers = self._answers.partition(b"\n")
            found = parse_message(line)
            if found.get("id") == number:
                return found


def understood(child: WorkerProcess | None, read: Callable[[dict[str, Any]], Iterable[T]]) -> list[T] | None:
    """Return the received messages, parsed by ``read``; None if the worker has gone or sent nonsense."""
    messages = child.receive() if child else None
    if messages is None or child is None:
        return None
    try:
        return [item for message in messages for item in read(message)]
    except (AttributeError, KeyError, TypeError, ValueError, OverflowError):
        child.distrust()  # the loop, which keeps the addresses, must not end with it
        return None


def parse_message(line: bytes) -> dict[str, Any]:
    """Return a line of JSON from a worker, with its sentences.

    :raises ValueError: it is malformed.
    """
    try:
        found = json.loads(line)
    except RecursionError:
        raise ValueError("nested too deeply") from None
    if not isinstance(found, dict):
        raise ValueError("no message")
    return dict(restored(found, found.pop("sentences", None)))


def __getattr__(name: str) -> Any:
    from importlib import import_module

    for prefix, feature in (("Replicator", "replication"), ("Files", "files"), ("Services", "services"), ("Arbiter", "arbiter")):
        if name.startswith(prefix):
            return getattr(import_module(f"flask_hsmx_cluster.{feature}.process"), name)
    raise AttributeError(name)
