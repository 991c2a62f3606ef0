"""What a host declares on the extension's object, which may serve one app after the other."""

from __future__ import annotations

from collections import ChainMap
from typing import Generic, TypeVar

Value = TypeVar("Value")


class AppDeclarations(ChainMap[str, Value]):
    """One app's declarations by name: its own first, then the latest ones.

    :ivar surplus: further declarations of names that this app has. They are for the next app, or else a mistake.
    """

    surplus: list[tuple[str, Value]]


class Declarations(Generic[Value]):
    """Gives each app one declaration of each name.

    A module declares once for all apps. A factory declares again for each app, before or after ``init_app``.
    """

    def __init__(self) -> None:
        self._latest: dict[str, Value] = {}
        #: The newest app's own declarations. None before the first app.
        self._own: dict[str, Value] | None = None
        self._waiting: list[tuple[str, Value]] = []

    def get_own(self, name: str) -> Value | None:
        """Return what was declared under a name for the newest app, rather than for an earlier one."""
        return (self._latest if self._own is None else self._own).get(name)

    def add(self, name: str, value: Value) -> None:
        self._latest[name] = value
        if self._own is None or name in self._own:
            self._waiting.append((name, value))
        else:
            self._own[name] = value

    def begin_app(self) -> AppDeclarations[Value]:
        """Return the declarations of a new app. Later ones appear there too."""
        own = dict(self._waiting)
        surplus = [(name, value) for name, value in self._waiting if self._own is None and own[name] is not value]
        self._waiting.clear()
        self._own, self._waiting = own, surplus
        declarations = AppDeclarations(own, self._latest)
        declarations.surplus = surplus
        return declarations
