"""The group ``flask cluster``."""

from __future__ import annotations

from functools import partial
from typing import Any

import click
from flask import current_app
from flask.cli import AppGroup, ScriptInfo

from ..core.cli.base import COMMANDS, HELP_POSITIONS, WEB_APP, HelpSection, get_login_name, print_error
from ..core.rpc import user
from ..entry_point import HELP, NAME
from ..errors import ClusterError
from ..installation import host_app


class _ClusterGroup(AppGroup):
    """The ``cluster`` group. It also prints errors raised before a command runs, such as a wrong configuration key."""

    def invoke(self, ctx: click.Context) -> Any:
        info = ctx.ensure_object(ScriptInfo)
        info.load_app = partial(host_app.load, info.load_app)  # type: ignore[method-assign]
        ctx.meta[WEB_APP] = host_app.get_web_app
        try:
            with user.act_as(get_login_name()):
                return super().invoke(ctx)
        except ClusterError as error:
            print_error(error)
            ctx.exit(1)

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

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        names = [name for name, command in sorted(self.commands.items()) if not command.hidden]
        width = max(map(len, names), default=0)
        for title, section_names in _group_by_section(names).items():
            rows = [
                (name.ljust(width), self.commands[name].get_short_help_str(formatter.width - width - 6))
                for name in section_names
            ]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


def _group_by_section(names: list[str]) -> dict[str, list[str]]:
    """Return commands by the title of their section. Those without one, such as a host's, come last."""
    sections: dict[str, list[str]] = {section.value: [] for section in HelpSection}
    for name, (section, _order) in sorted(HELP_POSITIONS.items(), key=lambda item: item[1][1]):
        if name in names:
            sections[section.value].append(name)
    return sections | {"Other commands": [name for name in names if name not in HELP_POSITIONS]}


cluster = _ClusterGroup(NAME, COMMANDS, help=HELP)
