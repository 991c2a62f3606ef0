"""Lets the web app undo the opening of a private entry, once the app has given that entry another mode.

The mode of an opened entry shows rights for its group, which are the agent's alone. The app's own mode must be told
from one that is derived from that, as by ``chmod go-w``, and which must open nothing. So the opening has two signs. The
group's bits are ``rwx``, and the entry is *marked* with a bit that Linux ignores: sticky for a file, and setuid for a
folder. A whole mode clears both. An extended attribute has the group and the ACL that the entry had before.
"""

import json
import os
import stat
from contextlib import suppress

from . import acl
from .entries import Entry

_FORMER = "user.hsmx.former"


def prepare(entry: Entry, entries: acl.Acl) -> acl.Acl:
    """Mark a private entry that is about to be opened, and return what its new ACL must have besides.

    Where that fails, as under ``RestrictSUIDSGID=`` or without extended attributes, the opening is final.

    :param entry: its status has the former group.
    :param entries: its ACL; empty if it has none.
    """
    gid, status = entry.status.st_gid, os.stat(entry.path)
    mode = stat.S_IMODE(status.st_mode)
    if mode & stat.S_IRWXG or not entry.parent:
        return {}
    defaults = acl.read(entry.path, acl.DEFAULT)
    # Without an ACL, the next mode alone would have decided about its group.
    former = json.dumps([gid, _to_list(entries or {acl.OWNING_GROUP: acl.ALL}), _to_list(defaults)]).encode()
    # Closed again with its mark, it has only the rights of the last opening. Those before that are recorded already.
    flags = os.XATTR_CREATE if _get_witness(status) in entries else 0
    try:
        os.chmod(entry.path, mode | _get_mark(status) | stat.S_IWUSR)  # an attribute needs the right to write
        with suppress(FileExistsError):
            os.setxattr(entry.path, _FORMER, former, flags)
    except OSError:
        return {}
    if mode & stat.S_ISGID and status.st_gid != gid and acl.MASK in defaults:
        # The folder no longer gives its group to new files.
        acl.write(entry.path, {(acl.GROUP, gid): defaults[acl.OWNING_GROUP]} | defaults, acl.DEFAULT)
    return {_get_witness(status): 0, acl.MASK: acl.ALL}


def is_due(entries: acl.Acl, status: os.stat_result) -> bool:
    """Return whether the app has set the mode of an opened entry."""
    if entries.get(_get_witness(status)) != 0 or status.st_mode & _get_mark(status):
        return False
    owner, group, others = (acl.from_mode(status.st_mode)[who] for who in (acl.OWNER, acl.MASK, acl.OTHERS))
    # No app gives the group more than the owner, and few give it everything while others may not even read.
    return not group & ~owner and (group != acl.ALL or bool(others & acl.READ))


def has_borrowed_mode(entries: acl.Acl, status: os.stat_result) -> bool:
    """Return whether a file has got the mode that an opened one shows, as from ``shutil.copy``. It is as private."""
    is_shown = stat.S_IMODE(status.st_mode) in (0o1670, 0o1470)  # 1770 may be the app's own, as from `chmod -R`
    return stat.S_ISREG(status.st_mode) and is_shown and entries.get(_get_witness(status)) != 0


def restore(entry: Entry, agent_gid: int) -> None:
    """Give an entry its former group and ACL if that is due. The app's mode stays, unless it is borrowed."""
    # The mode comes last. Without the mark it is the app's, even if another process is opening the entry right now.
    entries, status = acl.read(entry.path), os.stat(entry.path)
    if has_borrowed_mode(entries, status):
        os.chmod(entry.path, stat.S_IMODE(status.st_mode) & ~(stat.S_ISVTX | stat.S_IRWXG))
    if not is_due(entries, status):
        return
    del entries[_get_witness(status)]
    try:
        gid, former, defaults = _read_record(entry)
    except OSError, ValueError, TypeError:  # as after a restore without attributes
        acl.write(entry.path, entries)
        return
    entries = former | {who: rights for who, rights in entries.items() if who not in former}
    if status.st_gid == agent_gid != gid:
        try:
            os.chown(entry.path, -1, gid)
        except PermissionError:  # it came from a setgid folder, and the app is not in that group
            if rights := entries[acl.OWNING_GROUP]:  # an entry without any would deny what others may do
                entries[acl.GROUP, gid] = entries.get((acl.GROUP, gid), 0) | rights
    status = os.stat(entry.path)
    if not status.st_mode & _get_mark(status):
        by_mode = acl.from_mode(status.st_mode)
        acl.write(entry.path, entries | {who: by_mode[who] for who in (acl.OWNER, acl.MASK, acl.OTHERS)})
        if defaults and not status.st_mode & stat.S_ISGID:
            acl.write(entry.path, defaults, acl.DEFAULT)
        with suppress(OSError):  # it is read-only, and the record means nothing without the witness
            os.removexattr(entry.path, _FORMER)


def _read_record(entry: Entry) -> tuple[int, acl.Acl, acl.Acl]:
    gid, *lists = json.loads(os.getxattr(entry.path, _FORMER))
    former, defaults = ({(tag, number): rights for tag, number, rights in each} for each in lists)
    return gid, former, defaults


def _to_list(entries: acl.Acl) -> list[tuple[int, int, int]]:
    return [(*who, rights) for who, rights in entries.items()]


def _get_mark(status: os.stat_result) -> int:
    """A sticky folder would keep the agent from replacing the app's files."""
    return stat.S_ISUID if stat.S_ISDIR(status.st_mode) else stat.S_ISVTX


def _get_witness(status: os.stat_result) -> tuple[int, int]:
    """Return the ACL entry that shows such an opening. It names the owner, so it has no effect.

    An opening without a mark, as by version 0.13, drops it. So the mode that this leaves never counts as the app's.
    """
    return acl.USER, status.st_uid
