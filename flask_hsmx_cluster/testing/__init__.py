"""A pair of gateways in one process, for a host's tests and its development server.

The real agent runs on simulated machines. That needs no root, no network and no PostgreSQL. The pytest fixtures are in
:mod:`.fixtures`. The simulation is loaded when it is first used, because Windows cannot load it.
"""

import os
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import click
from flask import Flask

from ..core.web.state import EXTENSION_KEY, PAIR_KEY

if TYPE_CHECKING:
    from .gateway import Gateway
    from .pair import GATEWAY_KEY, SimulatedPair

__all__ = ["GATEWAY_KEY", "Gateway", "SimulatedPair", "get_pair", "simulate"]


# The quotes keep inspect.signature() working before the simulation is loaded.
def simulate(app: Flask) -> "SimulatedPair | None":  # noqa: UP037
    """Run an app on a formed pair in real time until the process ends. This is for a development server.

    The holder of the virtual IP answers at ``/``, and each gateway at ``/gateway-a/`` and ``/gateway-b/``. The lab page
    is at ``/simulated-pair/``. Call this after all models, hooks and checks, or each request raises ``ConfigError``.

    On a machine with an agent, and on Windows, nothing is simulated and the result is None.
    """
    if not hasattr(os, "fork"):
        click.echo("simulate() does nothing on Windows. Use WSL for the simulated pair.", err=True)
        return None
    if found := _find_agent(app):
        click.echo(f"simulate() does nothing, because this machine has an agent: {found}.", err=True)
        return None
    from .development import serve_pair

    return serve_pair(app)


def get_pair(app: Flask) -> "SimulatedPair | None":  # noqa: UP037
    """Return the simulated pair on which an app runs."""
    pair: SimulatedPair | None = app.extensions.get(PAIR_KEY)
    return pair


def _find_agent(app: Flask) -> Path | None:
    """Return a file which shows that this machine has an agent, also one that does not run now."""
    from ..installation import agent_paths, unit

    state_dirs, paths = [agent_paths.find_state_dir()], [unit.INSTALLED]
    if state := app.extensions.get(EXTENSION_KEY):
        state_dirs.append(state.config.state_dir)
        paths.append(state.config.control_socket)
    paths += [state_dir / name for state_dir in state_dirs for name in ("agent.sock", "agent.lock")]
    for path in paths:
        with suppress(FileNotFoundError, NotADirectoryError):
            with suppress(PermissionError):  # the agent's directory is closed to other users
                path.lstat()
            return path
    return None


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(".pair", __name__), name)
