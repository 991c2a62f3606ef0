"""Starts and stops child processes."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TypedDict

IMPORT_ROOT = Path(__file__).parents[__name__.count(".")]
#: ``-m`` searches the current directory first, so a firmware's own ``code.py`` or ``queue.py`` would shadow Python's.
#: ``-P`` prevents that, but a package that is not installed may only be found there.
_OPTIONS = ["-P"] if IMPORT_ROOT.name in ("site-packages", "dist-packages") else []


class PopenArguments(TypedDict, total=False):
    """The arguments of ``Popen`` that run a program as another user."""

    user: int
    group: int
    extra_groups: list[int]
    env: dict[str, str]
    cwd: str | None


def module_command(module: str) -> list[str]:
    """Return the command that runs a module with this Python."""
    return [sys.executable, *_OPTIONS, "-m", module]


def list_python_directories() -> Iterator[Path]:
    """Yield what starting this Python needs: its environment, its base, and links between, as in ``~/.local/bin``."""
    yield from map(Path, (sys.prefix, sys.base_prefix))
    program = Path(sys.executable)
    while program.is_symlink():
        program = Path(os.path.normpath(program.parent.resolve() / program.readlink()))
        yield program.parent


def stop_process(process: subprocess.Popen[bytes], timeout_s: float) -> None:
    """Terminate a child process, and kill it unless it has ended in time."""
    process.terminate()
    try:
        process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
