"""Types of command-line options."""

from collections.abc import Callable

import click

from ..rpc.request import Arguments, get_arguments

yes_option = click.option("--yes", is_flag=True, help="Do not ask.")


class ParsedOption(click.ParamType):  # type: ignore[type-arg, unused-ignore]
    """An option whose text is read by a function, which raises ``ValueError`` with a message for people."""

    def __init__(self, name: str, parse: Callable[[str], object]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> object:
        if not isinstance(value, str):
            return value
        try:
            return self._parse(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def make_int_range(request: type[Arguments], argument: str) -> click.IntRange:
    """Return the option type with the bounds of a request's argument."""
    schema = get_arguments(request)[argument].schema
    return click.IntRange(schema["minimum"], schema["maximum"])
