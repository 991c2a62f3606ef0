"""The host's Python hooks and health checks: their registration, and the process that calls them."""

import contextlib
import json
import logging
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from io import FileIO
from typing import Literal, NoReturn, TypedDict

from flask import Flask
from sqlalchemy import Engine

from .core import logs
from .core.i18n.sentence import Sentence, add_translation_keys
from .core.linux.clock import wait_until
from .core.redaction import redact_output
from .core.values import Json
from .host import scheduled_jobs
from .replication.scope.host_app import host_database
from .services.config import Check, Hook

log = logging.getLogger(__name__)
log.addFilter(logs.sanitise)  # Add the filter here, because this process uses the host app's logging setup.
#: Polling interval for finished calls, in seconds.
REAP_EVERY_S = 0.02
#: Grace period after the time limit before a process is killed, in seconds.
KILLED_AFTER_S = 0.1
#: How long the app's threads get to finish their start-up work, in seconds. A scheduler's never ends.
START_UP_TIMEOUT_S = 1.0

Step = Literal["before_active", "after_active", "before_passive", "after_passive"]


@dataclass(frozen=True)
class RoleChange:
    """The argument of a hook.

    :param step: the point in the role change at which the hook is called.
    :param role: the gateway's role once the change is complete.
    :param reason: why the role changes, in words.
    :param term: the number of the period as active gateway (term) that begins or ends.
    """

    step: Step
    role: Literal["active", "passive"]
    reason: str
    term: int


HookFunction = Callable[[RoleChange], object]
CheckFunction = Callable[[], object]


@dataclass(frozen=True)
class Registered:
    """A registered hook or health check, together with its Python function if it has one."""

    function: Callable[..., object] | None
    stated: Hook | Check

    def call(self, app: Flask, change: RoleChange | None) -> str:
        """Call the function in an app context, a hook with ``change``. Return why it failed, or an empty string."""
        assert self.function is not None
        try:
            with app.app_context():
                result = self.function() if change is None else self.function(change)
        except (Exception, SystemExit, KeyboardInterrupt) as problem:
            log.exception("A function failed")
            # The firmware's own code failed: its developer needs the exception's name.
            detail = f"{type(problem).__name__}: {problem}".splitlines()[0]
            detail = redact_output(detail, environment=os.environ)[:300].rstrip(".")  # the agent lacks these variables
            return Sentence("it raised an exception (%(detail)s)", detail=detail)
        return Sentence("it returned False") if result is False else ""


class _Call(TypedDict):
    """A request to call the registered function with index ``number``.

    ``told`` has the fields of a hook's :class:`RoleChange`; a health check gets no argument.
    """

    id: int
    number: int
    limit_s: float
    told: Json | None


class HookRunner:
    """Runs each callable in a forked process, which the kernel ends at its time limit.

    :param connection: delivers one message per call; the runner exits when it closes.
    """

    def __init__(self, app: Flask, registered: Sequence[Registered], connection: socket.socket) -> None:
        self._app = app
        self._registered = registered
        self._connection = connection
        self._engines = _list_engines(app)
        # Maps each child's process id to its call id and its deadline in seconds.
        self._running: dict[int, tuple[int, float]] = {}

    def serve(self) -> None:
        """Handle calls until the connection is closed. First send a message that reports that the app is loaded."""
        self._connection.send(json.dumps({"id": 0, "error": "", "pid": os.getpid()}).encode())
        has_reported = False
        while True:
            # A starting agent may not listen yet.
            has_reported = has_reported or scheduled_jobs.report_won_locks(self._app)
            is_idle = has_reported and not self._running
            ready, _, _ = select.select([self._connection], [], [], None if is_idle else REAP_EVERY_S)
            self._reap_child_processes()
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
        scheduled_jobs.skip_in_background("gevent.monkey" in sys.modules)  # only gevent's threads outlive a fork
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, message["limit_s"])
        for engine in self._engines:
            # Every fork inherits the same pooled connections, so it must neither use nor close them.
            engine.dispose(close=False)
        change = message["told"]
        error = self._registered[message["number"]].call(self._app, None if change is None else RoleChange(**change))
        self._reply(message["id"], error)
        os._exit(0)

    def _reap_child_processes(self) -> None:
        """Collect the child processes that have exited, and send a reply for each child that did not reply itself."""
        for pid, (call_id, deadline) in list(self._running.items()):
            # A child outlives its deadline only if its function has disabled SIGALRM.
            if is_overdue := time.monotonic() > deadline:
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
        self._connection.send(json.dumps(add_translation_keys({"id": call_id, "error": error})).encode())


def leave_threads_behind() -> None:
    """Go on in a fork, which has none of the threads that the app has started, such as its scheduler's.

    The loader ends by becoming ``cat``, which waits for the fork's end. The agent and systemd watch its process id.
    """
    scheduled_jobs.resign()  # at once, because the web server may be starting too
    # A lock that a thread holds at the fork stays locked for good.
    wait_until(lambda: threading.active_count() == 1, START_UP_TIMEOUT_S, REAP_EVERY_S)
    sys.stdout.flush()
    sys.stderr.flush()
    waiting, alive = os.pipe()
    descriptors = list(map(int, os.listdir("/proc/self/fd")))
    if os.fork():
        signal.alarm(0)
        os.dup2(waiting, 0)
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                os.set_inheritable(descriptor, descriptor <= 2)
        os.execv("/bin/cat", ["cat"])
    os.close(waiting)
    os.register_at_fork(after_in_child=FileIO(alive, "w").close)
    scheduled_jobs.resign()  # a thread may have won the election since


def _list_engines(app: Flask) -> set[Engine]:
    """Return the engine that the host has given to the extension, and those of Flask-SQLAlchemy."""
    engines: set[Engine] = set()
    with app.app_context():
        for db in (host_database().db, app.extensions.get("sqlalchemy")):
            engines.update([db] if isinstance(db, Engine) else getattr(db, "engines", {}).values())
    return engines
