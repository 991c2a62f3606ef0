"""Runs the command in a systemd unit of its own.

systemd ends every process of the app's unit at its restart, and may end those of a login when that closes. So the
command starts itself again outside the caller's unit. The first process stays there and waits, because a ``sudo`` in
that unit would otherwise hold up its stop. It passes on only Ctrl-C: any other signal may come from a logout.
"""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from ..core.cli import stdout
from ..core.linux.nftables import run
from ..installation import unit

_UNIT: Final = "HSMX_UPGRADE_UNIT"
#: Repeats the first process. systemd would show a password in its arguments or variables, and may expand a ``$``.
_START: Final = f"""import os, sys
pid, name = sys.argv[1:]
words, variables = (open("/proc/" + pid + each, "rb").read().split(bytes(1))[:-1] for each in ("/cmdline", "/environ"))
environment = dict(each.split(b"=", 1) for each in variables if b"=" in each[1:])
os.execve(sys.executable, [sys.executable, *words[1:]], environment | {{b"{_UNIT}": name.encode()}})"""
_RUN: Final = ("systemd-run", "--quiet", "--collect", "--description=hsmx-cluster upgrade")
#: ``systemd-run`` needs it to wait for a service.
_BUS: Final = Path("/run/dbus/system_bus_socket")


@cache
def leave_callers_unit() -> str:
    """Return only in the process that does the work, with the name of its own unit, if any."""
    if name := os.environ.pop(_UNIT, ""):
        return name
    found = re.search(r"^0::(?:/[^/\n]+\.slice)+/([^/\n]+)", unit.read_file(Path("/proc/self/cgroup")), re.MULTILINE)
    if found and unit.SYSTEMD.is_dir() and (shown := unit.ask(run, "show", "--property=Id,PrivateTmp", "--", found[1])):
        is_sandbox = found[1].endswith(".service") and _BUS.exists() and _has_own_mounts()
        sys.exit(_run_in_unit(_list_service_options(found[1], "PrivateTmp=yes" in shown) if is_sandbox else []))
    return ""


def describe_stopping(name: str) -> str:
    return f"To stop it, run: systemctl kill {name}"


def _has_own_mounts() -> bool:
    with suppress(OSError):  # a sandbox may hide the first process
        return not os.path.samefile("/proc/self/ns/mnt", "/proc/1/ns/mnt")
    return True


def _list_service_options(caller: str, has_private_tmp: bool) -> list[str]:
    """A scope would keep the caller's sandbox. The service shares only its ``/tmp``, where the release may be."""
    os.umask(umask := os.umask(0o077))
    properties = [f"UMask={umask:04o}", "KillMode=process"]  # `--then` may start a daemon
    properties += ["PrivateTmp=yes", f"JoinsNamespaceOf={caller}"] * has_private_tmp
    return ["--pipe", "--same-dir", *(f"--property={each}" for each in properties)]


def _is_in_foreground() -> bool:
    """Return whether this process has a terminal to itself. The reader of a pipe, such as a pager, may need it too."""
    with suppress(OSError):
        return stdout.get_stream().isatty() and os.tcgetpgrp(0) == os.getpgrp()
    return False


def _give_terminal_to(group: int) -> None:
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # a process in the background would be stopped
    with suppress(OSError):  # the terminal is closed
        os.tcsetpgrp(0, group)


def _run_in_unit(service_options: list[str]) -> int:
    """Run the command in a service with these options, or else in a scope, and return its exit status."""
    name = f"hsmx-cluster-upgrade-{os.getpid()}.{'service' if service_options else 'scope'}"
    program = [sys.executable, "-IS", "-c", _START, str(os.getpid()), name]
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    # At a logout, sudo kills its whole process group. An installer may still need the terminal for a prompt.
    leaves_group = bool(service_options) or "SUDO_COMMAND" in os.environ
    gets_terminal = leaves_group and not service_options and _is_in_foreground()
    if gets_terminal:
        signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # no shell would notice Ctrl-Z there
    child = subprocess.Popen(
        [*_RUN, f"--unit={name}", *(service_options or ["--scope"]), "--", *program],
        stdout=stdout.get_stream(),
        start_new_session=leaves_group and not gets_terminal,
        process_group=0 if gets_terminal else None,
    )
    if gets_terminal:
        _give_terminal_to(child.pid)

    def interrupt(_number: int, _frame: object) -> None:
        if unit.ask(run, "kill", "--", name) is None:  # it has not begun
            child.terminate()

    def take_terminal_back() -> None:
        if gets_terminal:
            _give_terminal_to(os.getpgrp())

    def leave(number: int, _frame: object) -> None:
        take_terminal_back()
        with suppress(OSError):
            os.write(2, f"The upgrade goes on. {describe_stopping(name)}\n".encode())
        os._exit(128 + number)

    for number, handler in ((signal.SIGINT, interrupt), (signal.SIGTERM, leave)):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, handler)
    status = child.wait()
    take_terminal_back()
    return status if status >= 0 else 128 - status
