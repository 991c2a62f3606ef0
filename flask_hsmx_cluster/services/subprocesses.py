"""Runs other programs without a shell and with time limits.

Each :class:`Program` has its own session. A *tied* one dies with the thread that started it. All carry a
mark that identifies their leftover processes, even after this process was killed.
"""

import contextlib
import os
import select
import signal
import subprocess
import time
from collections.abc import Collection, Mapping, Sequence
from io import FileIO
from pathlib import Path
from typing import IO, Literal

from ..core.i18n.sentence import Sentence, join_sentences, replace_unprintable
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.redaction import redact_output
from ..errors import ClusterError, cause_of

#: The environment variable that marks a child process with its owner and purpose.
MARK = "HSMX_CLUSTER_RUNS_FOR"
#: The maximum number of characters that are shown of a program's last output line.
MAX_LINE_LENGTH = 200
#: The maximum size of a program's captured output, in bytes. Further writes fail.
MAX_OUTPUT = 1024 * 1024
#: This many bytes at the end of the output are searched for secrets. That is enough for a private key.
_TAIL_BYTES = 8192
#: After its first pass, the search for leftover processes goes on for at most this long, in seconds.
SEARCH_TIMEOUT_S = 0.08
_EXEC_WAIT_S = 0.001
_WITHOUT_PRIVILEGES = ("--inh-caps=-all", "--ambient-caps=-all")


class CommandFailed(ClusterError):
    """A program of the firmware failed or timed out."""

    code = "command"


def start_process(
    argv: Sequence[str],
    *,
    death_signal: Literal["KILL", "TERM"] | None = "KILL",
    privileged: bool = True,
    stdin: IO[bytes] | int = subprocess.DEVNULL,
    stdout: IO[bytes] | int | None = None,
    stderr: IO[bytes] | int | None = None,
    env: Mapping[str, str] | None = None,
    pass_fds: Collection[int] = (),
    start_new_session: bool = True,
) -> subprocess.Popen[bytes]:
    """Start a child process. Parameters that are not explained here are those of :class:`subprocess.Popen`.

    :param death_signal: what the child gets when the calling thread ends, even if this process is killed.
    :param privileged: whether the child keeps the agent's Linux capabilities.
    :raises OSError: it cannot be started.
    """
    # setpriv replaces a preexec_fn, which is unsafe in a process with threads.
    options = ["--pdeathsig", death_signal] if death_signal else []
    if not privileged:
        options += _WITHOUT_PRIVILEGES
    return subprocess.Popen(
        ["setpriv", *options, "--", *argv] if options else argv,
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        env=env,
        pass_fds=pass_fds,
        start_new_session=start_new_session,
    )


def signal_process_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    """Send a signal to a process that has its own session, and to its children, unless it has exited."""
    if process.poll() is None:
        with contextlib.suppress(OSError):
            os.killpg(process.pid, number)


