"""The process that loads the app for the agent, and what ``flask cluster agent`` tells the agent about it."""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NoReturn

from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.linux import file_io
from ..core.linux.clock import poll
from ..core.values import JsonConfig
from ..errors import ConfigError
from .config import AppConfig

#: The environment variables that hold the file descriptors of the launch details and of a loader's report.
LAUNCH_FD = "HSMX_AGENT_LAUNCH_FD"
REPORT_FD = "HSMX_AGENT_REPORT_FD"
#: How many seconds a starting agent, or a command that needs no app, waits for the app to load.
#: The wait must fit into the 15 seconds that a restart may take.
APP_TIMEOUT_S = 8.0
POLL_INTERVAL_S = 0.005
#: The nice value of a loader that the agent starts, so that the loader does not run at the agent's priority.
NICENESS = 10
#: The name of the job that retries loading the app, and its interim results.
JOB = "load the app"
LOADING = "the app is loading"
RESTARTING = "the agent restarts with the app's configuration"
#: The name of the job that loads the app once more after a join, and its result before it can begin.
JOIN_JOB = "test the app's start"
AWAITS_COPY = "waits until this gateway is passive and has the data"
REFUSED_WRITE_REMEDY = Sentence(
    "In the app on both gateways, put that write under `if flask_hsmx_cluster.may_write(db.session):`. Or, if each "
    'gateway may keep such rows for itself, add `cluster.scope("TABLE", "local")` on both. They then do not survive a '
    "failover. After either change, run `flask cluster agent restart --within-s 60` on the active gateway, then on "
    "the passive one. When the alarm has ended, restart the passive gateway's web app."
)


def is_agent_waiting_for_app(status: Status) -> bool:
    """Return whether the status shows an agent that is still loading a slow app, and may therefore restart soon."""
    return any(
        job["name"] == JOB and (job["took_ms"] is None or job["result"] in (LOADING, RESTARTING))
        for job in status.get("jobs", ())
    )


def is_start_untested(status: Status) -> bool:
    """Return whether the agent has yet to find out if the app can start on this gateway, which has joined."""
    return is_agent_waiting_for_app(status) or any(
        job["name"] == JOIN_JOB and job["result"] in (AWAITS_COPY, LOADING) for job in status.get("jobs", ())
    )


@dataclass(frozen=True)
class Failure:
    """Why the app cannot be loaded.

    :param cause: the error and its place, without secrets and without a full stop.
    :param refused_write: True if the app failed because the passive gateway's database refused a write.
    """

    cause: str
    refused_write: bool = False


@dataclass(frozen=True)
class LoadReport(JsonConfig):
    """The result of loading the app: a configuration or a failure."""

    config: AppConfig | None = None
    failure: Failure | None = None

    def send(self, descriptor: int) -> NoReturn:
        """Write this report and exit the loader at once, without waiting for the app's threads or exit handlers."""
        try:
            with os.fdopen(descriptor, "w") as file:
                file.write(self.to_json())
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(0)


@dataclass(frozen=True)
class Loader:
    """A child process that loads the host's app. The child keeps running when its parent execs the agent.

    :param descriptor: the file descriptor of the anonymous file to which the child writes its report.
    """

    pid: int
    descriptor: int

    @classmethod
    def fork(cls, load: Callable[[], LoadReport]) -> Loader:
        """Fork a loader from ``flask cluster agent``, which saves a second start of Python."""
        descriptor = file_io.create_memory_file("hsmx-cluster-report", inherited=True)
        if pid := os.fork():
            # Both sides create the group, because a kill may come before the child has run.
            with suppress(PermissionError):  # the child has done it, and has started another program
                os.setpgid(pid, pid)
            return cls(pid, descriptor)
        try:
            os.setpgid(0, 0)
            load().send(descriptor)
        finally:
            os._exit(1)

    @classmethod
    def spawn(cls, launch: Launch) -> Loader:
        """Start a loader process from the agent.

        :raises OSError: it cannot be started.
        """
        descriptor = file_io.create_memory_file("hsmx-cluster-report")
        inherited = descriptor + 1  # only a duplicate of the descriptor stays open across exec
        try:
            pid = os.posix_spawn(
                launch.command[0],
                launch.command,
                {**launch.environment, REPORT_FD: str(inherited)},
                file_actions=[(os.POSIX_SPAWN_DUP2, descriptor, inherited)],
                setpgroup=0,  # for kill(); conda-forge's Python can't ask for a session here
            )
        except OSError:
            os.close(descriptor)
            raise
        with suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, pid, NICENESS)
        return cls(pid, descriptor)

    def poll(self) -> LoadReport | None:
        """Return the loader's report when the loader has finished, or None while it runs.

        The report is returned only once.
        """
        ended, status = os.waitpid(self.pid, os.WNOHANG)
        if not ended:
            return None
        with os.fdopen(self.descriptor, errors="replace") as file:
            file.seek(0)
            try:
                return LoadReport.from_json(file.read())
            except ConfigError:
                return LoadReport(failure=Failure(f"its process ended with status {os.waitstatus_to_exitcode(status)}"))

    def wait(self, timeout_s: float) -> LoadReport | None:
        """Wait for the loader's report; None after the timeout."""
        for _attempt in poll(timeout_s, POLL_INTERVAL_S):
            if (report := self.poll()) is not None:
                return report
        return None

    def kill(self) -> None:
        """Kill the loader and its children. :meth:`poll` then reaps it."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)


@dataclass(frozen=True)
class Launch(JsonConfig):
    """How the agent was started.

    :param command: the command line of ``flask cluster agent``, as it was typed.
    :param environment: the environment of that command before the app was loaded.
    :param variables: the environment variables that the app sets as it loads.
    :param failure: why the app could not be loaded, if the agent therefore uses the last good configuration.
    :param loader: the process that is still loading the app, while the agent uses the last good configuration.
    :param seats: the locks and addresses that the app has won as it loaded.
    """

    command: tuple[str, ...]
    environment: dict[str, str] = field(repr=False)
    variables: dict[str, str] = field(repr=False)
    failure: Failure | None = None
    loader: Loader | None = None
    seats: tuple[str, ...] = ()

    @classmethod
    def inherit(cls) -> Launch | None:
        """Read the launch details that ``flask cluster agent`` has passed on.

        Return None if the agent was started in another way.
        """
        descriptor = os.environ.pop(LAUNCH_FD, "")
        if not descriptor.isdigit():
            return None
        with os.fdopen(int(descriptor)) as file:
            return cls.from_json(file.read())

    def repeat(self) -> NoReturn:
        """Re-execute ``flask cluster agent`` in place of this process."""
        os.execve(self.command[0], self.command, self.environment)
