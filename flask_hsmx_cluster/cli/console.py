"""``hsmx-cluster``: the commands of ``flask cluster`` that work without the app. It never loads the app."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from functools import partial

from flask import Flask
from flask.cli import ScriptInfo

from ..core.cli.app_use import find_app_use
from ..errors import ConfigError
from ..installation import host_app
from .group import cluster


def main(args: Sequence[str] | None = None) -> None:
    """Run a command and exit."""
    args = list(sys.argv[1:] if args is None else args)
    if args == ["agent"]:  # Show the help instead, because an agent started by this command could never find the app.
        args.append("--help")
    info = ScriptInfo(create_app=partial(_create_app, tuple(args)), set_debug_flag=False)
    cluster.main(args, "hsmx-cluster", obj=info)


def _create_app(args: Sequence[str]) -> Flask:
    if purpose := find_app_use(args).needed:
        raise ConfigError(f"This command needs the app {purpose}.", f"Run it as: flask cluster {shlex.join(args)}")
    hangs = os.environ.pop(host_app.APP_HANGS, "")
    return host_app.make_substitute_app(host_app.TOO_SLOW if hangs else None)
