"""The sample application: a small gateway firmware, and a lab to run two of them in.

``flask --app sample_app run`` shows the firmware on a simulated pair instead, which needs no root.
"""

import signal
import threading
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flask import Flask


def create_app() -> Flask:
    """Return the firmware on a simulated pair. Its data is deleted when the process ends."""
    from .demo.simulation import create_temporary_app  # the lab's small processes import this package, too

    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # the default would skip the exit handlers
    return create_temporary_app()
