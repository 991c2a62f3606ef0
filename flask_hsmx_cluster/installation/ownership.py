"""Finds the files by which the web app's user could become root: root's commands and the agent run what is in them."""

from __future__ import annotations

import os
import shlex
import shutil
import stat
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from flask import current_app

from ..errors import Finding
from . import environment_file
from .web_app import WebApp

_SETTINGS_SUFFIXES = (".py", ".cfg", ".conf", ".json", ".toml", ".yaml", ".yml")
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
            _describe_remedy(web, writable),
            blocking=False,
        )


def _describe_remedy(web: WebApp, writable: Sequence[Path]) -> str:
    """Return commands that leave the user only the right to read, and give nobody else a new one.

    They never touch the whole of /opt or /tmp.
    """
    if public := [path for path in writable if path.stat().st_mode & stat.S_ISVTX]:
        return f"Run the app in a directory of its own, not in {public[0]}."
    trees = [tree for tree in map(Path, (web.directory, sys.prefix)) if len(tree.parents) > 1]
    trees = [tree for tree in trees if any(path.is_relative_to(tree) for path in writable)]
    commands = [
        f"chown {option}root {names} && setfacl {option}-m u:{web.uid}:rX {names} && chmod {option}go-w {names}"
        for option, paths in (
            ("-R ", [tree for tree in trees if set(trees).isdisjoint(tree.parents)]),
            ("", [path for path in writable if not any(map(path.is_relative_to, trees))]),
        )
        if (names := shlex.join(map(str, paths)))
    ]
    if not shutil.which("setfacl"):
        commands.insert(0, "apt-get install -y acl")
    return f"Run: {' && '.join(commands)}. Then give that user back only the folders for its data, such as its logs."


def _list_trusted_paths(web: WebApp) -> Iterator[Path]:
    """Yield what decides which code runs, beginning with the app's own files."""
    directory = Path(web.directory)
    yield from (path.absolute() for path in environment_file.list_paths(web.files))
    yield from (directory / name for name in (".env", ".flaskenv"))
    # Flask reads settings from files that are no modules, and often finds their names in a variable.
    settings = [*sorted(directory.glob("*.py")), *sorted(Path(current_app.instance_path).glob("*"))]
    settings += [Path(value) for value in web.read_environment().values() if value.startswith("/")]
    yield from (path for path in settings if path.suffix in _SETTINGS_SUFFIXES)
    yield from (Path(sys.executable), Path(sys.executable).with_name("flask"), Path(sys.prefix, "pyvenv.cfg"))
    yield from sorted(Path(sysconfig.get_path("purelib")).glob("*.pth"))
    for module in list(sys.modules.values()):
        # An attribute could make a lazy module load.
        attributes = getattr(module, "__dict__", {})
        yield from (Path(name) for key in ("__file__", "__cached__") if isinstance(name := attributes.get(key), str))
    yield from (Path(entry).absolute() for entry in sys.path)


def _can_change(path: Path, unless_mode: int = 0) -> bool:
    with suppress(OSError):
        status = path.stat()
        return status.st_uid == os.getuid() or (os.access(path, os.W_OK) and not status.st_mode & unless_mode)
    return False
