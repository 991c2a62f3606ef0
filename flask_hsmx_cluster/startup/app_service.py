"""The connection between the agent and the service that loads the app as its web server's user.

systemd starts one service for each connection. The agent names a task, and passes a file descriptor for it. The
service lives as long as the connection, so ending the agent's process ends the app's too.
"""

import os
import select
import socket
import sys
from contextlib import suppress
from typing import Final, NoReturn

from ..core.linux import file_io
from ..errors import ConfigError, cause_of
from .loader import Failure, LoadReport

#: The agent's unit names the service's socket in this variable. Without it, the agent loads the app by itself.
SOCKET_VARIABLE = "HSMX_AGENT_APP_SOCKET"
REPORT: Final = b"report"
HOOKS: Final = b"hooks"
_SEE_LOG = "see journalctl -u 'hsmx-cluster-app*'"


def is_configured() -> bool:
    return SOCKET_VARIABLE in os.environ


def _request(task: bytes, descriptor: int) -> socket.socket:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ[SOCKET_VARIABLE])
        socket.send_fds(connection, [task], [descriptor])
        return connection.dup()


def fetch_report() -> LoadReport:
    """Have the app loaded, and wait for the result."""
    with os.fdopen(file_io.create_memory_file("hsmx-cluster-report"), errors="replace") as file:
        try:
            with _request(REPORT, file.fileno()) as connection:
                connection.recv(1)
        except OSError as error:
            return LoadReport(failure=Failure(f"its service does not start: {cause_of(error)}; {_SEE_LOG}"))
        file.seek(0)
        with suppress(ConfigError):
            return LoadReport.from_json(file.read())
    return LoadReport(failure=Failure(f"its service ended without a result; {_SEE_LOG}"))


def delegate_hooks(descriptor: int) -> NoReturn:
    """Let the service answer the calls of hooks that arrive on a socket. This process then stands for the service."""
    try:
        connection = _request(HOOKS, descriptor)
    except OSError as error:
        sys.exit(f"The app's service does not start: {cause_of(error)}; {_SEE_LOG}")
    os.close(descriptor)
    os.dup2(connection.fileno(), 0)
    os.execv("/bin/cat", ["cat"])  # it waits for the end of the connection, in a fiftieth of Python's memory


def accept() -> tuple[bytes, int]:
    """Return the agent's task and its file descriptor. systemd passes the connection as standard input."""
    try:
        with socket.fromfd(0, socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            task, (descriptor,), *_ = socket.recv_fds(connection, len(REPORT), 1)
    except OSError, ValueError:
        sys.exit("This process is started by the agent.")
    os.set_inheritable(descriptor, False)
    end_with(0)
    return task, descriptor


def end_with(connection: int) -> None:
    """End this process when a silent connection ends. That raises SIGIO, which works even while the app is blocked."""
    import fcntl  # Windows lacks it, and loads this module

    fcntl.fcntl(connection, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(connection, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([connection], [], [], 0)[0]:
        sys.exit()
