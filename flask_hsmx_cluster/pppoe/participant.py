"""Dials PPPoE connections on the active gateway only, never on both.

After a handover the gateway dials at once, because the peer has stopped its pppd. Otherwise it waits as long as the
peer's worker may outlive its agent (``bound_s``), plus a margin.

No gateway knows whether its hang-up has reached the provider. So each attempt begins by ending the last known sessions
of both gateways. The provider ignores that for a session that has ended already.

One thread starts every ``pppd`` and reads its log. The participant's methods only set the wanted state.
"""

import contextlib
import logging
import math
import os
import random
import select
import threading
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from ..core.backoff import compute_delay_s
from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.linux.ports import count_carrier_returns
from ..core.logs import FailureLog
from ..core.rpc.dispatch import handles
from ..core.settings.pppoe import Connection
from ..core.values import read, write
from ..errors import ConfigError, RequestRefused
from ..services.interface import Participant, Stage, Transition
from .api import ConnectionStatus
from .peer_api import Session
from .pppd import Pppd, read_mac, send_padt, terminate_orphaned_pppd_processes
from .worker_api import ALARM_DELAY_S, PPPOE, PPPoEReport, PPPoESetup, WorkerSetConnection

log = logging.getLogger(__name__)
#: The time for a clean disconnect before pppd is killed, in seconds. A handover waits longer than this.
DISCONNECT_TIMEOUT_S = 0.4
#: Extra seconds that the peer's worker is given to end its sessions, beyond its watchdog timeout.
MARGIN_S = 0.1
#: Dialling takes this long at most, in seconds.
DIAL_TIMEOUT_S = 40.0
#: The first and the maximum redial delay, in seconds. The delay doubles, with 20 % jitter.
REDIAL_DELAYS_S = (1.0, 60.0)
#: The redial delays after a refused password, in seconds. Providers lock an account that retries too often.
REFUSED_DELAYS_S = (15.0, 600.0)
#: Many providers end each session once a day. So the first end in this many seconds gets ``ALARM_DELAY_S``.
ROUTINE_END_INTERVAL_S = 3600.0
#: A session that lasts this long resets the back-off, in seconds.
STABLE_UPTIME_S = 30.0


