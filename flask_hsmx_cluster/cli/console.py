"""``hsmx-cluster``: the commands of ``flask cluster`` that work without the app. It never loads the app.

Most commands only ask the agent. They start without Flask and SQLAlchemy, which would take most of their time.
"""

import os
import sys
from collections.abc import Sequence
from functools import partial

from .. import features
from ..core import declarations, garbage_collection
from ..core.cli import connection
from ..core.cli.app_use import APP_HANGS, needs_only_agent
from ..core.rpc.client import ControlClient
from ..installation.agent_paths import find_control_socket, find_state_dir
from ..startup.config import read_saved_config
from .group import ClusterGroup

PROGRAM = "hsmx-cluster"


def main(args: Sequence[str] | None = None) -> None:
    """Run a command and exit."""
    is_own_process = args is None
    args = list(sys.argv[1:] if args is None else args)
    if args == ["agent"]:  # Show the help instead, because an agent started by this command could never find the app.
        args.append("--help")
    if is_own_process:
        garbage_collection.collect_rarely()
    if is_own_process and args[:1] == ["upgrade"] and "--help" not in args and os.geteuid() == 0:
        from ..upgrade.own_scope import leave_callers_unit

        leave_callers_unit()  # before Flask is imported, because the process that stays behind only waits
    if APP_HANGS in os.environ or not needs_only_agent(args):
        from .app_group import run_in_substitute_app

        return run_in_substitute_app(args, PROGRAM)
    declarations.defer(partial(features.load, "api"))
    declarations.defer(partial(features.load, "titles"))
    with connection.direct(_make_client):
        ClusterGroup().main(args, PROGRAM)


def _make_client() -> ControlClient:
    state_dir = find_state_dir()
    return ControlClient(find_control_socket(state_dir, read_saved_config(state_dir, to_run=False)))
