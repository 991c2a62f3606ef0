"""Dials PPPoE connections on the active gateway only, never on both.

After a handover the gateway dials at once, because the peer has ended its sessions. Otherwise it waits as long as the
peer's worker may outlive its agent (``bound_s``), plus a margin.

One thread starts every ``pppd`` and reads its log. The participant's methods only set the wanted state.
"""

from __future__ import annotations

import contextlib
import logging
import os
import random
import select
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path

from ..alarms import Alarm
from ..core.rpc.dispatch import handles
from ..core.settings.pppoe import Connection
from ..errors import ConfigError, RequestRefused
from ..linux.clock import boot_time_s
from ..logs import Trouble
from ..sentence import Sentence, joined
from ..services.interface import Participant, Transition, alarm_to_json
from ..values import read, write
from .api import ConnectionStatus
from .peer_api import Session
from .pppd import Pppd, end_orphans, send_padt
from .worker_api import PPPOE, PPPoEReport, PPPoESetup, WorkerSetConnection

log = logging.getLogger(__name__)
#: Time for a clean disconnect before pppd is killed, s; less than a handover waits.
RELEASE_S = 0.4
#: Added to the bound of the other gateway's process: it needs a moment to end what it runs, s.
MARGIN_S = 0.1
#: Dialling takes this long at most, s.
MAX_DIAL_S = 40.0
#: Waits between two attempts, s: the first, and the longest. It doubles, and varies by a fifth.
REDIAL_S = (1.0, 60.0)
#: ... after a refused password: providers close an account that asks too often.
REFUSED_S = (15.0, 600.0)
#: An active gateway without a session is an alarm after this time, s, or as soon as it is known why.
TIMEOUT_S = 15.0
#: A session that lasts this long resets the back-off, s.
LASTED_S = 30.0


