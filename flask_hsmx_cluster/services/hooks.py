"""Runs the host's hooks at a change of role: commands, and callables in a process that has the app."""

import contextlib
import itertools
import json
import logging
import os
import signal
import socket
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from typing import TypedDict

from ..core.backoff import Backoff
from ..core.health.alarms import Alarm
from ..core.health.proofs import Proof
from ..core.i18n.sentence import Sentence, join_sentences, replace_unprintable, restore_translatable_texts
from ..core.linux.clock import boot_time_s
from ..core.logs import FailureLog
from ..core.redaction import redact_output
from ..core.values import read, write
from ..errors import ClusterError
from . import startable
from .api import HookStatus
from .config import RUNNER_FD, Argv, Hook
from .interface import Participant, Stage, Transition
from .subprocesses import CommandFailed, Program, kill_leftovers, terminate_programs
from .worker_api import APP_NOT_LOADED, HOOKS, FirmwareSetup, HooksReport

log = logging.getLogger(__name__)
#: The first and the maximum delay before the hook runner is restarted, in seconds. Each failure doubles the delay.
MIN_RESTART_DELAY_S = 5.0
MAX_RESTART_DELAY_S = 160.0
#: The hook runner kills a call at its timeout. Its reply may arrive this many seconds after that timeout.
REPLY_GRACE_S = 0.2
_UNREADABLE = FailureLog(log, "The hook runner's replies are readable again", logging.WARNING)
_SEE_LOG = Sentence("See the output of `flask cluster hooks` in the agent's log: journalctl -u hsmx-cluster-agent")
#: A hook's failure is shown until the hook succeeds again, but for at most this many seconds.
MAX_FAILURE_AGE_S = 24 * 3600.0


class HookContext(TypedDict):
    """The details of a role change that are passed to a hook."""

    step: str
    role: str
    reason: str
    term: int


class AppNotLoaded(CommandFailed):
    """The process that runs the app's hooks and checks is down, so the result of a call is unknown."""


