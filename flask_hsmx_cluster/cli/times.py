"""Options that are times."""

from __future__ import annotations

from typing import Any

import click

from ..editing import times


class Time(click.types.IntParamType):
    """A whole number of a unit, which may be written with any unit."""

    def __init__(self, unit: str, within: click.IntRange | None = None) -> None:
        self._unit, self._number = unit, within or click.INT
        self.name = self._number.name

    def get_metavar(self, *args: Any, **options: Any) -> str:  # its arguments differ between versions of Click
        return "TIME"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._number.convert(times.read(str(value), self._unit), param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)