class Dialler:
    """The wanted and the actual state of one PPPoE connection. The caller must hold the lock of :class:`PPPoE`."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.pppd: Pppd | None = None
        self.paused = False
        """An operator has disconnected it."""
        self.attempts = 0
        self.due_at = 0.0
        self.since = boot_time_s()
        self.fault = ""
        self.refused = False
        self.quiet_until = -math.inf
        """Until then a routine end of the session raises no alarm."""
        self._dropped_at = -math.inf
        self.sessions: list[Session] = []
        """The last session that was up, and the latest that never came up."""
        self._established: list[Session] = []
        self._carrier_returns = count_carrier_returns(connection.port)
        self._kill_at = 0.0
        self._trouble = FailureLog(log, f"PPPoE connection {connection.name} is up again")

    @property
    def is_up(self) -> bool:
        return self.pppd is not None and self.pppd.log.stage == "up" and not self._kill_at

    @property
    def is_disconnecting(self) -> bool:
        return bool(self._kill_at)

    @property
    def session(self) -> Session | None:
        """The session of the running pppd, once the provider has granted it."""
        progress = self.pppd.log if self.pppd else None
        if progress is None or not (0 < progress.session < 0xFFFF and progress.concentrator_mac):
            return None
        return Session(self.connection.name, progress.session, progress.concentrator_mac, progress.own_mac)

    def reset_redial_delay(self) -> None:
        self.attempts = 0
        self.due_at = 0.0

    def retry_now(self, now: float) -> None:
        """Skip the redial delay, and give up a search for the provider that began under worse conditions."""
        self.reset_redial_delay()
        if self.pppd is not None and self.pppd.log.stage == "discovery":
            self.release(now)

    def follow_carrier(self, now: float) -> None:
        before = self._carrier_returns
        self._carrier_returns = count_carrier_returns(self.connection.port)
        if self._carrier_returns != before and not self.refused:
            self.retry_now(now)

    def dial(self, program: str, directory: Path, now: float) -> None:
        self.attempts = self.attempts + 1
        self.since = now
        try:
            self.pppd = Pppd(self.connection, program, directory)
        except ConfigError as error:
            self.fault = join_sentences([error.message, error.remedy])
            self._schedule_redial(now, REDIAL_DELAYS_S)

    def release(self, now: float) -> None:
        """Disconnect the session cleanly."""
        if self.pppd is not None and not self._kill_at:
            self.pppd.terminate()
            self._kill_at = now + DISCONNECT_TIMEOUT_S

    def kill(self) -> None:
        """End the session at once by killing pppd."""
        if self.pppd is not None:
            self.pppd.kill()
            self._kill_at = self._kill_at or boot_time_s()

    def poll(self, now: float) -> float:
        """Update the connection's state from pppd. Return when to poll again, in seconds on the boot clock."""
        if self.pppd is None:
            return self.due_at
        was_up = self.is_up
        is_running = self.pppd.read()
        if session := self.session:
            if self.pppd.log.stage == "up":
                self._established = [session]
            self.sessions = list(dict.fromkeys([*self._established, session]))
        if is_running:
            if self.is_up and not was_up:
                self.since = now
                self.fault = ""
                self._trouble.over()
            if self._kill_at:
                if now >= self._kill_at:
                    self.pppd.kill()
                return max(self._kill_at, now + 0.05)
            if not self.is_up and now - self.since > DIAL_TIMEOUT_S:
                self.pppd.log.fault = Sentence(
                    "The connection was not established within %(seconds)s s.", seconds=f"{DIAL_TIMEOUT_S:.0f}"
                )
                self.release(now)
            return now + 60 if self.is_up else self.since + DIAL_TIMEOUT_S + 0.01
        progress = self.pppd.log
        ended = bool(self._kill_at) and not progress.fault
        lasted_s = now - self.since if was_up else 0.0
        self.pppd = None
        self._kill_at = 0.0
        self.since = now
        if ended:
            self.reset_redial_delay()
            return now
        self.fault = progress.fault
        self.refused = progress.wrong_password
        self._trouble.failed(f"PPPoE connection {self.connection.name}: {self.fault}")
        if progress.stage == "up":
            is_routine = now - self._dropped_at >= ROUTINE_END_INTERVAL_S
            self.quiet_until = now + ALARM_DELAY_S if is_routine else -math.inf
            self._dropped_at = now
        if self.refused:
            self.quiet_until = -math.inf
        if lasted_s >= STABLE_UPTIME_S:
            self.attempts = 1
        self._schedule_redial(now, REFUSED_DELAYS_S if progress.wrong_password else REDIAL_DELAYS_S)
        return self.due_at

    def _schedule_redial(self, now: float, bounds: tuple[float, float]) -> None:
        self.due_at = now + compute_delay_s(self.attempts, *bounds) * random.uniform(0.8, 1.2)


