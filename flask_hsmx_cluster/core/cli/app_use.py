"""Lets a command say what it needs from the host's app. An unmarked command needs only the agent.

``flask cluster`` runs every command in the app if that loads, so that the app's receivers get their signals. The marks
decide what happens if it fails or hangs, and what ``hsmx-cluster`` refuses. They stand above the declaration::

    @needs_app("to read its models")
    @command(HelpSection.DATA, order=30)
    def coverage() -> Output: ...
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click

from .base import COMMANDS, HELP_POSITIONS, ClickCommand, Command

#: Tells from a command's parsed parameters whether this call needs the app.
Condition = Callable[[Mapping[str, Any]], bool]


@dataclass(frozen=True)
class AppUse:
    """How a command uses the app.

    :param needed: what the command needs the app for; empty if it works without.
    :param when: limits ``needed`` to some calls.
    :param is_awaited: True if the command works without the app, but should not give up on a slow one.
    """

    needed: str = ""
    when: Condition | None = None
    is_awaited: bool = False


MARKS: dict[click.Command, AppUse] = {}
_HOSTS_COMMAND = AppUse("because only the app can know it")


def needs_app(purpose: str, when: Condition | None = None) -> Callable[[ClickCommand], ClickCommand]:
    """Mark a command that cannot work without the app.

    :param purpose: completes the sentence "This command needs the app".
    """

    def mark(declared: ClickCommand) -> ClickCommand:
        MARKS[declared] = AppUse(purpose, when)
        return declared

    return mark


def waits_for_app(declared: ClickCommand) -> ClickCommand:
    """Mark a command that is not urgent, and does more with the app, such as sending a signal to its receivers."""
    MARKS[declared] = AppUse(is_awaited=True)
    return declared


def find_app_use(args: Sequence[str]) -> AppUse:
    """Return how the command with these arguments uses the app. A command that the host may add needs it."""
    if not args or args[0] not in HELP_POSITIONS:
        return _HOSTS_COMMAND
    command, rest = COMMANDS[args[0]], list(args[1:])
    while isinstance(command, click.Group) and rest and (rest[0] == "--" or not rest[0].startswith("-")):
        name = rest.pop(0)
        if name == "--":  # it only ends the group's options
            continue
        below = command.commands.get(name)
        if not isinstance(below, Command):
            return _HOSTS_COMMAND
        command = below
    use = MARKS.get(command, AppUse())
    if use.when and not use.when(command.make_context(command.name, rest, resilient_parsing=True).params):
        return AppUse()
    return use
