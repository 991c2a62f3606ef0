"""Finds the files by which the web app's user could become root: root's commands and the agent run what is in them."""

import os
import stat
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from flask import current_app

from ..errors import Finding
from . import environment_file
from .footprint import Footprint
from .web_app import WebApp

_FILES_NAMED = 3


def check(web: WebApp) -> Iterator[Finding]:
    """Report the code, environment files and Python environment that the app's user can change. Only root can tell."""
    if not web.uid or os.getuid() != 0:
        return
    paths = list(dict.fromkeys(each for path in _list_trusted_paths(web) for each in (path, path.resolve())))
    parents = sorted({parent for path in paths for parent in path.parents}.difference(paths))
    with web.act_as_user():
        writable = [path for path in paths if _can_change(path)]
        # In a sticky directory such as /tmp, a user can replace only their own entries.
        writable += [path for path in parents if _can_change(path, unless_mode=stat.S_ISVTX)]
    if writable:
        more = f" and {len(writable) - _FILES_NAMED} more" if len(writable) > _FILES_NAMED else ""
        yield Finding(
            "web_owns_code",
            f"The web app's user {web.account.pw_name} can change {', '.join(map(str, writable[:_FILES_NAMED]))}"
            f"{more}. Root's commands and the agent run what is there, so a flaw in the app would give root access.",
            "Let root own the code and settings. That user must still read them, and write its data and logs.",
            blocking=False,
        )


def _list_trusted_paths(web: WebApp) -> Iterator[Path]:
    """Yield what decides which code runs, beginning with the app's own files."""
    directory = Path(web.directory)
    loaded = web.footprint or Footprint.take(current_app)
    yield from (path.absolute() for path in environment_file.list_paths(web.files))
    yield from (directory / name for name in (".env", ".flaskenv"))
    yield from sorted(directory.glob("*.py"))
    yield from map(Path, loaded.settings)
    yield from (Path(sys.executable), Path(sys.executable).with_name("flask"), Path(sys.prefix, "pyvenv.cfg"))
    yield from sorted(Path(sysconfig.get_path("purelib")).glob("*.pth"))
    yield from map(Path, loaded.code)


def _can_change(path: Path, unless_mode: int = 0) -> bool:
    with suppress(OSError):
        status = path.stat()
        return status.st_uid == os.getuid() or (os.access(path, os.W_OK) and not status.st_mode & unless_mode)
    return False
