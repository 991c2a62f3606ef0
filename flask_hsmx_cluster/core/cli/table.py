"""Aligned tables and colour for a terminal. In a pipe, a row stays one line without escape codes."""

import os
import shutil
import textwrap
from collections.abc import Sequence
from typing import NamedTuple

import click

from ..health.text import SIGNS, Kind
from ..i18n.commands import COMMAND
from ..i18n.formats import escape_controls
from . import stdout

#: The minimum width, in characters, to which a text is wrapped.
MIN_WIDTH = 30
#: Stands for a space at which no line may end. No text has it, because control characters are escaped.
_GLUE = "\0"
_COLOURS = {"ok": "green", "warn": "yellow", "bad": "red"}


class Row(NamedTuple):
    """A row of a terminal table. A row without a ``kind`` continues the row above."""

    label: str
    kind: Kind | None
    text: str


def print_table(rows: Sequence[Row]) -> None:
    """Print rows in three columns: label, status symbol and text."""
    width = max((len(escape_controls(row.label)) for row in rows), default=0)
    for row in rows:
        print_line(row.text, row.kind, f"{escape_controls(row.label):{width}}  {'' if row.kind else '  '}")


def print_line(text: str, kind: Kind | None = None, prefix: str = "", bold: bool = False) -> None:
    """Print untrusted text after a prefix and a status symbol."""
    sign = f"{SIGNS[kind]} " if kind else ""
    indent = " " * len(prefix + sign)
    first, *rest = _wrap_text(escape_controls(text), len(indent))
    colour = _COLOURS.get(kind or "")
    text_colour = None if kind == "ok" else colour  # only warnings and errors are highlighted
    stdout.write(prefix + _style_text(sign, colour, bold) + _style_text(first, text_colour, bold))
    for line in rest:
        stdout.write(indent + _style_text(line, text_colour, bold))


def _wrap_text(text: str, indent: int) -> list[str]:
    if not stdout.get_stream().isatty():
        return [text]
    width = max(MIN_WIDTH, shutil.get_terminal_size().columns - indent)
    # A command counts as one word, because a line break would spoil it for pasting.
    words = COMMAND.sub(lambda command: command[0].replace(" ", _GLUE), text)
    lines = textwrap.wrap(words, width, break_long_words=False, break_on_hyphens=False)
    return [line.replace(_GLUE, " ") for line in lines] or [""]


def _style_text(text: str, colour: str | None, bold: bool) -> str:
    """Return styled text. Click removes the codes again unless it writes to a terminal."""
    unwanted = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    return text if unwanted or not text or not (colour or bold) else click.style(text, fg=colour, bold=bold or None)
