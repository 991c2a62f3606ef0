"""Loads a second copy of the package, whose imports of the operating system's modules get the stand-ins.

Nothing is patched: the host's app keeps the real package, and the real clock, threads and sockets.
"""

import builtins
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType

from . import frames, stand_ins

COPY = "hsmx_simulated"
_DIRECTORY = Path(__file__).parents[2]


def _import(
    name: str,
    globals: Mapping[str, object] | None = None,
    locals: Mapping[str, object] | None = None,
    fromlist: Sequence[str] = (),
    level: int = 0,
) -> object:
    stand_in = None if level else stand_ins.MODULES.get(name if fromlist else name.partition(".")[0])
    return stand_in or builtins.__import__(name, globals, locals, fromlist, level)


_BUILTINS = {**vars(builtins), "__import__": _import, "open": stand_ins.open_file}


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = _BUILTINS
        super().exec_module(module)


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith(f"{COPY}.") else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


def load(module: str) -> ModuleType:
    """Import a module of the copy, such as ``agent.main``."""
    if COPY not in sys.modules:
        sys.meta_path.insert(0, _Finder())
        # These two packages stay empty, because their own code belongs to the web app.
        for name, directory in ((COPY, _DIRECTORY), (f"{COPY}.testing", _DIRECTORY / "testing")):
            sys.modules[name] = ModuleType(name)
            sys.modules[name].__path__ = [str(directory)]
        # The real function asks scapy, which is slow to load and reads the real machine's routes.
        vars(import_module(f"{COPY}.core.linux.frames"))["build_frames"] = frames.build_frames
    return import_module(f"{COPY}.{module}")
