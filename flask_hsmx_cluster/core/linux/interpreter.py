"""The command line that starts another process of this package."""

from __future__ import annotations

import sys
from pathlib import Path

IMPORT_ROOT = Path(__file__).parents[__name__.count(".")]
#: ``-m`` searches the current directory first, so a firmware's own ``code.py`` or ``queue.py`` would shadow Python's.
#: ``-P`` prevents that, but a package that is not installed may only be found there.
_OPTIONS = ["-P"] if IMPORT_ROOT.name in ("site-packages", "dist-packages") else []


def module_command(module: str) -> list[str]:
    """Return the command that runs a module with this Python."""
    return [sys.executable, *_OPTIONS, "-m", module]
