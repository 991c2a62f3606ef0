"""Notices a release that has kept the former ``firmware_version``.

Two gateways with one release may differ in their files, for example in a module of settings. So a difference counts
only between one gateway's fingerprints before and after its installer.
"""

import hashlib
import os
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

#: Only so many entries of a directory are looked at, because it may have the guests' files.
_MAX_ENTRIES: Final = 2000
#: The lines of an installed package's RECORD that may differ after each installation of it.
_GENERATED: Final = re.compile(rb"^\.\./|\.dist-info/|\.(pyc|so),")


@dataclass(frozen=True)
class Fingerprints:
    """What a gateway has noted at its last turn.

    :param own: the fingerprint of its code.
    :param common: that of its code when both gateways last had one release.
    :param followed: the other gateway's ``own``, when this one last caught up with it.
    """

    own: str = ""
    common: str = ""
    followed: str = ""

    def is_ahead_of(self, peer: Fingerprints) -> bool:
        """Return whether this gateway has a release that the other one has yet to install."""
        return self.own not in (self.common, peer.own) and peer.followed != self.own

    def after_turn(self, before: str, after: str, peer: Fingerprints, has_own_version: bool) -> Fingerprints:
        """Return what to note after a turn, whose installer has changed the fingerprint or not."""
        if has_own_version or after == peer.own or (peer.is_ahead_of(self) and after != peer.common):
            return Fingerprints(after, after, peer.own)
        return Fingerprints(after, self.common if self.is_ahead_of(peer) else before, self.followed)


def take_fingerprint(app_directory: str) -> str:
    """Return a hash of the interpreter's place, the environment's packages, and the Python files of the app."""
    digest = hashlib.sha256(os.fsencode(os.path.realpath(sys.executable)))
    base, pattern = Path(sysconfig.get_path("purelib")), "*.dist-info/RECORD"
    if sys.prefix != sys.base_prefix:  # a link in this path may lead to another environment and Python by now
        base, pattern = Path(sys.executable).parents[1], f"lib/python*/site-packages/{pattern}"
    for record in sorted(base.glob(pattern)):
        lines = (line for line in _read(record).splitlines() if not _GENERATED.search(line))
        digest.update(b"\n".join([os.fsencode(record.parent.name), *sorted(lines)]))
    for module in _list_modules(Path(app_directory), is_root=True) if app_directory else ():
        digest.update(os.fsencode(module.relative_to(app_directory)) + _read(module))
    return digest.hexdigest()


def _list_modules(directory: Path, is_root: bool) -> Iterator[Path]:
    """A directory without a module ends the search. It has data, or an environment."""
    entries = []
    with suppress(OSError), os.scandir(directory) as found:
        entries = sorted(islice(found, _MAX_ENTRIES), key=lambda entry: entry.name)
    modules = [Path(entry) for entry in entries if entry.name.endswith(".py") and os.path.isfile(entry)]
    yield from modules
    for entry in entries if modules or is_root else ():
        if entry.name.isidentifier() and entry.is_dir(follow_symlinks=False):
            yield from _list_modules(Path(entry), is_root=entry.name == "src")


def _read(path: Path) -> bytes:
    with suppress(OSError):
        return path.read_bytes()
    return b""
