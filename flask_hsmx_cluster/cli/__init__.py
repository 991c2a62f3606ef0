"""``flask cluster ...``: everything that the pages can do, on the command line.

Each command prints text, or with ``--json`` the agent's answer as it is. An error is a sentence and its remedy on
the error output, or with ``--json`` also ``{"error": {...}}`` on the output; the exit code is then 1.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from .catalog import announce_commands

if TYPE_CHECKING:
    from .app_group import cluster

__all__ = ["cluster"]

announce_commands()


def __getattr__(name: str) -> object:
    """Load ``cluster`` at its first use, because it imports Flask."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(".app_group", __name__), name)
