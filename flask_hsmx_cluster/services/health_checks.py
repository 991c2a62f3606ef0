"""The host's health checks: commands and callables that run periodically on both gateways."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ..alarms import Alarm
from ..errors import ClusterError
from ..linux.clock import boot_time_s
from ..readiness import MAX_AGE_S, Proof
from ..sentence import Sentence
from ..values import read
from .api import CheckStatus
from .config import Check
from .hooks import AppNotLoaded, Runner
from .interface import Participant, alarm_to_json, proof_to_json
from .subprocesses import Program
from .worker_api import CHECKS, ChecksReport, ChecksSetup

#: Polling period for due checks, s.
LOOK_INTERVAL_S = 0.2


@dataclass
class _Found:
    """The last result of a check.

    :param problem: empty if all was well.
    """

    at: float
    problem: str
    remedy: str = ""


class Checks(Participant):
    """The participant. Checks run on their own thread, so a slow check delays no step."""

    name = CHECKS.name
    order = 70

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._owner = ""
        self._checks: list[Check] = []
        self._found: dict[str, _Found] = {}
        self._due: dict[str, float] = {}
        self._thread: threading.Thread | None = None

    def configure(self, data: Mapping[str, object]) -> None:
        setup = read(ChecksSetup, data)
        self._owner = setup.owner
        self._checks = list(setup.checks)
        called = any(not check.command for check in self._checks)
        self._runner.use(self.name, setup.runner if called else (), self._owner)
        self._runner.keep()
        self._found = {}
        self._due = {}
        if self._checks and self._thread is None:
            self._thread = threading.Thread(target=self._run, name="checks", daemon=True)
            self._thread.start()

    def tick(self, now_s: float) -> None:
        self._runner.keep()

    def status(self) -> ChecksReport:
        now = boot_time_s()
        return {
            "checks": [self._check_status(check, now) for check in self._checks],
            "proofs": [proof_to_json(self._proof(check)) for check in self._checks if check.moves_role],
            "alarms": [alarm_to_json(alarm) for alarm in self._alarms()],
        }

    def _alarms(self) -> Iterator[Alarm]:
        for check in self._checks:
            if (found := self._found.get(check.name)) and found.problem:
                text = Sentence(
                    "Check %(name)s fails on this gateway: %(problem)s", name=check.name, problem=found.problem
                )
                yield Alarm(f"check_{check.name}", "critical" if check.moves_role else "warning", text, found.remedy)

    def _proof(self, check: Check) -> Proof:
        """Only a check that may move the role has a proof. The others may depend on the role."""
        name = check.name
        result = self._found.get(check.name)
        key = f"check_{name}"
        subject = Sentence("Check %(name)s", name=name)
        if result is None:
            return Proof(key, subject, False, Sentence("Check %(name)s has not run yet.", name=name))
        if result.problem:
            text = Sentence("Check %(name)s fails on the passive gateway.", name=name)
        else:
            text = Sentence("Check %(name)s passes on the passive gateway.", name=name)
        max_age_s = MAX_AGE_S + check.every_s + sum(other.limit_s for other in self._checks)  # they run in turn
        return Proof(key, subject, not result.problem, text, result.at, max_age_s)

    def _check_status(self, check: Check, now: float) -> CheckStatus:
        found = self._found.get(check.name)
        return {
            "name": check.name,
            "moves_role": check.moves_role,
            "every_s": check.every_s,
            "state": "unknown" if found is None else "bad" if found.problem else "good",
            "problem": found.problem if found else "",
            "checked_s": round(now - found.at, 1) if found else None,
        }

    def _run(self) -> None:
        while True:
            for check in self._checks:
                if boot_time_s() >= self._due.get(check.name, 0.0) and (check.command or self._runner.ready):
                    with contextlib.suppress(AppNotLoaded):  # nothing new is known
                        self._found[check.name] = self._carry_out(check)
                    self._due[check.name] = boot_time_s() + check.every_s
            time.sleep(LOOK_INTERVAL_S)

    def _carry_out(self, check: Check) -> _Found:
        """Run a check.

        :raises AppNotLoaded: it was not carried out.
        """
        try:
            if check.command:
                mark = f"{self._owner}:checks"
                Program(check.command, mark, privileged=False).succeed(check.limit_s)
            else:
                self._runner.call(check.number, check.limit_s, None)
        except AppNotLoaded:
            raise
        except ClusterError as error:
            return _Found(boot_time_s(), error.message, error.remedy)
        return _Found(boot_time_s(), "")
