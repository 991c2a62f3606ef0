"""Runs rsync in the files worker, reads its output and exit status, and kills it when the gateway's role changes."""

import os
import re
import signal
import subprocess
import tempfile
import threading
from collections.abc import Generator, Iterator

from ...core.i18n.sentence import Sentence, replace_unprintable
from ...errors import ClusterError
from ...services.subprocesses import signal_process_group, start_process
from ..config import HOLDING
from ..worker_api import PullResult

#: rsync's exit codes.
_OK = 0
_PARTIAL = 23
_VANISHED = 24  # a file was deleted on the peer during the transfer
_DELETE_LIMIT = 25  # --max-delete has stopped further deletions
#: Exit codes for local errors (disk, arguments), which another link would not fix.
_LOCAL_ERRORS = (1, 3, 4, 11, 13, 22)
#: Exit codes for a connection that fails: a socket's error, two timeouts, and ssh's failure.
_LINK_ERRORS = (10, 30, 35, 255)
_MAX_LINE_LENGTH = 16384
#: These rsync errors are harmless: a file truncated during the transfer (errno 61) is copied again later.
#: Errors about the permissions of rsync's backup directories are harmless too.
_HARMLESS = re.compile(
    rb"read errors mapping .*\(61\)$|failed verification|^rsync error: some files|failed to set permissions on .*"
    + re.escape(HOLDING.encode())
)


class SourceUnreachable(ClusterError):
    """The peer is unreachable over this link, or the connection was lost."""


class SyncPassAborted(ClusterError):
    """The pass was aborted because this gateway's role has changed."""


class FullPassNeeded(Exception):
    """A scoped pass has met something that only a full pass can deal with."""


class RsyncRunner:
    """Owns the running rsync processes.

    :param lock: held while a process is started or killed, so that none starts after :meth:`stop`.
    """

    def __init__(self, program: str, lock: threading.Condition) -> None:
        self.program = program
        self.may_run = False
        self._lock = lock
        self._processes: set[subprocess.Popen[bytes]] = set()

    def resume(self) -> None:
        self.may_run = True

    def stop(self) -> None:
        with self._lock:
            self.may_run = False
            for process in self._processes:
                signal_process_group(process, signal.SIGKILL)

    def abort_if_stopped(self) -> None:
        if not self.may_run:
            raise SyncPassAborted("ended")

    def run(self, argv: list[str], input_data: bytes, result: PullResult, is_scoped: bool = False) -> Generator[str]:
        """Run rsync and yield its output.

        :param result: gets rsync's message in ``partly`` if some files could not be copied.
        :raises SourceUnreachable: the peer cannot be reached over this link, but another link may work.
        :raises FullPassNeeded: a scoped pass has failed otherwise, as it does if a path's parent has gone too.
        :raises ClusterError: rsync failed for a reason on this gateway.
        """
        with tempfile.TemporaryFile() as errors, tempfile.TemporaryFile() as stdin:
            stdin.write(input_data)
            stdin.seek(0)
            with self._lock:
                self.abort_if_stopped()
                process = start_process(
                    argv, stdin=stdin, stdout=subprocess.PIPE, stderr=errors, env=_build_rsync_environment()
                )
                self._processes.add(process)
            assert process.stdout is not None
            try:
                with process.stdout as output:
                    yield from _read_lines(output.fileno())
                code = process.wait()
            finally:
                with self._lock:
                    signal_process_group(process, signal.SIGKILL)
                    self._processes.discard(process)
                process.wait()
            errors.seek(0)
            complaints = errors.read(4000)
        message = _extract_error_text(complaints)
        self.abort_if_stopped()
        if is_scoped and code not in (_OK, *_LINK_ERRORS):
            raise FullPassNeeded(message)
        if code == _PARTIAL and not all(map(_HARMLESS.search, complaints.splitlines())):
            result.partly = message
        elif code in _LOCAL_ERRORS:
            raise ClusterError(
                Sentence("Copying failed: %(message)s", message=message),
                Sentence("Check the disk and the agent's log (journalctl -u hsmx-cluster-agent)."),
            )
        elif code not in (_OK, _PARTIAL, _VANISHED, _DELETE_LIMIT):
            raise SourceUnreachable(message or Sentence("rsync exited with status %(code)s", code=code))


def _build_rsync_environment() -> dict[str, str]:
    """Return the environment without ``RSYNC_*`` variables, which would change rsync's behaviour."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RSYNC_")}
    return {**environment, "LC_ALL": "C"}


def _read_lines(descriptor: int) -> Iterator[str]:
    """Yield lines ended by LF or, for progress, CR. Overlong lines are truncated."""
    rest = b""
    while data := os.read(descriptor, 65536):
        *lines, rest = (rest + data).replace(b"\r", b"\n").split(b"\n")
        rest = rest[-_MAX_LINE_LENGTH:]
        yield from (line.decode(errors="replace") for line in lines if line)
    if rest:
        yield rest.decode(errors="replace")


def _extract_error_text(message: bytes) -> str:
    lines = [line for line in message.decode(errors="replace").splitlines() if line.strip()]
    return replace_unprintable("; ".join(lines))[:400]
