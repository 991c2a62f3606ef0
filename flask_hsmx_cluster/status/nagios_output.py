"""The output of a Nagios plugin: one line, and an exit status from 0 to 3."""

import sys
from enum import IntEnum
from typing import NoReturn

from ..core.cli.base import echo


class Level(IntEnum):
    """The exit codes of a Nagios plugin."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


def print_and_exit(level: Level, text: str) -> NoReturn:
    """Print the Nagios status line, and exit with the level's code."""
    line = " ".join(text.replace("|", "/").split())  # Nagios treats text after "|" as performance data
    echo(f"CLUSTER {level.name} - {line}")
    sys.exit(int(level))