class Program:
    """A running or finished child process.

    :param argv: program and arguments.
    :param mark: the value of the environment variable :data:`MARK`, by which its leftover processes are found.
    :param captured: whether the output is kept, to be shown on failure. Otherwise it goes to the agent's log.
    :param privileged: whether the child keeps the agent's Linux capabilities.
    :param environment: additional environment variables for the child.
    :param pass_fds: the file descriptors that the child inherits.
    :raises CommandFailed: it cannot be started.
    """

    def __init__(
        self,
        argv: Sequence[str],
        mark: str,
        *,
        captured: bool = True,
        tied: bool = True,
        privileged: bool = True,
        environment: Mapping[str, str] | None = None,
        pass_fds: Collection[int] = (),
    ) -> None:
        self.argv = argv
        self._last_line = ""
        self._output: FileIO | None = None
        try:
            self._output = FileIO(file_io.create_memory_file("output", size=MAX_OUTPUT), "r+") if captured else None
            self._process = start_process(
                argv,
                death_signal="KILL" if tied else None,
                privileged=privileged,
                stdout=self._output,
                stderr=self._output,
                env={**os.environ, MARK: mark, **(environment or {})},
                pass_fds=pass_fds,
            )
        except (OSError, ValueError) as error:  # ValueError: an invalid character in an argument
            self._collect_output_and_close()
            raise CommandFailed(
                Sentence("%(program)s cannot be started: %(why)s.", program=argv[0], why=cause_of(error)),
                Sentence("Check that it is installed."),
            ) from None

    def code(self) -> int | None:
        """Return the exit code; None while the program is running."""
        return self._process.poll()

    def is_responsive(self, pid: int = 0) -> bool:
        """Return whether the program is running, and is neither stopped nor stuck in the kernel.

        :param pid: the process that works in the program's place, if there is one.
        """
        try:
            stat = Path(f"/proc/{pid or self._process.pid}/stat").read_bytes()
            return stat.rpartition(b")")[2].split()[0] in (b"R", b"S")
        except OSError, IndexError:
            return False

    def wait(self, limit_s: float) -> int:
        """Wait for the program to exit, and return its exit code.

        :raises CommandFailed: the program timed out and was killed.
        """
        deadline = boot_time_s() + limit_s
        try:
            self._sleep_until_exit(limit_s)
            return self._process.wait(max(0.0, deadline - boot_time_s()))
        except subprocess.TimeoutExpired:
            self.send(signal.SIGKILL)
            self._process.wait()
            raise CommandFailed(
                Sentence(
                    "%(program)s did not finish within %(seconds)s s and was killed.",
                    program=self.argv[0],
                    seconds=f"{limit_s:.1f}",
                ),
                Sentence("Find out what it is waiting for."),
            ) from None
        finally:
            self._collect_output_and_close()

    def _sleep_until_exit(self, limit_s: float) -> None:
        """Wake as soon as the program exits. ``Popen.wait`` polls, and so can take twice as long as the program."""
        if self._process.poll() is None:
            # conda-forge's Python lacks pidfd_open, and is left to poll.
            with contextlib.suppress(OSError, AttributeError), FileIO(os.pidfd_open(self._process.pid)) as process:
                poller = select.poll()
                poller.register(process, select.POLLIN)
                poller.poll(max(0.0, limit_s) * 1000)

    def wait_for_success(self, limit_s: float) -> None:
        """Wait for the program to exit successfully.

        :raises CommandFailed: it timed out, or exited with an error.
        """
        code = self.wait(limit_s)
        if code:
            if code < 0:
                cause = Sentence("%(program)s was killed by signal %(signal)s", program=self.argv[0], signal=-code)
            else:
                cause = Sentence("%(program)s failed with status %(code)s", program=self.argv[0], code=code)
            raise CommandFailed(
                Sentence("%(text)s.", text=join_sentences([cause, self._last_line], ": ")),
                Sentence("Run it manually to see why."),
            )

    def _collect_output_and_close(self) -> None:
        """Keep the last line of the output after the program has ended."""
        # if two threads are waiting, only one of them takes the output
        output = self._output
        self._output = None
        if output is not None:
            with output:
                # Stripping the unwritten part would block all threads for milliseconds.
                written = output.seek(0, os.SEEK_HOLE)
                output.seek(0)
                text = _extract_last_lines(output.read(written).rstrip(b"\0")).decode(errors="replace")
            # redact before truncating: alarms and events quote this line.
            text = redact_output(text, self.argv, os.environ).strip()
            line = text.splitlines()[-1] if text else ""
            self._last_line = replace_unprintable(line)[-MAX_LINE_LENGTH:].rstrip(".")

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the program and the processes in its session, unless the program has exited."""
        signal_process_group(self._process, number)

    def kill_process_group(self) -> None:
        """Kill the children of a program that has only just exited. Later, its id may belong to another process."""
        with contextlib.suppress(OSError):
            os.killpg(self._process.pid, signal.SIGKILL)


def _extract_last_lines(output: bytes) -> bytes:
    """Return the last complete lines of a program's output, cut off before any database row that the output quotes.

    Only these lines are searched for secrets, because searching the whole output would delay heartbeats.
    """
    output = output.partition(b"\nDETAIL:")[0]
    return output if len(output) <= _TAIL_BYTES else output[-_TAIL_BYTES:].partition(b"\n")[2]


def terminate_programs(programs: Sequence[Program], limit_s: float) -> None:
    """Send SIGTERM to all programs, and kill those that are still running after the timeout. Their children end too."""
    running = [program for program in programs if program.code() is None]
    for program in running:
        program.send(signal.SIGTERM)
    deadline = boot_time_s() + limit_s
    for program in programs:
        with contextlib.suppress(CommandFailed):
            program.wait(deadline - boot_time_s())
        if program in running:
            program.kill_process_group()


def kill_leftovers(*marks: str) -> int:
    """Kill every process whose environment variable :data:`MARK` has one of these values; return their number."""
    if not marks:
        return 0
    wanted = {f"{MARK}={mark}".encode() for mark in marks}
    ended = 0
    examined: set[str] = set()
    deadline = float("inf")
    # The list is read again, because a process may have forked since.
    while boot_time_s() < deadline and (pids := set(filter(str.isdigit, os.listdir("/proc"))) - examined):
        examined |= pids
        for pid in pids:
            with contextlib.suppress(OSError):  # The process has ended, or belongs to another user.
                environment = _read_environment(pid)
                if environment is None:
                    examined.remove(pid)
                    time.sleep(_EXEC_WAIT_S)
                elif not wanted.isdisjoint(environment):
                    os.kill(int(pid), signal.SIGKILL)
                    ended += 1
        deadline = min(deadline, boot_time_s() + SEARCH_TIMEOUT_S)
    return ended


def _read_environment(pid: str) -> list[bytes] | None:
    """Return a process's environment; None while the process is in ``exec``, and shows none or only a part."""
    with FileIO(f"/proc/{pid}/environ") as file:
        environment = file.readall()
        if environment:
            return environment.split(b"\0") if os.pread(file.fileno(), 1, 0) else None
    # The fields of proc_pid_stat(5), by their numbers. A zombie has no memory, and exec sets the code's address last.
    stat = dict(enumerate(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split(), 3))
    memory, code, start, end = (int(stat[number]) for number in (23, 26, 50, 51))
    return [] if not memory or (code and start == end) else None
