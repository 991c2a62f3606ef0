"""The agent's local health checks: free disk space, and whether the app's database answers.

Like keepalived's track scripts, they only report. The decision core decides whether a failure moves the role.
"""

import contextlib
import shutil
from collections.abc import Iterable
from functools import partial

from ...errors import cause_of
from ..database_address import parse_database_url
from ..database_probe import request_tls
from ..decision.model import DISK_FULL, Cause, CauseKind
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from .manager import DORMANT_INTERVAL_S, Manager
from .part import AgentPart
from .scheduler import Periodic

DISK_JOB = "check the disk"
DISK_INTERVAL_S = 5.0
DATABASE_JOB = "check the database"
DATABASE_INTERVAL_S = 1.0
#: The gateway is unhealthy if the state or database directory has fewer free bytes than this.
MIN_DISK_FREE = 50 * 1024 * 1024
#: Timeout of the database probe, in seconds.
DATABASE_TIMEOUT_S = 2.0


class HealthChecks(AgentPart, Manager):
    """Checks the disk and the database, and reports the results to the decision core."""

    URGENT_JOBS = (DISK_JOB, DATABASE_JOB)

    def periodic_jobs(self) -> Periodic:
        jobs: Periodic = {DISK_JOB: (DISK_INTERVAL_S, self.check_disk)}
        if url := self._config.database_url:
            # SQLite has no server that could fail.
            interval_s = DORMANT_INTERVAL_S if url.startswith("sqlite") else DATABASE_INTERVAL_S
            jobs[DATABASE_JOB] = (interval_s, partial(self.check_database, url))
        return jobs

    def check_disk(self) -> str:
        directories = [directory for manager in self._managers for directory in manager.directories()]
        is_low, state = check_disk_space([self._config.state_dir, *directories])
        self._heartbeat.report_health(Cause(CauseKind.DISK), is_low)
        self._heartbeat.report_health(DISK_FULL, any(manager.is_database_disk_full() for manager in self._managers))
        return state

    def check_database(self, url: str) -> str:
        began_at = boot_time_s()
        is_silent, state = probe_database(url)
        faults = () if is_silent else (manager.find_database_fault() for manager in self._managers)
        fault = next(filter(None, faults), "")
        self._heartbeat.report_health(Cause(CauseKind.DATABASE), is_silent or bool(fault), boot_time_s() - began_at)
        return fault or state


def check_disk_space(directories: Iterable[str]) -> tuple[bool, str]:
    """Return whether the disk of any of these directories is nearly full, and a description of the fullest disk.

    Directories that this user cannot access are skipped.
    """
    free = []
    for directory in directories:
        with contextlib.suppress(OSError):
            free.append(shutil.disk_usage(directory).free)
    least = min(free)
    return least < MIN_DISK_FREE, Sentence("%(mb)s MB free", mb=least // (1024 * 1024))


def probe_database(url: str) -> tuple[bool, str]:
    """Return whether the host's PostgreSQL fails to answer, and a description of its state.

    The probe is an SSLRequest, which needs no credentials, no session and no driver. Loading a driver would cost the
    agent 7 MB. A database without a server, such as SQLite, always passes.
    """
    try:
        backend, host, port, _ = parse_database_url(url)
    except ValueError:
        return True, Sentence("its URL is invalid")
    if backend != "postgresql":
        return False, Sentence("%(driver)s is not a database server", driver=backend)
    try:
        answers = request_tls(host, port, DATABASE_TIMEOUT_S) in (b"S", b"N")
    except OSError as error:
        return True, Sentence("%(host)s: %(cause)s", host=host, cause=cause_of(error))
    return not answers, Sentence("it answers") if answers else Sentence("the server is not PostgreSQL")
