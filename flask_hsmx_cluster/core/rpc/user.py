"""The name of the user on whose behalf the present thread works.

The web app and the command line set it. It travels beside each changing request to the agent, and on to the other
gateway. The node store writes it next to the events and revisions that the thread causes. A new thread starts without
a name: pass :func:`current` to it.

The name is a label for people. It is what the host says, and no permission depends on it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from ..i18n.sentence import replace_unprintable

#: User names are truncated to this many characters, so that a long name never causes a failover to be refused.
MAX_NAME = 64

_current: ContextVar[str] = ContextVar("user", default="")


def current() -> str:
    """Return the name of the user behind the current request.

    The name is empty if it is unknown or the agent acts by itself.
    """
    return _current.get()


@contextmanager
def act_as(name: object) -> Iterator[None]:
    """Set the current user for a ``with`` block. The name may be untrusted."""
    token = _current.set(sanitise_name(name))
    try:
        yield
    finally:
        _current.reset(token)


def sanitise_name(name: object) -> str:
    """Return a name as one bounded line of printable text. The result is empty if it is not text."""
    if not isinstance(name, str):
        return ""
    return replace_unprintable(name[:MAX_NAME], " ").strip()
