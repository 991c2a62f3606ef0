"""The host's health checks: commands and callables that run periodically on both gateways."""

import contextlib
import math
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
#: A failed check that may move the role runs again after this many seconds at most. That is less than a fault's
#: recovery period, so the end of a fault of both gateways moves nothing.
RETRY_INTERVAL_S = 3.0
#: A result needs up to this many seconds to reach the other gateway.
REPORT_DELAY_S = 2.0
#: A failure waits at most this many seconds for the other gateway's next run.
MAX_PEER_WAIT_S = 15.0


@dataclass
class _CheckResult:
    """The last result of a check.

    :param problem: empty if the check passed.
    :param first_failed_at: when the first of several failed runs in a row ended.
    """

    at: float
    problem: str
    remedy: str = ""
    first_failed_at: float = math.inf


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
            "unconfirmed": [check.name for check in self._setup.checks if self._is_unconfirmed(check, now)],
            "proofs": [write(self._build_readiness_proof(check)) for check in self._setup.checks if check.moves_role],
            "alarms": [alarm.as_dict() for alarm in self._build_alarms()],
        }

    def _is_unconfirmed(self, check: Check, now: float) -> bool:
        """Return whether a check has failed only once, or so lately that the peer may yet fail it too."""
        result = self._results.get(check.name)
        wait_s = min(self._compute_period_s(check) + REPORT_DELAY_S, MAX_PEER_WAIT_S)
        return bool(result and result.problem and now - result.first_failed_at < wait_s)

    def _compute_period_s(self, check: Check) -> float:
        """Return the longest time between two results. The checks run one after another, so their timeouts add up."""
        return check.every_s + sum(other.limit_s for other in self._setup.checks)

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
        return Proof(key, subject, not result.problem, text, result.at, MAX_AGE_S + self._compute_period_s(check))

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
                    self._due[check.name] = boot_time_s() + self._choose_pause_s(check)
            time.sleep(POLL_INTERVAL_S)

    def _choose_pause_s(self, check: Check) -> float:
        result = self._results.get(check.name)
        return min(check.every_s, RETRY_INTERVAL_S) if check.moves_role and result and result.problem else check.every_s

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
            last = self._results.get(check.name)
            first_failed_at = min(last.at, last.first_failed_at) if last and last.problem else math.inf
            return _CheckResult(boot_time_s(), error.message, error.remedy, first_failed_at)
        return _CheckResult(boot_time_s(), "")
