"""Groups that import a command's module only when the command is used, as Click's manual suggests."""

from collections import defaultdict
from collections.abc import Iterator, MutableMapping
from importlib import import_module
from typing import Any

import click

from .connection import with_appcontext

#: The module that declares each command, by the names of its group and of the command. ``cli/catalog.py`` fills this.
MODULES: defaultdict[str, dict[str, str]] = defaultdict(dict)


class LazyCommands(MutableMapping[str, click.Command]):
    """A group's commands by name. Looking one up imports its module, which declares it. Listing names imports nothing.

    This is a mapping, and not the group's ``get_command``, because a host may read ``commands`` or add to it.
    """

    def __init__(self, group: str) -> None:
        self._modules = MODULES[group]
        self.loaded: dict[str, click.Command] = {}

    def declare(self, command: click.Command) -> None:
        """Add one of the extension's commands, unless the host has replaced it meanwhile."""
        self.loaded.setdefault(str(command.name), command)

    def __getitem__(self, name: str) -> click.Command:
        if name not in self.loaded:
            import_module(self._modules[name])
        return self.loaded[name]

    def __setitem__(self, name: str, command: click.Command) -> None:
        self.loaded[name] = command

    def __delitem__(self, name: str) -> None:
        self[name]  # otherwise a later import would declare it
        del self.loaded[name]
        self._modules.pop(name, None)

    def __contains__(self, name: object) -> bool:
        return name in self._modules or name in self.loaded

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules | self.loaded)

    def __len__(self) -> int:
        return len(self._modules | self.loaded)


class LazyGroup(click.Group):
    """A group with :class:`LazyCommands`. As in Flask's ``AppGroup``, a command that the host adds runs in the app."""

    commands: LazyCommands

    def __init__(self, name: str, commands: LazyCommands | None = None, **options: Any) -> None:
        super().__init__(name, **options)
        self.commands = LazyCommands(name) if commands is None else commands

    def command(self, *args: Any, **options: Any) -> Any:
        in_app = options.pop("with_appcontext", True)
        add = super().command(*args, **options)
        return lambda function: add(with_appcontext(function) if in_app else function)

    def group(self, *args: Any, **options: Any) -> Any:
        from flask.cli import AppGroup  # only a host calls this

        return super().group(*args, **{"cls": AppGroup, **options})
