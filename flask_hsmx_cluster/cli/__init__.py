"""``flask cluster ...``: everything that the pages can do, on the command line.

Each command prints text, or with ``--json`` the agent's answer as it is. An error is a sentence and its remedy on
the error output, or with ``--json`` also ``{"error": {...}}`` on the output; the exit code is then 1.
"""

import os

from .. import features
from . import agent
from .group import cluster

if hasattr(os, "fork"):  # Windows cannot load these, and cannot be a gateway
    from . import install, setup, upgrade

__all__ = ["agent", "cluster", "install", "setup", "upgrade"]

features.load("cli")
