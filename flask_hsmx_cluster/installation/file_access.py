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
from itertools import islice
from pathlib import Path

from ..errors import Finding
from ..files.config import ALWAYS_EXCLUDED, UPLOADS_ONLY, compile_exclusions
from ..files.disk import acl
from ..files.disk.walk import walk_shared
from .processes import find_entry

#: At most this many entries of a directory are examined for the app's umask.
_MAX_EXAMINED = 100_000


def check_setfacl(directories: Sequence[Path], agent: str) -> Iterator[Finding]:
    """A missing ``setfacl`` blocks unless the site has given the agent access in another way."""
    if directories and shutil.which("setfacl") is None:
        text = "setfacl is not installed: the agent cannot be given access to the shared files."
        is_open = all(path.exists() and _get_rights(path, agent) == stat.S_IRWXO for path in directories)
        yield Finding("program", text, "apt-get install acl", blocking=not is_open)


def list_commands(
    directory: Path, exclude: Sequence[str], agent: str, web_uid: int, umask: int | None = None
) -> Iterator[tuple[str, ...]]:
    """Yield the commands for a directory, given its real path, its own excluded names and the agent's user.

    :param umask: that of the app. If it is unknown, the app's files tell.
    """
    if umask is None:
        umask = _infer_umask(directory, exclude, web_uid)
    writers = set(_list_owners(directory, exclude))
    if missing := [str(path) for path in (*reversed(directory.parents), directory) if not path.exists()]:
        writers = {web_uid}
        yield ("install", "-d", "-o", _get_name(web_uid), *missing)
    elif _may_write_as_group_or_other(directory, _get_name(web_uid)):
        writers.add(web_uid)
    for parent in filter(Path.exists, directory.parents):
        if not _get_rights(parent, agent) & stat.S_IXOTH:
            yield ("setfacl", "-m", f"u:{agent}:x", str(parent))
    # Copies belong to the agent, so those who write here need entries too.
    users = sorted({agent, *map(_get_name, writers - {0})})
    entries = [f"u:{user}:rwX" for user in users]
    defaults = entries.copy()
    # A default ACL replaces the umask, so it must deny what that did, and allow what that did.
    group, others = (_format_rights(~umask >> shift) for shift in (3, 0))
    if umask & stat.S_IRGRP:
        defaults.append(f"g::{group}")
    elif not missing and (status := directory.stat()).st_mode & stat.S_IXGRP:
        defaults.append(f"g:{status.st_gid}:rX")
    if umask & stat.S_IROTH:
        defaults.append("o::---")
    # An entry changes a file's mode, and ssh, for example, then refuses its key. Uploads that lie beside
    # keys are opened singly, once the agent asks for them.
    names = [word for pattern in (*ALWAYS_EXCLUDED, *UPLOADS_ONLY, *exclude) for word in ("-o", "-iname", pattern)][1:]
    yield (
        *("find", str(directory), "!", "-samefile", str(directory), "(", *names, ")", "-prune", "-o"),
        *("!", "-type", "l", "-exec", "setfacl", "-P", "-m", ",".join(entries), "{}", "+"),
        *("-type", "d", "-exec", "setfacl", "-P", "-d", "-m", ",".join(defaults), "{}", "+"),
        *("-perm", "-o=x", "-exec", "setfacl", "-P", "-d", "-m", f"o::{others}", "{}", "+"),
    )


def _format_rights(bits: int) -> str:
    """Return the rights to read and to enter among a mode's lowest three bits, as ``setfacl`` takes them."""
    return f"{'r' if bits & acl.READ else '-'}-{'x' if bits & acl.EXECUTE else '-'}"


def _infer_umask(directory: Path, exclude: Sequence[str], web_uid: int) -> int:
    """Return a umask that keeps the group and others from reading, if all the app's files do. Without any, 022."""
    umask, found = 0o077, False
    for _path, entry in islice(walk_shared(str(directory), exclude), _MAX_EXAMINED):
        with suppress(OSError):  # the app is running
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISREG(status.st_mode) and status.st_uid == web_uid:
                found = True
                entries = acl.read(os.fsdecode(entry.path)) or acl.from_mode(status.st_mode, {})
                if acl.allows(entries, status, None, [status.st_gid, directory.stat().st_gid], acl.READ):
                    umask &= ~0o050
                if status.st_mode & stat.S_IROTH:
                    umask &= ~0o005
    return umask if found else 0o022


def _list_owners(directory: Path, exclude: Sequence[str]) -> Iterator[int]:
    excluded = compile_exclusions((*UPLOADS_ONLY, *exclude))
    for path, directories, _files in os.walk(bytes(directory)):
        directories[:] = [name for name in directories if not excluded.fullmatch(name)]
        with suppress(FileNotFoundError):  # the app is running
            yield os.lstat(path).st_uid


def _may_write_as_group_or_other(directory: Path, user: str) -> bool:
    with suppress(OSError):
        # With an ACL, as after an earlier setup, the mode shows its mask instead of the group's rights.
        if os.getxattr(directory, "system.posix_acl_access"):
            return bool(directory.stat().st_mode & stat.S_IWOTH)
    return bool(_get_rights(directory, user) & stat.S_IWOTH)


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
