"""A pytest plugin that runs the body of a test in a forked child, if the test is marked ``own_process``.

That is for code that changes the process's user, and for a worker's parts, whose threads end only with their process.
The fixtures stay in pytest's process, so the body can use neither their threads nor their children.
"""

import inspect
import os
import signal
import tempfile
import threading
import traceback
import warnings
from contextlib import suppress

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not pyfuncitem.get_closest_marker("own_process"):
        return None
    test = pyfuncitem.function
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    with tempfile.TemporaryFile("w+", buffering=1) as failure:
        # Python warns of other threads. Those of shared fixtures are idle.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()
        if pid == 0:
            try:
                os.setpgid(0, 0)
                threading.excepthook = lambda raised: traceback.print_exception(raised.exc_value, file=failure)
                test(**arguments)
            except BaseException:
                traceback.print_exc(file=failure)
            else:
                os._exit(0)
            finally:
                os._exit(1)
        status = _await_process_group(pid)
        failure.seek(0)
        if (text := failure.read()) or status:
            pytest.fail(text or f"The test's process has ended with status {status}.", pytrace=False)
    return True


def _await_process_group(pid: int) -> int:
    """Return the exit status of a child, and end what it has started."""
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # its id stays reserved
    finally:
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
