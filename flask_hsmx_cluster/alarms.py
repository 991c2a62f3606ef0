"""Alarms: conditions that need an operator's attention for as long as they last."""

from __future__ import annotations

from typing import NamedTuple


class Alarm(NamedTuple):
    """One condition. ``severity`` is ``warning`` or ``critical``."""

    key: str
    severity: str
    text: str
    remedy: str = ""
