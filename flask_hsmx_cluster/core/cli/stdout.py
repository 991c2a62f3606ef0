"""Keeps the standard output for a command's result, which a program may read.

The host's app can print at any time: from a log handler, a thread, a child process or an exit handler. So the
descriptor itself is pointed at the standard error, and the command writes to a duplicate.
"""

import atexit
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from typing import BinaryIO, TextIO

import click

_reserved: TextIO | None = None


def reserve() -> None:
    """From now on, send all but the command's own output to the standard error.

    A terminal is left alone, so that questions reach it even if the errors go to a log.
    """
    global _reserved
    if _reserved or not (sys.stdout and sys.stderr) or sys.stdout.isatty() or sys.stdout is not sys.__stdout__:
        return
    usual = click.open_file("-", "w", errors=None)  # Click replaces the encoding of a misconfigured locale
    encoding, errors = getattr(usual, "encoding", None), getattr(usual, "errors", None)
    _reserved = os.fdopen(os.dup(1), "w", encoding=encoding, errors=errors)
    atexit.register(_close, _reserved)
    os.dup2(2, 1)


def release() -> None:
    """Give the standard output back, for a command that is not run here."""
    global _reserved
    if _reserved:
        os.dup2(_reserved.fileno(), 1)
        _reserved = None


@contextmanager
def take_for_bytes() -> Iterator[BinaryIO]:
    """Yield the standard output, and send even the command's own text to the standard error."""
    global _reserved
    reserve()
    stream, _reserved = get_stream(), None
    with redirect_stdout(sys.stderr):
        yield stream.buffer


def get_stream() -> TextIO:
    return _reserved or sys.stdout


def write(text: str = "", *, nl: bool = True) -> None:
    """Print trusted text as a part of the command's result."""
    click.echo(text, _reserved, nl)


def _close(stream: TextIO) -> None:
    with suppress(OSError):  # the write has reported it
        stream.close()