class Runner:
    """Client of the process that runs the host's callables. Thread-safe.

    ``flask cluster hooks`` loads the app once, without the agent's capabilities. It forks for each call, which isolates
    hangs and crashes. It needs as much memory as the app, so it runs only if there are callables.
    """

    def __init__(self) -> None:
        self._argv: Argv = ()
        self._mark = ""
        self._users: set[str] = set()
        self._program: Program | None = None
        self._pid = 0  # The process that has loaded the app. It may be a service, for which the program only stands.
        self._socket: socket.socket | None = None
        self._call_ids = itertools.count(1)
        self._waiting: dict[int, Future[str]] = {}
        self._restarts = Backoff(MIN_RESTART_DELAY_S, MAX_RESTART_DELAY_S)
        self._lock = threading.Lock()  # This lock guards the state of the calls. It is held only briefly.
        self._process_lock = threading.Lock()  # This lock is held while the runner starts or stops, which can be slow.
        self.ready = False  #: True once the runner process has loaded the app.
        self.responsive_at: float | None = None  #: when the loaded app was last seen waiting for calls

    def register_participant(self, user: str, argv: Argv, owner: str) -> None:
        """Record whether a component (hooks or checks) needs the runner process. This does not start the process.

        :param argv: the command that starts the runner; empty if the component no longer needs the runner.
        :param owner: this gateway's state directory.
        """
        with self._process_lock:
            self._users = self._users | {user} if argv else self._users - {user}
            if argv and (argv, f"{owner}:app") != (self._argv, self._mark):
                self._stop()
                self._restarts.reset()
                self._argv = argv
                self._mark = f"{owner}:app"
                kill_leftovers(self._mark)
            if not self._users:
                self._stop()

    @property
    def is_needed(self) -> bool:
        return bool(self._users)

    def ensure_running(self) -> None:
        """Start the runner if it is needed and not running.

        Call this only from a long-lived thread: the runner dies with the thread that started it.

        :raises CommandFailed: the runner cannot be started.
        """
        if not self._process_lock.acquire(blocking=False):
            return  # another thread is starting or stopping the runner
        try:
            if self._program is not None:
                if self._program.code() is None:
                    if self.ready and self._program.is_responsive(self._pid):
                        self.responsive_at = boot_time_s()
                    return
                self._stop()  # Stop explicitly, because a child process of a hook may keep the connection open.
            if self._users and self._restarts.begin_attempt_if_due(boot_time_s()):
                self._start()
        finally:
            self._process_lock.release()

    def _start(self) -> None:
        own_socket, runner_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with runner_socket:
            program = Program(
                self._argv,
                self._mark,
                captured=False,
                privileged=False,
                pass_fds=(runner_socket.fileno(),),
                environment={RUNNER_FD: str(runner_socket.fileno())},
            )
        with self._lock:
            self._program = program
            self._socket = own_socket
            self._waiting = {}
        threading.Thread(
            target=self._read_replies, args=(own_socket, self._waiting), name="runner", daemon=True
        ).start()

    def call(self, number: int, limit_s: float, context: HookContext | None) -> None:
        """Run a callable and wait for it.

        :param context: the argument of a hook; None for a check.
        :raises AppNotLoaded: it was not called, or its result is unknown.
        :raises CommandFailed: it failed or timed out.
        """
        with self._lock:
            if self._socket is None:
                raise AppNotLoaded(Sentence("the app is not loaded."), _SEE_LOG)
            call_id = next(self._call_ids)
            answer = Future[str]()
            waiting = self._waiting
            program = self._program
            waiting[call_id] = answer
            message = {"id": call_id, "number": number, "limit_s": limit_s, "told": context}
            with contextlib.suppress(OSError):  # if sending fails, no reply will come
                self._socket.send(json.dumps(message).encode(), socket.MSG_DONTWAIT)
        try:
            error = answer.result(limit_s + REPLY_GRACE_S)
        except TimeoutError:
            # A child process of the runner may keep the connection open.
            if program is not None and program.code() is not None:
                raise AppNotLoaded(Sentence("the process that runs the app's hooks has exited."), _SEE_LOG) from None
            late = Sentence("it did not finish within %(seconds)s s and was killed.", seconds=f"{limit_s:.1f}")
            raise CommandFailed(late, Sentence("Find out what it is waiting for.")) from None
        finally:
            waiting.pop(call_id, None)
        if error:
            raise CommandFailed(
                Sentence("%(text)s.", text=error), Sentence("See the agent's log (journalctl -u hsmx-cluster-agent).")
            )

    def _stop(self) -> None:
        """Stop the runner and its children."""
        with self._lock:
            if self._socket is not None:
                with contextlib.suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)
            self._mark_disconnected()
            program = self._program
            self._program = None
        if program is not None:
            terminate_programs([program], 0.2)
            kill_leftovers(self._mark)

    def _mark_disconnected(self) -> None:
        self.ready = False
        self._socket = None

    def _read_replies(self, own_socket: socket.socket, waiting: dict[int, Future[str]]) -> None:
        """Dispatch the runner's replies. The first reply means that the app is loaded."""
        with own_socket:
            with contextlib.suppress(OSError):  # a runner that was killed with unread requests resets the connection
                while data := own_socket.recv(65536):
                    with self._lock:
                        if self._socket is own_socket:
                            self._pid = self._pid if self.ready else _read_pid(data)
                            self.ready = True
                            self._restarts.delay_s = MIN_RESTART_DELAY_S
                    _dispatch_reply(data, waiting)
            with self._lock:
                if self._socket is own_socket:  # the runner exited unexpectedly
                    self._mark_disconnected()
        while waiting:
            with contextlib.suppress(KeyError):  # the caller has just timed out
                waiting.popitem()[1].set_exception(
                    AppNotLoaded(
                        Sentence("the process that runs the app's hooks has exited."),
                        _SEE_LOG,
                    )
                )


