"""The group ``flask cluster``, whose commands run in an app."""

import os
import shlex
from collections.abc import Sequence
from functools import partial
from typing import Any

import click
from flask import Flask, current_app
from flask.cli import ScriptInfo

from ..core.cli.app_use import APP_HANGS, find_app_use
from ..core.cli.base import WEB_APP
from ..errors import ConfigError
from ..installation import host_app
from .group import ClusterGroup


class _AppClusterGroup(ClusterGroup):
    def invoke(self, ctx: click.Context) -> Any:
        info = ctx.ensure_object(ScriptInfo)
        info.load_app = partial(host_app.load, info.load_app)  # type: ignore[method-assign]
        ctx.meta[WEB_APP] = host_app.get_web_app
        return super().invoke(ctx)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Commands that install or check this machine must not see the pair of ``simulate()``."""
        if args[0] in ("agent", "check", "setup"):
            info = ctx.ensure_object(ScriptInfo)
            load_app = info.load_app
            info.load_app = lambda: host_app.end_simulation(load_app())  # type: ignore[method-assign]
            if current_app:
                host_app.end_simulation(current_app)
        return super().resolve_command(ctx, args)


cluster = _AppClusterGroup()


def run_in_substitute_app(args: Sequence[str], program: str) -> None:
    """Run a command without the host's app, and exit. One that needs it is refused."""
    cluster.main(args, program, obj=ScriptInfo(create_app=partial(_create_substitute, args), set_debug_flag=False))


def _create_substitute(args: Sequence[str]) -> Flask:
    if purpose := find_app_use(args).needed:
        raise ConfigError(f"This command needs the app {purpose}.", f"Run it as: flask cluster {shlex.join(args)}")
    hangs = os.environ.pop(APP_HANGS, "")
    return host_app.make_substitute_app(host_app.TOO_SLOW if hangs else None)