class PPPoE(Participant):
    """Dials the connections while this gateway is active.

    :param transition: the latest role change, which says whether the peer has released the active role.
    """

    name = PPPOE.name
    order = 10
    exclusive = True

    def __init__(self, transition: Transition) -> None:
        self._transition = transition
        self._changed = threading.Condition()
        self._diallers: dict[str, Dialler] = {}
        self._leaving: list[Dialler] = []  # the diallers of connections that were removed or changed
        self._setup = PPPoESetup()
        self._serving = False
        self._stopped = False
        self._may_dial_at = 0.0
        self._wakeup, self._wakeup_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._closed = False
        self._thread: threading.Thread | None = None

    # -- steps and commands -------------------------------------------------------------------------------------

    def configure(self, data: Mapping[str, object]) -> None:
        """Apply the configured connections. Unchanged connections keep their sessions."""
        setup = read(PPPoESetup, data)
        with self._changed:
            if setup.connections and self._thread is None:
                self._start_dialling_thread(Path(setup.directory))
            diallers = {}
            for connection in setup.connections:
                known = self._diallers.get(connection.name)
                diallers[connection.name] = known if known and known.connection == connection else Dialler(connection)
            self._leaving += [dialler for dialler in self._diallers.values() if dialler not in diallers.values()]
            self._diallers = diallers
            for session in set(setup.others).difference(self._setup.others):
                # After a quick failover, the session that blocks the line is reported only now.
                if session.name in diallers and session.mac != read_mac(diallers[session.name].connection.port):
                    diallers[session.name].retry_now(boot_time_s())
            self._setup = setup
            self._wake()

    def is_awaited(self, stage: Stage) -> bool:
        return self._thread is not None and stage is not Stage.BEFORE_ACTIVE

    def before_active(self) -> None:
        with self._changed:
            self._stopped = False  # do not dial yet: the takeover may still fail

    def after_active(self) -> None:
        """Dial, as soon as the other gateway's sessions have ended."""
        with self._changed:
            if self._serving or self._stopped:
                return
            now = boot_time_s()
            for dialler in self._diallers.values():
                dialler.paused = False
                dialler.reset_redial_delay()
                dialler.fault = ""
            self._serving = True
            self._may_dial_at = now if self._transition.released else now + self._setup.bound_s + MARGIN_S
            self._wake()

    def before_passive(self) -> None:
        """Disconnect every session cleanly and wait for that, because the peer dials once it becomes active.

        Those that take longer than :data:`DISCONNECT_TIMEOUT_S` are killed.
        """
        with self._changed:
            self._serving = False
            now = boot_time_s()
            for dialler in self._list_diallers():
                dialler.release(now)
            self._wake()
            if not self._changed.wait_for(
                lambda: all(dialler.pppd is None for dialler in self._list_diallers()), DISCONNECT_TIMEOUT_S
            ):
                for dialler in self._list_diallers():
                    dialler.kill()
                self._wake()

    after_passive = before_passive

    def stop_now(self) -> None:
        with self._changed:
            self._serving = False
            self._stopped = True
            for dialler in (*self._diallers.values(), *self._leaving):
                dialler.kill()
            self._wake()

    def tick(self, now_s: float) -> None:
        with self._changed:
            for dialler in self._diallers.values():
                dialler.follow_carrier(now_s)
            self._wake()  # Wake the dialling thread regularly, in case its own timers were delayed by a stopped clock.

    @handles(WorkerSetConnection)
    def set_connection(self, request: WorkerSetConnection) -> None:
        """Dial a connection now, or disconnect it until the role moves.

        :raises RequestRefused: there is no such connection, it is switched off, or this gateway is not the active one.
        """
        name = request.name
        with self._changed:
            dialler = self._diallers.get(name)
            if dialler is None:
                raise RequestRefused(
                    Sentence("There is no such PPPoE connection."), Sentence("Check the list of connections.")
                )
            if not self._serving:
                raise RequestRefused(
                    Sentence("Connections are dialled on the active gateway only."),
                    Sentence("Do this on the active gateway."),
                )
            if not dialler.connection.enabled:
                raise RequestRefused(
                    Sentence("%(name)s is disabled in the settings.", name=name), Sentence("Enable it first.")
                )
            dialler.paused = not request.connect
            dialler.reset_redial_delay()
            self._wake()

    def status(self) -> PPPoEReport:
        with self._changed:
            now = boot_time_s()
            return {
                "connections": [self._build_connection_status(dialler, now) for dialler in self._diallers.values()],
                "sessions": [write(session) for dialler in self._diallers.values() for session in dialler.sessions],
                "others": write(self._setup.others),
                "routine_ends": [name for name, dialler in self._diallers.items() if now < dialler.quiet_until],
                "alarms": [
                    alarm.as_dict() for dialler in self._diallers.values() for alarm in self._build_alarms(dialler, now)
                ],
            }

    # -- the thread --------------------------------------------------------------------------------------------

    def _start_dialling_thread(self, directory: Path) -> None:
        """Start the dialling thread.

        The thread must outlive every pppd that it has started, because the kernel kills them when it ends.
        """
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory.chmod(0o700)
        terminate_orphaned_pppd_processes(directory)
        self._thread = threading.Thread(target=self._run, name="pppoe dialler", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Kill every pppd, and end the dialling thread once they are gone."""
        self._closed = True
        self.stop_now()

    def _run(self) -> None:
        while True:
            try:
                with self._changed:
                    next_polls = self._dial_or_disconnect_as_needed(boot_time_s())
                    self._changed.notify_all()
                    sources = [dialler.pppd for dialler in self._list_diallers() if dialler.pppd is not None]
                    if self._closed and not sources:
                        return
                watched: list[int | Pppd] = [self._wakeup, *sources]
                ready = select.select(watched, [], [], max(0.0, next_polls - boot_time_s()))[0]
                if self._wakeup in ready:
                    os.read(self._wakeup, 4096)
            except Exception:
                log.exception("Unexpected error in the PPPoE thread")
                threading.Event().wait(1)

    def _dial_or_disconnect_as_needed(self, now: float) -> float:
        """Dial or disconnect each connection as needed. Return when to poll again, in seconds on the boot clock."""
        next_polls = [dialler.poll(now) for dialler in self._list_diallers() if dialler.pppd is not None]
        self._leaving = [dialler for dialler in self._leaving if dialler.pppd is not None]
        for dialler in self._leaving:
            dialler.release(now)
            next_polls.append(now + 0.05)
        # Do not dial while a removed connection is still ending, as the new one may use the same account or line.
        busy = {name for dialler in self._leaving for name in (dialler.connection.name, dialler.connection.port)}
        for dialler in self._diallers.values():
            if not self._should_dial(dialler):
                dialler.release(now)
                next_polls.append(now + 0.05 if dialler.pppd is not None else now + 60)
            elif dialler.pppd is None and busy.isdisjoint((dialler.connection.name, dialler.connection.port)):
                due_at = max(dialler.due_at, self._may_dial_at)
                if now >= due_at:
                    self._terminate_former_sessions(dialler)
                    dialler.dial(self._setup.program, Path(self._setup.directory), now)
                    due_at = now
                next_polls.append(due_at)
        return min([*next_polls, now + 60])

    def _terminate_former_sessions(self, dialler: Dialler) -> None:
        """End the connection's former sessions at the provider, unless another connection now has the same id."""
        connection = dialler.connection
        in_use = [
            replace(session, name=connection.name) for other in self._list_diallers() if (session := other.session)
        ]
        for former in dict.fromkeys([*dialler.sessions, *self._setup.others]):
            if former.name == connection.name and former not in in_use:
                send_padt(connection.port, former.mac, former.concentrator_mac, former.session)

    def _list_diallers(self) -> list[Dialler]:
        return [*self._diallers.values(), *self._leaving]

    def _should_dial(self, dialler: Dialler) -> bool:
        return self._serving and dialler.connection.enabled and not dialler.paused

    def _wake(self) -> None:
        with contextlib.suppress(BlockingIOError):  # A full pipe means that the thread is about to wake up anyway.
            os.write(self._wakeup_writer, b"\0")

    # -- status -------------------------------------------------------------------------------------------------

    def _build_connection_status(self, dialler: Dialler, now: float) -> ConnectionStatus:
        state, text = self._describe_state(dialler, now)
        progress = dialler.pppd.log if dialler.pppd is not None else None
        up = progress if state == "up" else None
        return {
            "name": dialler.connection.name,
            "port": dialler.connection.port,
            "state": state,
            "text": text,
            "fault": dialler.fault,
            "since_s": round(now - dialler.since, 1),
            "attempts": dialler.attempts,
            "address": up.address if up else "",
            "router": up.router if up else "",
            "interface": up.interface if up else "",
            "session": progress.session if progress else 0,
            "concentrator_mac": progress.concentrator_mac if progress else "",
            "mac": progress.own_mac if progress else "",
        }

    def _build_alarms(self, dialler: Dialler, now: float) -> Iterator[Alarm]:
        if (
            not self._should_dial(dialler)
            or dialler.is_up
            or now < max(self._may_dial_at, dialler.quiet_until)
            or not (dialler.fault or now - dialler.since > ALARM_DELAY_S)
        ):
            return
        yield Alarm(
            "pppoe_*",
            "critical" if dialler.connection.default_route else "warning",
            join_sentences(
                [Sentence("PPPoE connection %(name)s is down.", name=dialler.connection.name), dialler.fault]
            ),
            Sentence("Correct the user name and password.")
            if dialler.refused
            else Sentence(
                "Check the line on %(port)s and the modem. The gateway redials automatically.",
                port=dialler.connection.port,
            ),
            subject=dialler.connection.name,
        )

    def _describe_state(self, dialler: Dialler, now: float) -> tuple[str, str]:
        if dialler.pppd is not None:
            if dialler.is_disconnecting:
                return "ending", Sentence("Disconnecting")
            if dialler.is_up:
                return "up", Sentence("Up with %(address)s", address=dialler.pppd.log.address)
            if dialler.pppd.log.stage == "discovery":
                return "dialling", Sentence(
                    "Looking for an access concentrator on %(port)s", port=dialler.connection.port
                )
            return "dialling", Sentence("Negotiating with the provider")
        if not dialler.connection.enabled:
            return "off", Sentence("Disabled")
        if not self._serving:
            return "down", Sentence("Down: this gateway is not active")
        if dialler.paused:
            return "held", Sentence("Disconnected by an operator until it is connected again or a failover occurs")
        if now < self._may_dial_at:
            return "waiting", Sentence(
                "Waiting %(seconds)s s for the other gateway's session to end", seconds=f"{self._may_dial_at - now:.1f}"
            )
        if dialler.fault:
            return "error", Sentence(
                "%(fault)s The next attempt is in %(seconds)s s.",
                fault=dialler.fault,
                seconds=f"{max(0.0, dialler.due_at - now):.0f}",
            )
        return "dialling", Sentence("About to dial")


def create_participants(transition: Transition) -> list[Participant]:
    return [PPPoE(transition)]
