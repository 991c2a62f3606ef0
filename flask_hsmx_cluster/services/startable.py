"""Finds out whether a program or a systemd unit could be started, without starting it."""

import os
import re
import subprocess
from collections.abc import Sequence
from contextlib import suppress

from ..core.i18n.sentence import Sentence, replace_unprintable
from ..errors import cause_of

SYSTEMCTL = "/usr/bin/systemctl"
#: Seconds between the passive gateway's checks that programs could be started: normally, and after a failure.
INSPECT_INTERVAL_S = 10.0
REINSPECT_INTERVAL_S = 2.0
REMEDY = Sentence("Install or unmask it again.")
#: These directories look the same in the agent's sandbox as they do to a systemd unit.
_VISIBLE_DIRECTORIES = ("/bin/", "/opt/", "/sbin/", "/usr/")
_PROPERTIES = "LoadState,ExecStart,RootDirectory,RootImage"
#: Without polkit, systemd lets only root start units.
_POLKIT = "polkit.service"


def find_program_problem(argv: Sequence[str]) -> str:
    """Return why a command could not be run; empty if no problem is found."""
    program = argv[0]
    if not os.path.isfile(program) or not os.access(program, os.X_OK):
        return _describe_missing_program(program)
    with suppress(OSError), open(program, "rb") as file:
        if (script := re.match(rb"#![ \t]*(/\S+)", file.read(256))) and not os.access(script[1], os.X_OK):
            return _describe_missing_program(script[1].decode(errors="replace"))
    if os.path.basename(program) == "env":
        command = [part for part in argv[1:] if "=" not in part]
        if command and command[0].startswith("/"):
            return find_program_problem(command)
    return ""


def find_unit_problem(unit: str, timeout_s: float) -> str:
    """Return why systemd would not start a unit; empty if no problem is found."""
    argv = [SYSTEMCTL, "show", f"--property={_PROPERTIES}", unit]
    if os.geteuid() != 0:
        argv.append(_POLKIT)
    try:
        output = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s, check=True
        ).stdout
    except OSError as error:
        return Sentence("%(program)s cannot be started: %(why)s.", program=SYSTEMCTL, why=cause_of(error))
    except subprocess.SubprocessError:
        return Sentence("systemd does not report the state of %(unit)s.", unit=unit)
    text, _, polkit = output.decode(errors="replace").partition("\n\n")
    if state := _find_unit_load_failure(text):
        return Sentence("systemd reports the unit %(unit)s as %(state)s.", unit=unit, state=state)
    if state := _find_unit_load_failure(polkit):
        return Sentence("The agent needs polkitd to start units, but systemd reports it as %(state)s.", state=state)
    if re.search(r"^Root(Directory|Image)=.", text, re.MULTILINE):
        return ""  # The unit has its own root file system, so its program cannot be checked from here.
    for program in re.findall(r"^ExecStart=\{ path=(\S+) ;.* ignore_errors=no ", text, re.MULTILINE):
        if program.startswith(_VISIBLE_DIRECTORIES) and _is_program_missing(program):
            return _describe_missing_program(program)
    return ""


def _find_unit_load_failure(properties: str) -> str:
    """Return a unit's load state, such as ``masked``; empty if it is loaded."""
    state = re.search(r"^LoadState=([a-z-]+)$", properties, re.MULTILINE)
    return state[1] if state and state[1] != "loaded" else ""


def _is_program_missing(path: str) -> bool:
    """Return whether a program is certainly missing. A unit may run a program that the agent's user cannot see."""
    try:
        return not os.stat(path).st_mode & 0o111
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def _describe_missing_program(program: str) -> str:
    return Sentence("%(program)s is missing or not executable.", program=replace_unprintable(program))