def _read_pid(greeting: bytes) -> int:
    with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError, OverflowError):
        return int(json.loads(greeting)["pid"])
    return 0


def _dispatch_reply(data: bytes, waiting: dict[int, Future[str]]) -> None:
    """Pass a reply to its caller. A callable may have written garbage, or replied twice."""
    try:
        answer = json.loads(data)
        future = waiting.pop(answer["id"], None)
        error = str(restore_translatable_texts(answer["error"], answer.get("sentences")))
    except ValueError, KeyError, TypeError, RecursionError:
        _UNREADABLE.failed("The hook runner's reply cannot be read")
        return
    _UNREADABLE.over()
    if future is not None:
        error = redact_output(error, environment=os.environ)
        future.set_result((error if error.isprintable() else replace_unprintable(error))[:300])


@dataclass
class _HookResult:
    """The result of a hook's last call."""

    at: float
    took_s: float
    error: ClusterError | None


class Hooks(Participant):
    """Calls the hooks of each step."""

    name = HOOKS.name
    order = 60

    def __init__(self, transition: Transition, runner: Runner) -> None:
        self._transition = transition
        self._hooks: list[Hook] = []
        self._runner = runner
        self._mark = ""
        self._running: Program | None = None
        self._outcomes: dict[tuple[str, str], _HookResult] = {}
        self._is_passive = True
        self._ran_at_drain = False  # the ``after_passive`` hooks of this handover have been started
        self._ran_read_only = False  # the ``after_active`` hooks ran while writes waited
        self._obstacle = ""  # why a hook's command could not be run
        self._inspected_at: float | None = None

    def configure(self, data: Mapping[str, object]) -> None:
        setup = read(FirmwareSetup, data)
        self._mark = f"{setup.owner}:hooks"
        kill_leftovers(self._mark)
        self._hooks = sorted(setup.hooks, key=lambda hook: hook.order)
        has_callables = any(not hook.command for hook in self._hooks)
        self._runner.register_participant(self.name, setup.runner if has_callables else (), setup.owner)
        self._runner.ensure_running()

    def is_awaited(self, stage: Stage) -> bool:
        return any(hook.step == stage for hook in self._hooks)

    def before_active(self) -> None:
        self._is_passive = self._ran_at_drain = False
        self._ran_read_only = False
        self._call_hooks("before_active", "active")

    def after_active(self) -> None:
        self._ran_read_only = self._transition.writes_wait
        self._call_hooks("after_active", "active")

    def before_passive(self) -> None:
        self._ran_read_only = False
        self._call_hooks("before_passive", "passive")

    def at_drain(self) -> None:
        """Hosts rely on ``after_passive`` starting before the peer's ``after_active``, so it can't await the drain."""
        self._is_passive = self._ran_at_drain = True
        self._call_hooks("after_passive", "passive")

    def after_passive(self) -> None:
        self._is_passive = True
        if not self._ran_at_drain:
            self._call_hooks("after_passive", "passive")

    def stop_now(self) -> None:
        if (running := self._running) is not None and not self._ran_at_drain:
            running.send(signal.SIGKILL)

    def tick(self, now_s: float) -> None:
        if self._inspected_at is None or now_s - self._inspected_at >= startable.REINSPECT_INTERVAL_S:
            self._obstacle = next(self._find_unrunnable_hooks(), "")
            self._inspected_at = now_s
        self._runner.ensure_running()
        if self._ran_read_only and not self._transition.writes_wait and not self._is_passive:
            self.after_active()

    def status(self) -> HooksReport:
        now = boot_time_s()
        return {
            "ready": self._runner.ready or not self._runner.is_needed,
            "hooks": [self._build_hook_status(hook, now) for hook in list(self._hooks)],
            "alarms": [alarm.as_dict() for alarm in self._build_alarms(now)],
            "proofs": [write(self._build_readiness_proof())] if self._hooks and self._is_passive else [],
        }

    def _find_unrunnable_hooks(self) -> Iterator[str]:
        for hook in self._hooks:
            if hook.command and (why := startable.find_program_problem(hook.command)):
                yield Sentence("Hook %(name)s (%(step)s) would fail: %(why)s", name=hook.name, step=hook.step, why=why)

    def _build_readiness_proof(self) -> Proof:
        subject = Sentence("Hooks")
        observed_at = self._inspected_at
        if self._obstacle:
            return Proof("hooks", subject, False, self._obstacle, observed_at)
        if any(not hook.command for hook in self._hooks):
            if not self._runner.ready:
                return Proof("hooks", subject, False, APP_NOT_LOADED, observed_at)
            observed_at = self._runner.responsive_at
        return Proof("hooks", subject, True, Sentence("The hooks can be called on the passive gateway."), observed_at)

    def _build_alarms(self, now: float) -> Iterator[Alarm]:
        if self._runner.is_needed and not self._runner.ready:
            remedy = Sentence("Loading is retried automatically. %(remedy)s", remedy=_SEE_LOG)
            yield Alarm("hooks_app", "critical", APP_NOT_LOADED, remedy)
        if self._obstacle:
            yield Alarm("hooks_command", "warning", self._obstacle, startable.REMEDY)
        for hook in list(self._hooks):
            outcome = self._outcomes.get((hook.step, hook.name))
            if outcome and outcome.error and now - outcome.at < MAX_FAILURE_AGE_S:
                yield Alarm(
                    "hook_*",
                    "warning",
                    Sentence(
                        "Hook %(name)s (%(step)s) failed at the last role change: %(why)s",
                        name=hook.name,
                        step=hook.step,
                        why=outcome.error.message,
                    ),
                    Sentence(
                        "%(remedy)s This alarm clears when the hook succeeds, or after a day.",
                        remedy=outcome.error.remedy,
                    ),
                    subject=f"{hook.step}_{hook.name}",
                )

    def _build_hook_status(self, hook: Hook, now: float) -> HookStatus:
        outcome = self._outcomes.get((hook.step, hook.name))
        return {
            "name": hook.name,
            "step": hook.step,
            "order": hook.order,
            "limit_s": hook.limit_s,
            "state": "not_called" if outcome is None else "failed" if outcome.error else "done",
            "called_s": None if outcome is None else round(now - outcome.at, 1),
            "took_ms": None if outcome is None else round(outcome.took_s * 1000, 1),
            "problem": outcome.error.message if outcome and outcome.error else "",
        }

    def _call_hooks(self, step: str, role: str) -> None:
        """Call the hooks of a step in order.

        :raises CommandFailed: a hook failed; the others were still called.
        """
        context = HookContext(step=step, role=role, reason=self._transition.reason, term=self._transition.term)
        failed = []
        for hook in (candidate for candidate in self._hooks if candidate.step == step):
            began = boot_time_s()
            error = None
            try:
                self._call_hook(hook, context)
            except ClusterError as problem:
                error = problem
                failed.append(
                    Sentence("Hook %(name)s (%(step)s) failed: %(why)s", name=hook.name, step=step, why=error.message)
                )
            self._outcomes[step, hook.name] = _HookResult(began, boot_time_s() - began, error)
        if failed:
            raise CommandFailed(join_sentences(failed), Sentence("The role change continued anyway."))

    def _call_hook(self, hook: Hook, context: HookContext) -> None:
        limit_s = hook.limit_s
        if hook.step == Stage.ACTIVE:  # the wait of its commit is not the hook's fault
            limit_s += round(max(0.0, self._transition.commits_wait_until - boot_time_s()), 1)
        if hook.command:
            variables = {f"HSMX_CLUSTER_{key.upper()}": str(value) for key, value in context.items()}
            self._running = Program(hook.command, self._mark, privileged=False, environment=variables)
            try:
                self._running.wait_for_success(limit_s)
            finally:
                self._running = None
        else:
            self._runner.call(hook.number, limit_s, context)
