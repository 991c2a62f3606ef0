"""A pytest plugin: tests, and what they start, get every signal, however pytest was started.

``nohup`` ignores SIGHUP, and a script ignores SIGINT and SIGQUIT for a job in the background. Every child inherits
that, as it does a blocked signal, and a shell cannot even trap it. So the plugin restores the defaults.

The run must still outlive a logout, which sends SIGHUP to its process group. So the tests go on in a forked child with
a group of its own. The process that was started stays as it is, and only waits for them.
"""

import fcntl
import os
import signal
from typing import NoReturn

import pytest

_FROM_TERMINAL = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT}
_IGNORED_BY_PYTHON = {signal.SIGPIPE, signal.SIGXFSZ}


@pytest.hookimpl(tryfirst=True)  # before there are threads or workers
def pytest_configure() -> None:
    ignored = {number for number in signal.valid_signals() if signal.getsignal(number) is signal.SIG_IGN}
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    if (ignored | blocked) & _FROM_TERMINAL:
        _continue_in_own_process_group()
    for number in ignored - _IGNORED_BY_PYTHON:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _continue_in_own_process_group() -> None:
    """Return in a child, whose group gets SIGTERM if this process is killed."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # or the child's exit status is lost
    reader, writer = os.pipe()
    if child := os.fork():
        os.close(reader)
        _exit_with(child)
    os.setpgid(0, 0)
    # The kernel sends that signal when the pipe's last writer is closed; see fcntl(2).
    fcntl.fcntl(reader, fcntl.F_SETOWN, -os.getpid())
    fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGTERM)
    fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
    os.close(writer)


def _exit_with(child: int) -> NoReturn:
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, lambda number, _frame: os.killpg(child, number))
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    os._exit(status if status >= 0 else 128 - status)
