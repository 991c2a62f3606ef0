"""Keeps the host's scheduled jobs out of this extension's commands.

A command loads the app, and so starts its scheduler a second time. The jobs belong to the web server's copy.
"""

from __future__ import annotations

import threading

_is_command = False


def skip_in_background(skip: bool = True) -> None:
    """Set whether ``on_active_gateway`` skips the calls of this process's background threads."""
    global _is_command
    _is_command = skip


def is_skipped() -> bool:
    return _is_command and threading.current_thread() is not threading.main_thread()
