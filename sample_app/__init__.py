"""The sample application: a small gateway firmware, and a lab to run two of them in.

``flask --app sample_app run`` shows the firmware on a simulated pair instead, which needs no root.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flask import Flask


def create_app() -> Flask:
    """Return the firmware on a simulated pair. Its data is deleted when the process ends."""
    from .demo.simulation import create_temporary_app  # the lab's small processes import this package, too

    return create_temporary_app()
