"""Says what keeps the agent's user out of a shared directory, and how an operator opens it.

The web app opens its own entries (:mod:`.private_files`). These texts are for all others.
"""

from __future__ import annotations

import os
import pwd
import shlex
from contextlib import suppress
from pathlib import Path

from ..core.i18n.sentence import Sentence
from ..errors import ClusterError
from .disk import acl

_RIGHTS = {"r": os.R_OK, "w": os.W_OK, "x": os.X_OK}
ACCESS_REMEDY = Sentence(
    "Give the agent's user read and write access. "
    "Then run `flask cluster agent install` and `flask cluster agent restart`."
)


def find_closed_parent(path: str) -> ClusterError | None:
    """Return the error about the topmost directory above a path that the agent's user may not enter, if any."""
    for parent in (*reversed(Path(path).parents), *reversed(Path(os.path.realpath(path)).parents)):
        if os.path.isdir(parent) and not os.access(parent, os.X_OK):
            text = Sentence(
                "The agent's user may not enter %(parent)s, which holds %(path)s.", parent=parent, path=path
            )
            return ClusterError(text, _describe_opening(os.path.realpath(parent), "x"))
    return None


def build_access_remedy(path: str | Path) -> str:
    """Return how to let the agent's user read a file, or read and write a directory."""
    if closed := find_closed_parent(str(path)):
        return closed.remedy
    if os.path.isfile(path):
        return Sentence("To open it, run as root: %(command)s", command=_build_command(path, "r"))
    return _describe_opening(path, "rwx") if is_closed_directory(path) else ACCESS_REMEDY


def is_closed_directory(path: str | bytes | Path) -> bool:
    """Return whether a directory's permissions keep this process from using it. A read-only mount does not count."""
    with suppress(OSError):
        needed = os.R_OK | os.X_OK | (0 if os.statvfs(path).f_flag & os.ST_RDONLY else os.W_OK)
        return os.path.isdir(path) and not os.access(path, needed)
    return False


def _describe_opening(directory: str | Path, rights: str) -> str:
    return Sentence(
        "A mode in tmpfiles.d or StateDirectoryMode= may close this directory again, so correct it there too. "
        "To open it, run as root: %(command)s",
        command=_build_command(directory, rights),
    )


def _build_command(path: str | Path, rights: str) -> str:
    """Return the command that gives the agent's user these rights, and nobody else any."""
    with suppress(OSError):
        if entries := acl.read(str(path)):  # `setfacl -m` would raise the mask for all of them
            bits = sum(_RIGHTS[letter] for letter in rights)
            granted = acl.grant(entries, acl.USER, os.geteuid(), bits)
            return shlex.join(["setfacl", "--set", acl.to_text(granted), str(path)])
    user = str(os.geteuid())
    with suppress(KeyError):
        user = pwd.getpwuid(os.geteuid()).pw_name
    return shlex.join(["setfacl", "-m", f"u:{user}:{rights}", str(path)])
