"""The host's health checks: commands and callables that run periodically on both gateways."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ..core.health.alarms import Alarm
from ..core.health.proofs import MAX_AGE_S, Proof
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.values import read, write
from ..errors import ClusterError
from .api import CheckStatus
from .config import Check
from .hooks import AppNotLoaded, Runner
from .interface import Participant
from .subprocesses import Program
from .worker_api import CHECKS, ChecksReport, FirmwareSetup

#: Polling period for due checks, in seconds.
POLL_INTERVAL_S = 0.2


@dataclass
class _CheckResult:
    """The last result of a check.

    :param problem: empty if the check passed.
    """

    at: float
    problem: str
    remedy: str = ""


class Checks(Participant):
    """Runs the health checks on a separate thread, so that a slow check does not delay a role change."""

    name = CHECKS.name
    order = 70

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._setup = FirmwareSetup()
        self._results: dict[str, _CheckResult] = {}
        self._due: dict[str, float] = {}
        self._thread: threading.Thread | None = None

    def configure(self, data: Mapping[str, object]) -> None:
        self._setup = read(FirmwareSetup, data)
        has_callables = any(not check.command for check in self._setup.checks)
        self._runner.register_participant(self.name, self._setup.runner if has_callables else (), self._setup.owner)
        self._runner.ensure_running()
        self._results = {}
        self._due = {}
        if self._setup.checks and self._thread is None:
            self._thread = threading.Thread(target=self._run, name="checks", daemon=True)
            self._thread.start()

    def tick(self, now_s: float) -> None:
        self._runner.ensure_running()

    def status(self) -> ChecksReport:
        now = boot_time_s()
        return {
            "checks": [self._build_check_status(check, now) for check in self._setup.checks],
            "proofs": [write(self._build_readiness_proof(check)) for check in self._setup.checks if check.moves_role],
            "alarms": [alarm.as_dict() for alarm in self._build_alarms()],
        }

    def _build_alarms(self) -> Iterator[Alarm]:
        for check in self._setup.checks:
            if (result := self._results.get(check.name)) and result.problem:
                text = Sentence(
                    "Check %(name)s fails on this gateway: %(problem)s", name=check.name, problem=result.problem
                )
                yield Alarm(
                    "check_*", "critical" if check.moves_role else "warning", text, result.remedy, subject=check.name
                )

    def _build_readiness_proof(self, check: Check) -> Proof:
        """Return a check's result as evidence that this gateway is ready to take over.

        Only checks that may cause a failover count. The result of other checks may depend on the role.
        """
        name = check.name
        result = self._results.get(check.name)
        key = f"check_{name}"
        subject = Sentence("Check %(name)s", name=name)
        if result is None:
            return Proof(key, subject, False, Sentence("Check %(name)s has not run yet.", name=name))
        if result.problem:
            text = Sentence("Check %(name)s fails on the passive gateway.", name=name)
        else:
            text = Sentence("Check %(name)s passes on the passive gateway.", name=name)
        # The checks run one after another, so their timeouts add up.
        max_age_s = MAX_AGE_S + check.every_s + sum(other.limit_s for other in self._setup.checks)
        return Proof(key, subject, not result.problem, text, result.at, max_age_s)

    def _build_check_status(self, check: Check, now: float) -> CheckStatus:
        result = self._results.get(check.name)
        return {
            "name": check.name,
            "moves_role": check.moves_role,
            "every_s": check.every_s,
            "state": "unknown" if result is None else "bad" if result.problem else "good",
            "problem": result.problem if result else "",
            "checked_s": round(now - result.at, 1) if result else None,
        }

    def _run(self) -> None:
        while True:
            for check in self._setup.checks:
                if boot_time_s() >= self._due.get(check.name, 0.0) and (check.command or self._runner.ready):
                    with contextlib.suppress(AppNotLoaded):  # the check did not run, so its last result stays
                        self._results[check.name] = self._run_check(check)
                    self._due[check.name] = boot_time_s() + check.every_s
            time.sleep(POLL_INTERVAL_S)

    def _run_check(self, check: Check) -> _CheckResult:
        """Run a check.

        :raises AppNotLoaded: the check could not be run.
        """
        try:
            if check.command:
                mark = f"{self._setup.owner}:checks"
                Program(check.command, mark, privileged=False).wait_for_success(check.limit_s)
            else:
                self._runner.call(check.number, check.limit_s, None)
        except AppNotLoaded:
            raise
        except ClusterError as error:
            return _CheckResult(boot_time_s(), error.message, error.remedy)
        return _CheckResult(boot_time_s(), "")
