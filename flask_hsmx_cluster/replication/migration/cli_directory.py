"""Chooses the working directory for the program that ``hsmx-cluster migrate`` runs, such as ``flask db upgrade``.

It tries the caller's directory and the app's with a harmless command, so that a wrong one is noticed before the pair's
writes are paused.
"""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from ...core.linux.interpreter import PopenArguments
from ...errors import RequestRefused, cause_of

#: How long the app may take to list its migrations, in seconds.
LIST_TIMEOUT_S: Final = 30.0
#: What Flask and Alembic say if they cannot find their files. Any other failure may be the old schema's.
_NOT_FOUND: Final = re.compile(
    r"(?:Could not locate a Flask|Error: Could not import|No such command 'db'|Path doesn't exist|No config file"
    r"|No 'script_location').*?(?=\.?$|\. )",
    re.MULTILINE,
)
_MAKEFILES: Final = ("GNUmakefile", "makefile", "Makefile")
_INTERPRETER: Final = re.compile(r"python[\d.]*|sh|bash|dash")
#: Matches a single command such as "sh -c 'flask db upgrade'". Longer scripts are not tried, because they may write.
_PLAIN_SHELL_COMMAND: Final = re.compile(r"(?:sh|bash|dash) -\w*c '([\w./][\w./:= -]*)'")
#: Keeps the trial run read-only, because an app may migrate as it starts. If the app overrides PGOPTIONS, the second
#: variable makes its connection fail.
READ_ONLY: Final = {"PGOPTIONS": "-c default_transaction_read_only=on", "PGTARGETSESSIONATTRS": "read-only"}


def list_directories(program: Sequence[str], app_directory: str, is_installed: bool = False) -> list[str | None]:
    """Return the directories in which a program may find the release, the likeliest first. None is the caller's.

    :param is_installed: True if an installer will replace the app's directory, or point its link elsewhere. The
        caller then stays behind in a former release.
    """
    app, here, release = app_directory or None, os.getcwd(), os.path.realpath(app_directory)
    if app and is_installed and release != "/" and Path(here).is_relative_to(release):
        below = os.path.relpath(here, release)
        return [app] if below == "." else [os.path.join(app, below), app]
    is_linked = app and release != os.path.normpath(app)
    is_here = _may_be_in_release(program) and not (is_linked and is_installed)
    return list(dict.fromkeys([None, app] if is_here else [app, None]))


def choose_directory(program: Sequence[str], account: PopenArguments, directories: Sequence[str | None]) -> str | None:
    """Return the first directory in which a program works.

    :raises RequestRefused: it would fail in each.
    """
    failures = []
    for directory in directories:
        if not (obstacle := _find_obstacle(program, {**account, "cwd": directory})):
            return directory
        failures.append(f"`{shlex.join(program)}` cannot work in {directory or os.getcwd()}: {obstacle}.")
    raise RequestRefused(
        " ".join(failures), "Nothing was changed. Run the command in the app's directory, with its PATH and FLASK_APP."
    )


def run_read_only(program: Sequence[str], account: PopenArguments) -> subprocess.CompletedProcess[bytes]:
    """Run a program whose database sessions can only read, and capture its output.

    :raises OSError: it cannot be started.
    :raises subprocess.TimeoutExpired: it took too long, and was killed.
    """
    account = {**account, "env": account["env"] | READ_ONLY}
    return subprocess.run(program, input=b"", capture_output=True, timeout=LIST_TIMEOUT_S, check=False, **account)


def _may_be_in_release(program: Sequence[str]) -> bool:
    """Return False if the working directory is ``/`` or a home directory, and has no files of a release."""
    is_home = os.getcwd() in ("/", os.path.expanduser("~")) or os.path.dirname(os.getcwd()) == "/home"
    named = [word for word in program if re.search("[./]", word) and not os.path.isabs(word)]
    return not is_home or any(map(os.path.exists, ("migrations", "alembic.ini", "Makefile", *named)))


def _find_obstacle(program: Sequence[str], account: PopenArguments) -> str | None:
    executable = os.path.join(account["cwd"] or "", program[0]) if "/" in program[0] else program[0]
    if not shutil.which(executable, path=account["env"].get("PATH")):
        return f"{program[0]} was not found"
    if _INTERPRETER.fullmatch(os.path.basename(program[0])) and program[1:] and not program[1].startswith(("-", "+")):
        is_on_path = "/" not in program[1] and shutil.which(program[1], os.F_OK, account["env"].get("PATH"))  # for bash
        if not is_on_path and not os.path.exists(os.path.join(account["cwd"] or "", program[1])):
            return f"{program[1]} was not found"
    is_plain_make = os.path.basename(program[0]) == "make" and not any(word.startswith("-") for word in program)
    if is_plain_make and not any(os.path.exists(os.path.join(account["cwd"] or "", name)) for name in _MAKEFILES):
        return "Makefile was not found"  # make itself is not asked, because even --question runs some recipes
    if not (listing := build_listing_command(program)):
        return None
    try:
        done = run_read_only(listing, account)
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        return cause_of(error)
    said = _NOT_FOUND.search((done.stderr + done.stdout).decode(errors="replace"))
    return said[0] if said and done.returncode else None


def build_listing_command(program: Sequence[str], action: str = "heads") -> list[str] | None:
    """Return the command that only looks for a program's migrations or routes. A script has none.

    :param action: the command of Alembic that takes the place of ``upgrade`` or ``downgrade``.
    """
    name = os.path.basename(program[0])
    if plain := _PLAIN_SHELL_COMMAND.fullmatch(shlex.join([name, *program[1:]])):
        listing = build_listing_command(plain[1].split(), action)
        return listing and [*program[:2], shlex.join(listing)]
    for place, word in enumerate(program):
        if word == "routes" and "flask" in map(os.path.basename, program[:place]):
            return list(program)
        if word in ("upgrade", "downgrade") and {"flask", "alembic"} & set(map(os.path.basename, program[:place])):
            folder = [
                each
                for before, each in pairwise(program[place:])
                if each.startswith(("-d", "--directory")) or before in ("-d", "--directory")
            ]
            return [*program[:place], *action.split(), *folder]
    return None
