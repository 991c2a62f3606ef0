"""Finds out, in the files worker, whether files could be copied from the peer over ssh."""

import subprocess
import threading
from collections.abc import Callable, Sequence

from ...core.linux.clock import boot_time_s

#: ssh counts as unable to connect once it has failed for this many seconds. A peer that starts needs a few.
PATIENCE_S = 10.0
#: Seconds between two probes: while ssh is in doubt, and otherwise.
RETRY_INTERVAL_S = 1.0
INTERVAL_S = 15.0
_TIMEOUT_S = 15.0


class SshProbe:
    """Probes in a thread of its own.

    :param on_change: called when :attr:`connects` has changed.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._commands: Sequence[list[str]] = ()
        self._failing_since: float | None = None
        self._woken = threading.Event()
        #: None until that is known.
        self.connects: bool | None = None

    def configure(self, commands: Sequence[list[str]]) -> None:
        """Set a command for each link. Without any, nothing is probed, and the last result stays."""
        if commands != self._commands:
            self._commands, self._failing_since = commands, None
            self._woken.set()

    def run(self) -> None:
        while True:
            self._woken.clear()
            self.probe()
            is_in_doubt = self._failing_since is not None and self.connects is not False
            self._woken.wait(RETRY_INTERVAL_S if is_in_doubt else INTERVAL_S if self._commands else None)

    def probe(self) -> None:
        commands, began = self._commands, boot_time_s()
        connects = any(map(_succeeds, commands))
        if not commands or commands is not self._commands:
            return
        if connects:
            self._failing_since = None
        elif self._failing_since is None:
            self._failing_since = began
            return
        elif boot_time_s() - self._failing_since < PATIENCE_S:
            return
        if connects != self.connects:
            self.connects = connects
            self._on_change()


def _succeeds(command: list[str]) -> bool:
    null = subprocess.DEVNULL
    try:
        return not subprocess.run(command, stdin=null, stdout=null, stderr=null, timeout=_TIMEOUT_S).returncode
    except OSError, subprocess.TimeoutExpired:
        return False
