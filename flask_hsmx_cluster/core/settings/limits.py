"""The range and the default of a numeric setting."""

from __future__ import annotations

from typing import NamedTuple


class Limits(NamedTuple):
    lowest: int
    default: int
    highest: int
