"""The host's Python hooks and health checks: their registration, and the process that calls them."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NoReturn, TypedDict

from flask import Flask

from .core import logs
from .core.i18n.sentence import Sentence, add_sentence_keys
from .services.config import Check, Hook

log = logging.getLogger(__name__)
log.addFilter(logs.sanitise)  # this process logs as the host app has set it up
#: Polling interval for finished calls, s.
REAP_EVERY_S = 0.02
#: Grace period after the time limit before a process is killed, s.
KILLED_AFTER_S = 0.1

Step = Literal["before_active", "after_active", "before_passive", "after_passive"]


@dataclass(frozen=True)
class RoleChange:
    """The argument of a hook.

    :param step: when it is called.
    :param role: the gateway's role once the change is complete.
    :param reason: why the role changes, in words.
    :param term: number of the term that begins or ends.
    """

    step: Step
    role: Literal["active", "passive"]
    reason: str
    term: int


HookFunction = Callable[[RoleChange], object]
CheckFunction = Callable[[], object]


@dataclass(frozen=True)
class Registered:
    """A hook or a check, and the callable if it is one."""

    function: Callable[..., object] | None
    stated: Hook | Check


class _RoleChangeJson(TypedDict):
    step: Step
    role: Literal["active", "passive"]
    reason: str
    term: int


class _Call(TypedDict):
    """A request to call a function. ``number`` is its index. ``told`` is a hook's argument; a check has none."""

    id: int
    number: int
    limit_s: float
    told: _RoleChangeJson | None


class HookRunner:
    """Runs each callable in a forked process, which the kernel ends at its time limit.

    :param connection: delivers one message per call; the runner exits when it closes.
    """

    def __init__(self, app: Flask, registered: Sequence[Registered], connection: socket.socket) -> None:
        self._app = app
        self._registered = registered
        self._connection = connection
        self._running: dict[int, tuple[int, float]] = {}  # call id and deadline (s), by pid

    def serve(self) -> None:
        """Serve until the connection is closed. The first message says that the app is loaded."""
        self._reply(0, "")
        while True:
            ready, _, _ = select.select([self._connection], [], [], REAP_EVERY_S if self._running else None)
            self._reap()
            if not ready:
                continue
            if not (data := self._connection.recv(65536)):
                break
            message = json.loads(data)
            pid = os.fork()
            if pid == 0:
                try:
                    self._call(message)
                finally:  # the child must never return into this loop
                    os._exit(1)
            self._running[pid] = message["id"], time.monotonic() + message["limit_s"] + KILLED_AFTER_S
        for pid in self._running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def _call(self, message: _Call) -> NoReturn:
        os.setsid()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, message["limit_s"])
        error = ""
        try:
            with self._app.app_context():
                function = self._registered[message["number"]].function
                change = message["told"]
                assert function is not None
                if (function() if change is None else function(RoleChange(**change))) is False:
                    error = Sentence("it returned False")
        except BaseException as problem:
            log.exception("A function failed")
            # The firmware's own code failed: its developer needs the exception's name.
            detail = f"{type(problem).__name__}: {problem}".splitlines()[0][:300].rstrip(".")
            error = Sentence("it raised an exception (%(detail)s)", detail=detail)
        self._reply(message["id"], error)
        os._exit(0)

    def _reap(self) -> None:
        """Reap children, and answer for those that exited without an answer."""
        for pid, (call_id, deadline) in list(self._running.items()):
            if is_overdue := time.monotonic() > deadline:  # the callable has disabled SIGALRM
                os.kill(pid, signal.SIGKILL)
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                del self._running[pid]
                code = os.waitstatus_to_exitcode(status)
                if is_overdue or code == -signal.SIGALRM:
                    with contextlib.suppress(ProcessLookupError):
                        os.killpg(pid, signal.SIGKILL)  # also kill the process's children
                    self._reply(call_id, Sentence("it exceeded its time limit and was stopped"))
                elif code:
                    self._reply(call_id, Sentence("its process exited with status %(code)s", code=code))

    def _reply(self, call_id: int, error: str) -> None:
        self._connection.send(json.dumps(add_sentence_keys({"id": call_id, "error": error})).encode())
