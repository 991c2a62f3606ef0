"""Former names of :mod:`..core.cli.base`."""

from typing import Any

import click

from ..core.cli import base
from ..core.cli.base import Function as Function
from ..core.cli.base import print_json as print_json
from ..extension import state

say = base.echo


def call(verb: str, **arguments: Any) -> Any:
    return state().call(verb, **arguments)


def command(function: Any, group: Any = None) -> Any:
    order = {"verify": 40, "migrate": 50}.get(function.__name__, 0)
    return (base.subcommand(group) if group else base.command(base.Section.DATA, order))(function)


def int_range(argument: Any) -> click.IntRange:
    return click.IntRange(argument.schema["minimum"], argument.schema["maximum"])
