"""Remembers on disk which directories this gateway has changed while it was active, and the peer has not copied."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ..core import values
from ..core.linux import file_io
from ..core.logs import FailureLog
from ..errors import cause_of

log = logging.getLogger(__name__)
#: Stands for every digest: the other gateway was away, so whatever the directory holds is later than its copy.
_ANY = "*"


@dataclass(frozen=True)
class _Digests:
    """Two digests of a directory: the last that both gateways had, and the last that this one had while active."""

    common: str = ""
    written: str = ""


class OwnChanges:
    """Tells this gateway's own changes from other differences, such as files that a power cut has emptied.

    :param path: the file that keeps the digests.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._trees: dict[str, _Digests] = {}
        self._trouble = FailureLog(log, "The digests of the shared directories are stored again")
        with suppress(OSError, ValueError, RecursionError):
            self._trees = values.read(dict[str, _Digests], json.loads(path.read_bytes()))

    def record(self, own: Mapping[str, str], peer: Mapping[str, str], is_active: bool, is_alone: bool) -> None:
        """Record both gateways' latest digests, by directory."""
        trees = dict(self._trees)
        for name, digest in own.items():
            known = _Digests(digest, digest) if digest == peer.get(name) else trees.get(name, _Digests())
            trees[name] = _Digests(known.common, _ANY if is_alone else digest) if is_active else known
        if trees != self._trees:
            self._trees = trees
            try:
                file_io.write(self._path, json.dumps({name: values.write(each) for name, each in trees.items()}))
            except OSError as error:
                self._trouble.failed(f"The digests of the shared directories cannot be stored: {cause_of(error)}")
            else:
                self._trouble.over()

    def list_changed(self, own: Mapping[str, str]) -> dict[str, str]:
        """Return the last common digest of each directory with own changes. An unscanned one may have some."""
        return {
            name: known.common
            for name, known in self._trees.items()
            if known.common not in ("", known.written, own.get(name))
            and known.written in (_ANY, own.get(name, known.written))
        }