class Dialler:
    """The wanted and actual state of one connection. Used only under the participant's lock."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.pppd: Pppd | None = None
        self.held = False
        """An operator has disconnected it."""
        self.attempts = 0
        self.due_at = 0.0
        self.since = boot_time_s()
        self.fault = ""
        self.refused = False
        self._end_by = 0.0
        self._trouble = Trouble(log, f"PPPoE connection {connection.name} is up again")

    @property
    def up(self) -> bool:
        return self.pppd is not None and self.pppd.log.stage == "up" and not self._end_by

    @property
    def ending(self) -> bool:
        return bool(self._end_by)

    def dial(self, program: str, directory: Path, now: float) -> None:
        self.attempts = self.attempts + 1
        self.since = now
        self.pppd = Pppd(self.connection, program, directory)
        try:
            self.pppd.start()
        except ConfigError as error:
            self.pppd = None
            self.fault = joined([error.message, error.remedy])
            self._wait(now, REDIAL_S)

    def release(self, now: float) -> None:
        """End its session properly."""
        if self.pppd is not None and not self._end_by:
            self.pppd.terminate()
            self._end_by = now + RELEASE_S

    def kill(self) -> None:
        """End its session at once."""
        if self.pppd is not None:
            self.pppd.kill()
            self._end_by = self._end_by or boot_time_s()

    def look(self, now: float) -> float:
        """Update the state from pppd. Return when to poll again (boot time, s)."""
        if self.pppd is None:
            return self.due_at
        was_up = self.up
        if self.pppd.read():
            if self.up and not was_up:
                self.since = now
                self.fault = ""
                self._trouble.over()
            if self._end_by:
                if now >= self._end_by:
                    self.pppd.kill()
                return max(self._end_by, now + 0.05)
            if not self.up and now - self.since > MAX_DIAL_S:
                self.pppd.log.fault = Sentence(
                    "The connection was not established within %(seconds)s s.", seconds=f"{MAX_DIAL_S:.0f}"
                )
                self.release(now)
            return now + 60 if self.up else self.since + MAX_DIAL_S + 0.01
        progress = self.pppd.log
        ended = bool(self._end_by) and not progress.fault
        lasted_s = now - self.since if was_up else 0.0
        self.pppd = None
        self._end_by = 0.0
        self.since = now
        if ended:
            self.attempts = 0
            self.due_at = 0.0
            return now
        self.fault = progress.fault
        self.refused = progress.wrong_password
        self._trouble.failed(f"PPPoE connection {self.connection.name}: {self.fault}")
        if lasted_s >= LASTED_S:
            self.attempts = 1
        self._wait(now, REFUSED_S if progress.wrong_password else REDIAL_S)
        return self.due_at

    def _wait(self, now: float, bounds: tuple[float, float]) -> None:
        first, longest = bounds
        self.due_at = now + min(first * 2 ** min(self.attempts - 1, 16), longest) * random.uniform(0.8, 1.2)


class PPPoE(Participant):
    """Dials the connections while this gateway is active.

    :param situation: knows whether the other gateway has passed the role on.
    """

    name = PPPOE.name
    order = 10
    exclusive = True

    def __init__(self, situation: Transition) -> None:
        self._situation = situation
        self._changed = threading.Condition()
        self._lines: dict[str, Dialler] = {}
        self._leaving: list[Dialler] = []  # of connections that were removed or changed
        self._program = "/usr/sbin/pppd"
        self._directory = Path("/nonexistent")
        self._bound_s = 1.5
        self._others: list[Session] = []
        self._ended: list[Session] = []  # of the others, since this gateway became active
        self._serving = False
        self._stopped = False
        self._from = 0.0
        self._wakeup, self._alarm = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._thread: threading.Thread | None = None

    # -- steps and commands -------------------------------------------------------------------------------------

    def configure(self, data: Mapping[str, object]) -> None:
        """Take the connections; those that did not change go on."""
        setup = read(PPPoESetup, data)
        with self._changed:
            if setup.connections and self._thread is None:
                self._begin(Path(setup.directory))
            self._program = setup.program
            self._bound_s = setup.bound_s
            self._others = list(setup.others)
            kept = {}
            for connection in setup.connections:
                line = self._lines.pop(connection.name, None)
                if line is None or line.connection != connection:
                    if line is not None:
                        self._leaving.append(line)
                    line = Dialler(connection)
                kept[connection.name] = line
            self._leaving += self._lines.values()
            self._lines = kept
            self._wake()

    def before_active(self) -> None:
        with self._changed:
            self._stopped = False  # not dialled yet: it is not known whether the addresses will come

    def after_active(self) -> None:
        """Dial, as soon as the other gateway's sessions have ended."""
        with self._changed:
            released = self._situation.released
            if self._serving or self._stopped:
                return
            now = boot_time_s()
            for line in self._lines.values():
                line.held = False
                line.attempts = 0
                line.due_at = 0.0
                line.fault = ""
            self._serving = True
            self._from = now if released else now + self._bound_s + MARGIN_S
            self._ended = list(self._others) if released else []
            self._wake()

    def before_passive(self) -> None:
        """End every session properly, and wait for it: the other gateway dials when it gets the role."""
        self._release()

    def after_passive(self) -> None:
        self._release()

    def stop_now(self) -> None:
        with self._changed:
            self._serving = False
            self._stopped = True
            for line in (*self._lines.values(), *self._leaving):
                line.kill()
            self._wake()

    def tick(self, now_s: float) -> None:
        with self._changed:
            self._wake()  # the thread has timers of its own; this is for a clock that stood still

    @handles(WorkerSetConnection)
    def set_connection(self, request: WorkerSetConnection) -> None:
        """Dial a connection now, or disconnect it until the role moves.

        :raises RequestRefused: there is no such connection, it is switched off, or this gateway is not the active one.
        """
        name = request.name
        with self._changed:
            line = self._lines.get(name)
            if line is None:
                raise RequestRefused(
                    Sentence("There is no such PPPoE connection."), Sentence("Check the list of connections.")
                )
            if not self._serving:
                raise RequestRefused(
                    Sentence("Connections are dialled on the active gateway only."),
                    Sentence("Do this on the active gateway."),
                )
            if not line.connection.enabled:
                raise RequestRefused(
                    Sentence("%(name)s is disabled in the settings.", name=name), Sentence("Enable it first.")
                )
            line.held = not request.connect
            line.due_at = 0.0
            line.attempts = 0
            self._wake()

    def status(self) -> PPPoEReport:
        with self._changed:
            now = boot_time_s()
            return {
                "connections": [self._shown(line, now) for line in self._lines.values()],
                "others": write(self._others),
                "alarms": [alarm_to_json(alarm) for line in self._lines.values() for alarm in self._alarms(line, now)],
            }

    # -- the thread --------------------------------------------------------------------------------------------

    def _begin(self, directory: Path) -> None:
        """Start the thread. It lives as long as the process: what it starts ends with it."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory.chmod(0o700)
        self._directory = directory
        end_orphans(directory)
        self._thread = threading.Thread(target=self._run, name="pppoe dialler", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while True:
            try:
                with self._changed:
                    again = self._look(boot_time_s())
                    self._changed.notify_all()
                    sources = [line.pppd for line in self._all() if line.pppd is not None]
                watched: list[int | Pppd] = [self._wakeup, *sources]
                ready = select.select(watched, [], [], max(0.0, again - boot_time_s()))[0]
                if self._wakeup in ready:
                    os.read(self._wakeup, 4096)
            except Exception:
                log.exception("Unexpected error in the PPPoE thread")
                threading.Event().wait(1)

    def _look(self, now: float) -> float:
        """Do what is due. Returns when to look again (boot time, s)."""
        again = [now + 60]
        for line in self._all():
            again.append(line.look(now) if line.pppd is not None else now + 60)
        self._leaving = [line for line in self._leaving if line.pppd is not None]
        for line in self._leaving:
            line.release(now)
            again.append(now + 0.05)
        # Under another name, or on another port, it is still the same account, or the same wire.
        busy = {word for line in self._leaving for word in (line.connection.name, line.connection.port)}
        for line in self._lines.values():
            if not self._wants(line):
                line.release(now)
                again.append(now + 0.05 if line.pppd is not None else now + 60)
            elif line.pppd is None and busy.isdisjoint((line.connection.name, line.connection.port)):
                due_at = max(line.due_at, self._from)
                if now >= due_at:
                    self._end_session_of_other(line)
                    line.dial(self._program, self._directory, now)
                    due_at = now
                again.append(due_at)
        return min(again)

    def _end_session_of_other(self, line: Dialler) -> None:
        """Terminate the peer's leftover session at the provider before dialling."""
        left = [other for other in self._others if other.name == line.connection.name and other not in self._ended]
        self._ended += left
        for leftover in left:
            send_padt(line.connection.port, leftover.mac, leftover.concentrator_mac, leftover.session)

    def _all(self) -> list[Dialler]:
        return [*self._lines.values(), *self._leaving]

    def _wants(self, line: Dialler) -> bool:
        return self._serving and line.connection.enabled and not line.held

    def _release(self) -> None:
        """Disconnect every session, and kill those that take longer than :data:`RELEASE_S`."""
        with self._changed:
            self._serving = False
            now = boot_time_s()
            for line in self._all():
                line.release(now)
            self._wake()
            if not self._changed.wait_for(lambda: all(line.pppd is None for line in self._all()), RELEASE_S):
                for line in self._all():
                    line.kill()
                self._wake()

    def _wake(self) -> None:
        with contextlib.suppress(BlockingIOError):  # it is going to wake up anyway
            os.write(self._alarm, b"\0")

    # -- status -------------------------------------------------------------------------------------------------

    def _shown(self, line: Dialler, now: float) -> ConnectionStatus:
        state, text = self._state(line, now)
        progress = line.pppd.log if line.pppd is not None else None
        up = progress if state == "up" else None
        return {
            "name": line.connection.name,
            "port": line.connection.port,
            "state": state,
            "text": text,
            "fault": line.fault,
            "since_s": round(now - line.since, 1),
            "attempts": line.attempts,
            "address": up.address if up else "",
            "router": up.router if up else "",
            "interface": up.interface if up else "",
            "session": progress.session if progress else 0,
            "concentrator_mac": progress.concentrator_mac if progress else "",
            "mac": progress.own_mac if progress else "",
        }

    def _alarms(self, line: Dialler, now: float) -> Iterator[Alarm]:
        if not self._wants(line) or line.up or now < self._from or not (line.fault or now - line.since > TIMEOUT_S):
            return
        yield Alarm(
            f"pppoe_{line.connection.name}",
            "critical" if line.connection.default_route else "warning",
            joined([Sentence("PPPoE connection %(name)s is down.", name=line.connection.name), line.fault]),
            Sentence("Correct the user name and password.")
            if line.refused
            else Sentence(
                "Check the line on %(port)s and the modem. The gateway redials automatically.",
                port=line.connection.port,
            ),
        )

    def _state(self, line: Dialler, now: float) -> tuple[str, str]:
        if line.pppd is not None:
            if line.ending:
                return "ending", Sentence("Disconnecting")
            if line.up:
                return "up", Sentence("Up with %(address)s", address=line.pppd.log.address)
            if line.pppd.log.stage == "discovery":
                return "dialling", Sentence("Looking for an access concentrator on %(port)s", port=line.connection.port)
            return "dialling", Sentence("Negotiating with the provider")
        if not line.connection.enabled:
            return "off", Sentence("Disabled")
        if not self._serving:
            return "down", Sentence("Down: this gateway is not active")
        if line.held:
            return "held", Sentence("Disconnected by an operator until it is connected again or a failover occurs")
        if now < self._from:
            return "waiting", Sentence(
                "Waiting %(seconds)s s for the other gateway's session to end", seconds=f"{self._from - now:.1f}"
            )
        if line.fault:
            return "error", Sentence(
                "%(fault)s The next attempt is in %(seconds)s s.",
                fault=line.fault,
                seconds=f"{max(0.0, line.due_at - now):.0f}",
            )
        return "dialling", Sentence("About to dial")


def create_participants(transition: Transition) -> list[Participant]:
    return [PPPoE(transition)]
