"""The child process in which root's commands load the host's app. It has dropped root for good.

The command keeps root's rights, and runs none of the host's code. It asks the child instead. Both send lines of JSON,
because a pickle would let the child run code in the command.
"""

import json
import logging
import os
import select
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from ..core.linux.clock import wait_until
from ..core.rpc.client import error_from_dict
from ..errors import ClusterError, ConfigError
from ..startup.app_service import end_with

log = logging.getLogger(__name__)
#: How long the app's threads and exit handlers get after the command, in seconds.
EXIT_TIMEOUT_S = 2.0
_POLL_INTERVAL_S = 0.01
_MAX_LINE_BYTES = 64 * 1024 * 1024


class ChildExit(SystemExit):
    """Ends the child as any program ends, so that the app's threads finish and its exit handlers run."""


class AppProcess:
    """Forks a child that calls the methods of ``answers`` on request.

    :param prints: True if the child shares the standard output. Otherwise it prints to the standard error.
    :param is_program: False if the command runs within another program, to which the child must not return.
    """

    def __init__(self, answers: object, *, prints: bool, is_program: bool) -> None:
        #: How long :meth:`close` waits for the app to finish its work.
        self.exit_timeout_s = EXIT_TIMEOUT_S
        self._connection, connection = socket.socketpair()
        self._lifeline, lifeline = socket.socketpair()
        _flush()
        self._pid = os.fork()
        if self._pid == 0:
            try:
                self._connection.close()
                self._lifeline.close()
                _leave_terminal(prints)
                end_with(lifeline.detach())
                _serve(connection, answers)
            finally:
                _exit(is_program)
        connection.close()
        lifeline.close()
        self._replies = self._connection.makefile("rb")

    def ask(self, method: Callable[..., object], *arguments: object) -> Any:
        """Call a method in the child, and return its result.

        :raises ClusterError: it has failed, or the child has ended.
        """
        try:
            _send(self._connection, [method.__name__, *arguments])
            reply = json.loads(self._replies.readline(_MAX_LINE_BYTES))
        except OSError, ValueError:
            raise ConfigError("The app's process has ended without an answer.", "See its output above.") from None
        if (error := reply.get("error")) is None:
            return reply["result"]
        is_config = error["code"] == ConfigError.code
        raise ConfigError(error["message"], error["remedy"]) if is_config else error_from_dict(error)

    def close(self) -> None:
        if self._replies.closed:
            return
        self._replies.close()
        self._connection.close()
        has_exited = partial(os.waitid, os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        with self._lifeline:
            wait_until(has_exited, self.exit_timeout_s, _POLL_INTERVAL_S)
        # An app's threads often run for ever. Ending them is no news, and cron would mail a warning.
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)


def _leave_terminal(prints: bool) -> None:
    """The app must neither type into root's terminal, nor read the command's input, nor spoil a backup's stream."""
    os.setsid()
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    if not prints:
        os.dup2(2, 1)


def _serve(connection: socket.socket, answers: object) -> None:
    requests = connection.makefile("rb")
    while select.select([connection], [], []) and (line := requests.readline()):  # gevent's threads run during select
        name, *arguments = json.loads(line)
        try:
            reply = {"result": getattr(answers, name)(*arguments)}
        except ClusterError as error:
            reply = {"error": error.as_dict()}
        except Exception as error:
            log.exception("The app has failed")
            reply = {"error": ConfigError(f"The app has failed: {type(error).__name__}.").as_dict()}
        _flush()
        _send(connection, reply)


def _send(connection: socket.socket, data: object) -> None:
    connection.sendall(json.dumps(data, default=str).encode() + b"\n")


def _flush() -> None:
    with suppress(OSError, ValueError):
        sys.stdout.flush()
        sys.stderr.flush()


def _exit(is_program: bool) -> NoReturn:
    if is_program:
        raise ChildExit
    os._exit(0)
