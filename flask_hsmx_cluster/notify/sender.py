"""The agent's handle on the process that sends one notification. That process is :mod:`.__main__`."""

import json
import os
import subprocess
from contextlib import suppress
from typing import BinaryIO

from ..core.i18n.sentence import Sentence
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.linux.interpreter import module_command
from ..core.rpc.worker_process import DROP_CAPABILITIES, parse_message
from ..core.settings.notify import Target
from ..core.values import read
from .message import Message, SendResult

#: A sender process is killed after this time, in seconds. A test message has less time, because an operator is waiting.
SEND_TIMEOUT_S = 130.0
TEST_SEND_TIMEOUT_S = 30.0
#: The sender's own timeout is this much shorter, in seconds.
TIMEOUT_MARGIN_S = 10.0
#: Limit on the sender's output, in bytes.
MAX_OUTPUT_BYTES = 65536
_TIMED_OUT = SendResult(False, Sentence("Sending timed out."))


class SenderProcess:
    """A short-lived process that sends one message. It keeps TLS, DNS and slow servers out of the agent.

    :raises OSError: the process cannot be started.
    """

    def __init__(self, target: Target, message: Message) -> None:
        self.message = message
        self._timeout_s = TEST_SEND_TIMEOUT_S if message.news[0].kind == "test" else SEND_TIMEOUT_S
        arguments = {
            "target": target.as_dict(),
            "message": message.as_dict(),
            "within_s": self._timeout_s - TIMEOUT_MARGIN_S,
        }
        self._began_at = boot_time_s()
        self._output = _open_memory_file()
        try:
            with _open_memory_file() as request:  # a file instead of a pipe, because writing to a full pipe would block
                request.write(json.dumps(arguments).encode())
                request.seek(0)
                self._process = subprocess.Popen(
                    [*DROP_CAPABILITIES, *module_command("flask_hsmx_cluster.notify")],
                    stdin=request,
                    stdout=self._output,
                    start_new_session=True,
                )
        except BaseException:
            self._output.close()
            raise

    def result(self) -> SendResult | None:
        """Return what became of the message; None while the process runs."""
        if self._process.poll() is None:
            if boot_time_s() - self._began_at < self._timeout_s:
                return None
            self.kill()
        if self._output.closed:
            return _TIMED_OUT
        with self._output:
            self._output.seek(0)
            with suppress(ValueError, TypeError):
                return read(SendResult, parse_message(self._output.read(MAX_OUTPUT_BYTES)))
        return SendResult(
            False, Sentence("The sending process failed. For details, run `journalctl -u hsmx-cluster-agent`.")
        )

    def wait(self) -> SendResult:
        """Wait for the result, and return it."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(self._timeout_s)
        return self.result() or _TIMED_OUT

    def kill(self) -> None:
        """Kill the process if it still runs."""
        self._process.kill()
        self._process.wait()
        self._output.close()


def _open_memory_file() -> BinaryIO:
    """Return an in-memory file, so that the password in the request is never written to disk."""
    return os.fdopen(file_io.create_memory_file("hsmx-cluster-notify"), "w+b")
