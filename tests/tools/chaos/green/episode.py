"""Plays one episode on a green pair: change, watch, power-off, undo, recovery."""

from __future__ import annotations

import contextlib
import json
import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, LabError

from ..driver import REFUSALS
from .changes import KINDS
from .hotel import Hotel
from .machine import Machine
from .verdict import NO_ANSWER, NOT_READY, Episode, Observation, Write, caused_by_load, promised
from .writers import find_missing

POLL_INTERVAL_S = 1.0
#: A poll that is this late shows that the machine stood still. Its effects are excused for ``STALL_AGE_S``.
STALL_S = 1.0
STALL_AGE_S = 10.0
#: So does this load average for each processor: the agents then wait their turn, even if the judge does not.
STALL_LOAD = 4.0
#: The agents check some things once a minute, and get time for a resync after that.
RECOVERY_TIMEOUT_S = 120.0
#: Polls in a row that make a pair green again.
STEADY_POLLS = 3


@dataclass(frozen=True)
class Pace:
    """An episode's times, s.

    :param settle_s: from the change until green must be true.
    :param lasting_s: a warning that has lasted so long ends the watch.
    :param grace_s: bulk rows and files that are younger at a failover may be lost.
    :param service_timeout_s: until guests must be served and sales accepted.
    """

    settle_s: float = 60.0
    lasting_s: float = 15.0
    grace_s: float = 10.0
    service_timeout_s: float = 30.0


#: The invariant as it is stated.
FULL = Pace()
#: Passing early is stronger. A failure counts only if it repeats at the full pace.
EARLY = Pace(settle_s=10.0, lasting_s=6.0, grace_s=5.0)
#: Tries a kind's change and undo, and shows its harm or the warning. Its false greens do not count.
QUICK = Pace(settle_s=8.0, lasting_s=8.0, grace_s=3.0, service_timeout_s=10.0)


class Interrupted(Exception):
    """The run is to end."""


