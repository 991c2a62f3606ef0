"""The agent's handle on the process that sends one notification. That process is :mod:`.__main__`."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import suppress
from typing import BinaryIO

from .. import worker
from ..agent.workers import BARE, parse_message
from ..linux import file_io
from ..linux.clock import boot_time_s
from ..sentence import Sentence
from .config import Target
from .message import Message

#: A sender is killed after this time, s; sooner for a test, because an operator is waiting.
SEND_TIMEOUT_S = 130.0
TEST_SEND_TIMEOUT_S = 30.0
#: The sender's own timeout is this much shorter, s.
EARLIER_S = 10.0
#: Limit on the sender's output, bytes.
MAX_OUTPUT = 65536


class SenderProcess:
    """A short-lived process that sends one message. It keeps TLS, DNS and slow servers out of the agent.

    :raises OSError: the process cannot be started.
    """

    def __init__(self, target: Target, message: Message) -> None:
        self.message = message
        self.flaw = ""  #: after delivery: why some recipients may not get it, and the remedy
        self.later: tuple[str, ...] = ()  #: recipients that the server has deferred
        self.sent: tuple[str, ...] = ()  #: after a failure: ids of the notices that have arrived before it
        self._timeout_s = TEST_SEND_TIMEOUT_S if message.news[0].kind == "test" else SEND_TIMEOUT_S
        asked = {"target": target.as_dict(), "message": message.as_dict(), "within_s": self._timeout_s - EARLIER_S}
        self._began_at = boot_time_s()
        self._output = _in_memory()
        try:
            with _in_memory() as request:  # a full pipe would block
                request.write(json.dumps(asked).encode())
                request.seek(0)
                self._process = subprocess.Popen(
                    [*BARE, *worker.command("flask_hsmx_cluster.notify")],
                    stdin=request,
                    stdout=self._output,
                    start_new_session=True,
                )
        except BaseException:
            self._output.close()
            raise

    def result(self) -> tuple[bool, str] | None:
        """Return whether the message has arrived and what the server said; None: it is still on its way."""
        if self._process.poll() is None:
            if boot_time_s() - self._began_at < self._timeout_s:
                return None
            self.end()
        if self._output.closed:
            return False, Sentence("Sending timed out.")
        with self._output:
            self._output.seek(0)
            return self._read(self._output.read(MAX_OUTPUT))

    def wait(self) -> tuple[bool, str]:
        """Wait for the result, and return it."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(self._timeout_s)
        result = self.result()
        return (False, Sentence("Sending timed out.")) if result is None else result

    def end(self) -> None:
        """End the process, if it has not ended."""
        self._process.kill()
        self._process.wait()
        self._output.close()

    def _read(self, output: bytes) -> tuple[bool, str]:
        try:
            found = parse_message(output)
            result = found["ok"] is True, str(found["answer"])[:1000]
            self.flaw = str(found.get("flaw", ""))[:1000]
            self.later = tuple(map(str, found.get("later", ())))
            self.sent = tuple(map(str, found.get("sent", ())))
        except (ValueError, KeyError, TypeError):
            return False, Sentence("The sending process failed. For details, run `journalctl -u hsmx-cluster-agent`.")
        return result


def _in_memory() -> BinaryIO:
    """Return an in-memory file: the request contains a password."""
    return os.fdopen(file_io.memory_file("hsmx-cluster-notify"), "w+b")
