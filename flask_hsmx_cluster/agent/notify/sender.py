"""Short-lived processes that send one message each: TLS, names and slow servers are not for the agent."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import suppress
from typing import Any, BinaryIO

from ... import interpreter, memory_file
from ...network.clock import boot_time_s
from ...notify.texts import Message
from ...settings.notify import Target

#: A process that has not ended by then is ended, s; that of a test, for which somebody waits, sooner.
MOST_S, TEST_S = 130.0, 30.0
#: It gives up by itself so much earlier, s.
EARLIER_S = 10.0
#: Of what it prints that much is read, bytes.
OUTPUT_MOST = 65536
#: util-linux's: what talks to the outside has none of the agent's capabilities.
BARE = ("setpriv", "--no-new-privs", "--inh-caps=-all", "--ambient-caps=-all", "--")


class Sending:
    """A message on its way.

    :raises OSError: the process cannot be started.
    """

    def __init__(self, target: Target, message: Message) -> None:
        self.message = message
        self.flaw = ""  #: once it has arrived: why perhaps not for everybody, and the remedy
        self.later: tuple[str, ...] = ()  #: ... and the recipients for whom the server wants it later
        self._most_s = TEST_S if message.news[0].kind == "test" else MOST_S
        asked = {"target": target.as_dict(), "message": message.as_dict(), "within_s": self._most_s - EARLIER_S}
        self._began_at = boot_time_s()
        self._output = _in_memory()
        try:
            with _in_memory() as request:  # a pipe could fill, and nobody is to wait for it
                request.write(json.dumps(asked).encode())
                request.seek(0)
                self._process = subprocess.Popen(
                    [*BARE, *interpreter.command("flask_hsmx_cluster.notify")], stdin=request, stdout=self._output,
                    start_new_session=True,
                )  # fmt: skip
        except BaseException:
            self._output.close()
            raise

    def result(self) -> tuple[bool, str] | None:
        """Return whether the message has arrived and what the server said; None: it is still on its way."""
        if self._process.poll() is None:
            if boot_time_s() - self._began_at < self._most_s:
                return None
            self.end()
        if self._output.closed:
            return False, "Sending took too long."
        with self._output:
            self._output.seek(0)
            return self._read(self._output.read(OUTPUT_MOST))

    def wait(self) -> tuple[bool, str]:
        """Wait for the result, and return it."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(self._most_s)
        result = self.result()
        return (False, "Sending took too long.") if result is None else result

    def end(self) -> None:
        """End the process, if it has not ended."""
        self._process.kill()
        self._process.wait()
        self._output.close()

    def _read(self, output: bytes) -> tuple[bool, str]:
        try:
            found: dict[str, Any] = json.loads(output)
            result = found["ok"] is True, str(found["answer"])[:1000]
            self.flaw, self.later = str(found.get("flaw", ""))[:1000], tuple(map(str, found.get("later", ())))
        except (ValueError, KeyError, TypeError):
            return False, "The process that sends has failed; see the agent's log."
        return result


def _in_memory() -> BinaryIO:
    """Return a file that is on no disk: a password is in what is sent."""
    return os.fdopen(memory_file.create("hsmx-cluster-notify"), "w+b")
