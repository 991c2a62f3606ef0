"""Runs the command in a systemd scope of its own.

systemd ends every process of the app's unit at its restart, and may end those of a login when that closes. So the
command starts itself again outside the caller's unit. The first process stays there and waits, because a ``sudo`` in
that unit would otherwise hold up its stop. The end of a pipe between the two interrupts the second one, unless systemd
is the cause.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from ..core.cli import stdout
from ..core.linux.nftables import run
from ..installation import unit

_CALLER: Final = "HSMX_UPGRADE_CALLER"
#: The arguments come in that variable, because systemd would log a password in them, and may expand a ``$``.
_START: Final = f"import json, os, sys; os.execv(sys.executable, json.loads(os.environ['{_CALLER}'])['arguments'])"
_IN_SCOPE: Final = ("systemd-run", "--scope", "--quiet", "--collect", "--description=hsmx-cluster upgrade", "--")


@cache
def leave_callers_unit() -> None:
    """Return only in the process that does the work. A second call does nothing."""
    if text := os.environ.pop(_CALLER, ""):
        caller = json.loads(text)
        os.set_inheritable(caller["pipe"], False)
        threading.Thread(target=_watch, args=(caller["pipe"], caller["unit"], caller["state"]), daemon=True).start()
        return
    found = re.search(r"^0::(?:/[^/\n]+\.slice)+/([^/\n]+)", unit.read_file(Path("/proc/self/cgroup")), re.MULTILINE)
    if found and unit.SYSTEMD.is_dir() and (state := _read_state(found[1])):
        sys.exit(_run_in_scope(found[1], state))


def _run_in_scope(name: str, state: str) -> int:
    theirs, descriptor = os.pipe()
    caller = {"arguments": [sys.executable, *sys.orig_argv[1:]], "pipe": theirs, "unit": name, "state": state}
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with open(descriptor, "wb") as pipe:
        child = subprocess.Popen(
            [*_IN_SCOPE, sys.executable, "-IS", "-c", _START],
            stdout=stdout.get_stream(),
            env={**os.environ, _CALLER: json.dumps(caller)},
            pass_fds=[theirs],
        )

        def pass_on(number: int, _frame: object) -> None:
            if _read_state(name) != state:
                os._exit(128 + number)
            pipe.close()

        for number in (signal.SIGINT, signal.SIGTERM):
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, pass_on)
        status = child.wait()
    return status if status >= 0 else 128 - status


def _watch(pipe: int, name: str, state: str) -> None:
    with suppress(OSError):
        os.read(pipe, 1)
    if _read_state(name) == state:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


def _read_state(name: str) -> str | None:
    """Return a text that changes as soon as systemd begins to stop a unit."""
    shown = unit.ask(run, "show", "--property=ActiveState,InvocationID", "--", name)
    return shown and shown.replace("=activating", "=active")
