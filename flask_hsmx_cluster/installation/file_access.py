"""Plans the commands that let the agent and the app both read and write a shared directory.

They add ACL entries, so that the owners and groups on which the app and its web server rely stay as they are.
"""

from __future__ import annotations

import os
import pwd
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from ..errors import Finding
from .processes import find_entry


def check_setfacl(directories: Sequence[Path], agent: str) -> Iterator[Finding]:
    """A missing ``setfacl`` blocks unless the site has given the agent access in another way."""
    if directories and shutil.which("setfacl") is None:
        text = "setfacl is not installed: the agent cannot be given access to the shared files."
        is_open = all(path.exists() and _get_rights(path, agent) == stat.S_IRWXO for path in directories)
        yield Finding("program", text, "apt-get install acl", blocking=not is_open)


def list_commands(directory: Path, agent: str, web_uid: int) -> Iterator[tuple[str, ...]]:
    """Yield the commands for a directory, given its real path and the name of the agent's user."""
    owners = set(_list_owners(directory))
    if missing := [str(path) for path in (*reversed(directory.parents), directory) if not path.exists()]:
        owners = {web_uid}
        yield ("install", "-d", "-o", _get_name(web_uid), *missing)
    for parent in filter(Path.exists, directory.parents):
        if not _get_rights(parent, agent) & stat.S_IXOTH:
            yield ("setfacl", "-m", f"u:{agent}:x", str(parent))
    # Copies belong to the agent, so those who write here need entries too.
    users = sorted({agent, *map(_get_name, owners - {0})})
    yield ("setfacl", "-R", "-P", "-m", ",".join(f"u:{user}:rwX,d:u:{user}:rwX" for user in users), str(directory))


def _list_owners(directory: Path) -> Iterator[int]:
    for path, _directories, _files in os.walk(directory):
        with suppress(FileNotFoundError):  # the app is running
            yield os.lstat(path).st_uid


def _get_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _get_rights(path: Path, user: str) -> int:
    """Return the three bits of a file's mode that apply to a user, who may not exist yet."""
    status = path.stat()
    account = find_entry(pwd.getpwnam, user)
    if account and account.pw_uid == status.st_uid:
        return status.st_mode >> 6 & stat.S_IRWXO
    if account and status.st_gid in os.getgrouplist(user, account.pw_gid):
        return status.st_mode >> 3 & stat.S_IRWXO
    return status.st_mode & stat.S_IRWXO
