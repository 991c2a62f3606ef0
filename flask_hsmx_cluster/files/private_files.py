"""Lets the agent read the files that the web app has saved for itself alone, as Python's ``tempfile`` does.

Mode 0600 disables a default ACL, and only a file's owner may change the mode. So this code runs in the web app, and the
agent needs no right to read other users' files. Whenever the web app relays a request of the peer to the agent, the
agent's reply lists the files that it cannot read.
"""

from __future__ import annotations

import os
import stat
import struct
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import unquote_to_bytes

from .config import Files, Tree, compile_exclusions

_ACL = "system.posix_acl_access"


def share_private_files(files: Files, paths: Mapping[str, Iterable[str]], state_dir: Path) -> None:
    """Give the agent's group access to files and directories. Where that fails, the alarm about them stays.

    :param paths: percent-encoded paths, by the name of their tree.
    :param state_dir: the agent's state directory, from which its group is read.
    """
    for tree in files.trees:
        for path in paths.get(tree.name, ()):
            with suppress(OSError, ValueError):
                _share(tree, unquote_to_bytes(path).split(b"/"), state_dir.stat().st_gid)


def _share(tree: Tree, names: list[bytes], group: int) -> None:
    """Give a group access to one entry, whose path has the components ``names``.

    The agent chooses the path and can create links in the tree. So links, ``..`` and excluded names are refused: they
    could give it access to a file that is not to be copied.
    """
    if b".." in names or any(map(compile_exclusions(tree.exclude).fullmatch, names)):
        return
    with ExitStack() as opened:
        entry = os.open(tree.path, os.O_RDONLY | os.O_DIRECTORY)
        opened.callback(os.close, entry)
        for name in names:
            entry = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=entry)
            opened.callback(os.close, entry)
        status = os.fstat(entry)
        is_directory = stat.S_ISDIR(status.st_mode)
        if status.st_uid != os.geteuid() or not (
            is_directory or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1)
        ):
            return
        # An entry that was moved here from /tmp has inherited neither the directory's group nor its ACL.
        rights = stat.S_IRWXG if is_directory else stat.S_IRGRP
        if not status.st_mode & stat.S_IRWXG:
            os.fchown(entry, -1, group)
            os.fchmod(entry, stat.S_IMODE(status.st_mode) | rights)
        # The web server may rely on the entry's present group, so an ACL adds the agent's group instead.
        elif status.st_gid != group and _ACL not in os.listxattr(entry):
            os.setxattr(entry, _ACL, _build_acl(status.st_mode, group, rights >> 3))


def _build_acl(mode: int, group: int, rights: int) -> bytes:
    """Return an ACL that adds a group to a mode, as ``linux/posix_acl_xattr.h`` lays it out."""
    owner, own_group, others = ((mode >> shift) & 7 for shift in (6, 3, 0))
    entries = ((1, owner, 0), (4, own_group, 0), (8, rights, group), (16, own_group | rights, 0), (32, others, 0))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
