"""Clears the cluster's own folders out of the way of an app that reads its whole directory, as for a backup.

They are closed to the app, because they hold private files and rsync trusts them. Only a pass needs them.
"""

import os
import shutil
from contextlib import suppress

from ..config import FETCHED, HOLDING, STAGING, TEMPORARY, Tree
from ..disk import acl
from ..disk.entries import open_directory, open_entry
from ..disk.readers import READING
from ..disk.walk import walk
from .holding import restore_parked_files


def clear_leftovers(tree: Tree) -> None:
    """No pass of this tree may run meanwhile."""
    shutil.rmtree(os.path.join(tree.path, TEMPORARY), ignore_errors=True)
    remove_staging_directories(tree)
    with suppress(OSError):
        restore_parked_files(tree.path)  # it removes an empty holding directory too
    with suppress(OSError):  # usually there is none
        _open_holding_directories(tree.path)


def remove_staging_directories(tree: Tree) -> None:
    """Remove staging directories, with partial files of failed passes or of files that the peer has deleted."""
    for _path, entry in walk(tree.path):
        if os.fsdecode(entry.name) in (STAGING, FETCHED):
            shutil.rmtree(entry.path, ignore_errors=True)


def _open_holding_directories(root: str) -> None:
    """They may have a file's only copy, so they stay. The app may list them, and each file keeps its own rights."""
    defaults = acl.read(root, acl.DEFAULT)
    app = [who for who, rights in defaults.items() if who[0] == acl.USER and rights & acl.WRITE]
    entries = acl.from_mode(0o700) | dict.fromkeys((*app, (acl.GROUP, os.getegid()), acl.MASK), READING)
    with open_directory(root) as top, open_entry(top, [HOLDING.encode()]) as holding:
        if not holding.is_directory or holding.status.st_uid != os.geteuid():
            return
        folders = [path.split(b"/") for path, entry in walk(holding.path) if entry.is_dir(follow_symlinks=False)]
        for names in (*folders, []):  # the top comes last, so that the app can never write below it
            with open_entry(holding, names) as folder:
                if folder.is_directory and folder.status.st_uid == os.geteuid():
                    acl.write(folder.path, entries)
