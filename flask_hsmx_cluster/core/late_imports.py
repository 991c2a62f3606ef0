"""Adapts a library as soon as the host imports it, without importing it for a host that never does.

A request would be too late. Other threads may be using the library by then, and SQLAlchemy, for example, must not get
a listener meanwhile. During the import, Python makes them wait.
"""

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType


def after_import(name: str, adapt: Callable[[], None]) -> None:
    """Call a function now if a module has been imported, or else as the last step of its import."""
    if sys.modules.get(name):
        importlib.import_module(name)  # waits for a thread that is still importing it
        adapt()
    else:
        sys.meta_path.insert(0, _Finder(name, adapt))


class _Finder(MetaPathFinder):
    """Lets the finders after it find one module, and wraps its loader."""

    def __init__(self, name: str, adapt: Callable[[], None]) -> None:
        self._name = name
        self._adapt = adapt

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name != self._name:
            return None
        finders = (each for each in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(each, "find_spec"))
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        if spec and spec.loader:
            spec.loader = _Loader(spec.loader, self._adapt)
        return spec


class _Loader(Loader):
    def __init__(self, loader: Loader, adapt: Callable[[], None]) -> None:
        self._loader = loader
        self._adapt = adapt

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__spec__.loader = module.__loader__ = self._loader  # it also reads the package's resources
        self._loader.exec_module(module)
        self._adapt()
