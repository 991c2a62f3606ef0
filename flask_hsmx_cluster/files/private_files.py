"""Opens to the agent what the web app has closed: files that it cannot read, and directories that it cannot write.

A mode such as 0600 or 0755 lowers the mask of an ACL, and with it the agent's entry. Only the owner may raise the mask
again. So this code runs in the web app, and the agent needs no right to change other users' files. Whenever the web app
relays a request of the peer to the agent, the agent's reply lists the paths that are closed to it, and those whose
opening is to be undone (:mod:`.undo`).
"""

import os
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote_to_bytes

from .config import Files, Tree, compile_exclusions
from .disk import acl, undo
from .disk.entries import Entry, open_directory, open_entry


def share_private_files(files: Files, paths: Mapping[str, Iterable[str]], state_dir: Path) -> None:
    """Give the agent access to files and directories. Where that fails, the alarm about them stays.

    :param paths: percent-encoded paths, by the name of their tree. ``.`` is the tree's own directory.
    :param state_dir: the agent's state directory, from which its user and group are read.
    """
    for tree in files.trees:
        is_excluded = compile_exclusions(tree.exclude, tree.include).fullmatch
        for path in paths.get(tree.name, ()):
            names = [] if path == "." else unquote_to_bytes(path).split(b"/")
            # The agent chooses the path. It must not get access to anything that is not to be copied.
            if b".." not in names and not any(map(is_excluded, names)):
                with suppress(OSError, ValueError):
                    _share(tree, names, state_dir.stat())


def _share(tree: Tree, names: list[bytes], agent: os.stat_result) -> None:
    """Give the agent access to one entry, whose path has the components ``names``.

    The agent can create links in the tree, so none is followed.
    """
    with open_directory(tree.path) as root, open_entry(root, names) as entry:
        if entry.stays_local(names, agent.st_uid, [agent.st_gid], tree.include):
            return
        is_single_file = stat.S_ISREG(entry.status.st_mode) and entry.status.st_nlink == 1
        if entry.status.st_uid == os.geteuid() and (entry.is_directory or is_single_file):
            undo.restore(entry, agent.st_gid)
            _grant(replace(entry, status=os.stat(entry.path)), agent)


def _grant(entry: Entry, agent: os.stat_result) -> None:
    """Let the agent read a file, or read and write a directory. Nobody gains a right that the mode denies."""
    path, rights = entry.path, entry.needed_rights
    entries = acl.read(path)
    # The tree's own directory keeps its group, or systemd would remove all ACLs below a StateDirectory=.
    status = entry.status if entries and not entry.parent else entry.leave_group(agent.st_gid)
    witness = undo.prepare(entry, entries)
    if entries:
        granted = acl.grant(acl.lift_group(entries), status, (acl.USER, agent.st_uid), rights) | witness
        if granted != entries:
            acl.write(path, granted)
    elif status.st_gid == agent.st_gid:
        mode = stat.S_IMODE(status.st_mode) | rights << 3 | (stat.S_IRWXU if entry.is_directory else 0)
        os.chmod(path, os.stat(path).st_mode & (stat.S_ISUID | stat.S_ISVTX) | mode)
        if witness:  # on a file system without ACLs, this fails, and the opening is final
            acl.write(path, acl.from_mode(mode) | witness)
    else:  # It was moved here, as from /tmp. The web server may rely on its group.
        acl.write(path, acl.grant(acl.from_mode(status.st_mode), status, (acl.GROUP, agent.st_gid), rights) | witness)
