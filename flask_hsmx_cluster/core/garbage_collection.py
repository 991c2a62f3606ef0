"""Spares this package's own processes the garbage collections of their start and end, which find next to nothing.

The collector belongs to the whole process, and a frozen object is never finalised. So none of this is for a process
that loads the host's app, whose files must be closed at exit.
"""

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def paused() -> Iterator[None]:
    """Collect nothing while a process loads its modules, and keep them out of later collections."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()


def collect_rarely() -> None:
    """Collect in large batches, and not at exit. That suits a process that imports modules all its life."""
    gc.set_threshold(100_000)
    atexit.register(gc.freeze)