class Trial:
    """One episode on one pair. ``evidence`` collects both gateways' status on the way."""

    def __init__(self, hotel: Hotel, episode: Episode, pace: Pace, stop: threading.Event) -> None:
        self._hotel = hotel
        self._pace = pace
        self._stop = stop
        self._kind = KINDS[episode.kind]
        self._began = time.monotonic()
        self._stalled_at = -STALL_AGE_S
        self.observation = Observation(episode, self._kind.harmless)
        self.evidence: list[str] = []

    def prepare(self) -> Write:
        """Wait for a pair that is green and works, and return a new file that both gateways have.

        :raises LabError: the pair is not fit for an episode.
        """
        if problems := self._wait_until_green(discard=True) or self._wait_for_service():
            raise LabError(f"before the change: {', '.join(problems)}")
        hotel = self._hotel
        hotel.writers.writes.clear()
        page = hotel.writers.upload(hotel.active, "pages")
        if problems := self._retry(lambda: self._find_losses(hotel.lab.other(hotel.active), [page])):
            raise LabError(f"before the change: {', '.join(problems)}")
        return page

    def play(self, page: Write) -> None:
        """Fill in the observation."""
        hotel = self._hotel
        active = hotel.active
        gateway = active if self.observation.episode.side == "active" else hotel.lab.other(active)
        machine = Machine(hotel, gateway, page)
        try:
            self._kind.make(machine)
            self.watch(machine)
            self._keep_status("at the end of the watch")
            if self.observation.green:
                self._test(machine)
            machine.undo()
            rebooted = bool(hotel.off)
            hotel.start_programs()
            self._recover(undisturbed=machine.kept_role and not rebooted)
        except REFUSALS as error:
            self.observation.error = f"{type(error).__name__}: {error}"
        finally:
            with contextlib.suppress(*REFUSALS):
                machine.undo()
        self._keep_status("at the end")
        self.observation.took_s = round(time.monotonic() - self._began, 1)

    def watch(self, machine: Machine) -> None:
        """Watch until the pair is green after the settling time, or a warning has lasted."""
        observation = self.observation
        changed_at = green_at = time.monotonic()
        while True:
            warnings = self._poll()
            now = time.monotonic()
            alarms = warnings - {NOT_READY, NO_ANSWER} - self._excuse(warnings)
            observation.alarms = sorted({*observation.alarms, *alarms})
            observation.unready_polls += NOT_READY in warnings
            if not warnings:
                green_at = now
            if green_at - changed_at >= self._pace.settle_s or now - green_at >= self._pace.lasting_s:
                break
        observation.green = not warnings
        observation.warnings = sorted(warnings)
        observation.watched_s = round(now - changed_at, 1)
        self._hotel.find_holder()
        observation.moved = not machine.kept_role

    def _test(self, machine: Machine) -> None:
        """Find out whether green is true, now and after a power-off."""
        hotel = self._hotel
        observation = self.observation
        observation.damage = self._wait_for_service(self._pace.lasting_s)
        if observation.damage:
            return
        # The pair answers for a power-off only if it is still green.
        if self._poll(0) and (warnings := self._wait_until_green(timeout_s=self._pace.lasting_s)):
            observation.green = False
            observation.warnings = warnings
            return
        victim = hotel.lab.other(machine.gateway) if self._kind.other_fails else hotel.active
        died_at = hotel.power_off(victim)
        problems = self._wait_for_service()
        writes = hotel.writers.writes
        writes[:] = [write for write in writes if write.gateway != victim.name or write.at <= died_at]
        due = promised(writes, hotel.moves, self._pace.grace_s)
        problems += self._find_losses(hotel.lab.other(victim), due)
        observation.damage = [f"{problem} after the power-off" for problem in problems]
        self._keep_status(f"after the power-off of {victim.node_name}")
        hotel.boot(victim)

    def _recover(self, undisturbed: bool) -> None:
        """Wait for green, which must then be true again.

        :param undisturbed: there was no failover or reboot, which could explain lost or quarantined writes.
        """
        hotel = self._hotel
        observation = self.observation
        observation.unrecovered = self._wait_until_green(discard=not undisturbed)
        if observation.unrecovered:
            return
        writes = list(hotel.writers.writes)
        problems = self._wait_for_service()
        lacking = find_missing(hotel.active, writes)
        present = [write for write in writes if write not in lacking]
        problems += self._retry(lambda: self._find_losses(hotel.lab.other(hotel.active), present), FULL.settle_s)
        if undisturbed:
            problems += self._find_losses(hotel.active, lacking)
        if problems and (warnings := self._wait_until_green(timeout_s=FULL.lasting_s)):
            observation.unrecovered = warnings
        else:
            observation.damage_after_undo = problems

    def _poll(self, delay_s: float = POLL_INTERVAL_S) -> set[str]:
        """Return what the gateways warn of, without what a busy machine always causes."""
        due = time.monotonic() + delay_s
        self._sleep(delay_s)
        if time.monotonic() - due > STALL_S or os.getloadavg()[0] > STALL_LOAD * (os.cpu_count() or 1):
            self._stalled_at = time.monotonic()
        warnings = self._hotel.read_status()
        busy = {key for key in warnings if caused_by_load(key, stalled=False)}
        self.observation.load = sorted({*self.observation.load, *busy})
        return warnings - busy

    def _excuse(self, warnings: set[str]) -> set[str]:
        """Return the warnings that a recent stall of the machine explains, and note them."""
        stalled = time.monotonic() - self._stalled_at < STALL_AGE_S
        excused = {key for key in warnings if caused_by_load(key, stalled)}
        self.observation.load = sorted({*self.observation.load, *excused})
        return excused

    def _wait_until_green(self, discard: bool = False, timeout_s: float = RECOVERY_TIMEOUT_S) -> list[str]:
        """Return the last warnings if the pair does not get steadily green.

        :param discard: empty the quarantine, as an operator does after a failover.
        """
        deadline = time.monotonic() + timeout_s
        steady = 0
        while steady < STEADY_POLLS:
            warnings = self._poll()
            steady = 0 if warnings else steady + 1
            if warnings and time.monotonic() > deadline:
                return sorted(warnings)
            if discard and any(key.startswith("quarantine") for key in warnings):
                self._hotel.discard_quarantine()
        return []

    def _wait_for_service(self, timeout_s: float | None = None) -> list[str]:
        """Return what still fails after the timeout: the guests' traffic, or sales."""
        since = time.monotonic()

        def find_problems() -> list[str]:
            problems = self._hotel.guests.find_complaints()
            writes = list(self._hotel.writers.writes)
            if not any(write.stream == "sale" and write.at > since for write in writes):
                problems.append("no sale is accepted")
            return problems

        return self._retry(find_problems, timeout_s)

    def _retry(self, find_problems: Callable[[], list[str]], timeout_s: float | None = None) -> list[str]:
        deadline = time.monotonic() + (timeout_s or self._pace.service_timeout_s)
        while (problems := find_problems()) and time.monotonic() < deadline:
            self._sleep(POLL_INTERVAL_S / 2)
        return problems

    def _find_losses(self, gateway: Gateway, writes: list[Write]) -> list[str]:
        missing = find_missing(gateway, writes)
        if missing:
            self.evidence.append(f"===== missing on {gateway.node_name}: {[write.name for write in missing]}")
        counts = Counter(write.stream for write in missing)
        return [f"{stream}: {count} missing or different" for stream, count in sorted(counts.items())]

    def _keep_status(self, moment: str) -> None:
        for gateway in self._hotel.lab.gateways:
            try:
                status = json.dumps(gateway.call("status"), indent=1)
            except ClusterError as error:
                status = str(error)
            self.evidence.append(f"===== {gateway.node_name} {moment}, {time.strftime('%X')}\n{status}")

    def _sleep(self, seconds: float) -> None:
        if self._stop.wait(seconds):
            raise Interrupted
