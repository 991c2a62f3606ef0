"""What the groups ``flask cluster`` and ``hsmx-cluster`` have in common."""

from typing import Any

import click

from ..core.cli.base import COMMANDS, get_login_name, print_error
from ..core.cli.lazy_group import LazyGroup
from ..core.rpc import user
from ..errors import ClusterError
from .catalog import SECTIONS


class ClusterGroup(LazyGroup):
    """The ``cluster`` group. It also prints errors raised before a command runs, such as a wrong configuration key."""

    def __init__(self) -> None:
        super().__init__("cluster", COMMANDS, help="Manage the high-availability cluster.")

    def invoke(self, ctx: click.Context) -> Any:
        try:
            with user.act_as(get_login_name()):
                return super().invoke(ctx)
        except ClusterError as error:
            print_error(error)
            ctx.exit(1)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by section. Those without one, such as a host's, come last."""
        sections = {
            title: {entry.name: entry.summary for entry in entries if entry.name in self.commands}
            for title, entries in SECTIONS.items()
        }
        listed = {name for summaries in sections.values() for name in summaries}
        others = {name: command for name, command in sorted(self.commands.loaded.items()) if not command.hidden}
        width = max(map(len, listed | others.keys()), default=0)
        sections["Other commands"] = {
            name: command.get_short_help_str(formatter.width - width - 6)
            for name, command in others.items()
            if name not in listed
        }
        for title, summaries in sections.items():
            if summaries:
                with formatter.section(title):
                    formatter.write_dl([(name.ljust(width), summary) for name, summary in summaries.items()])
