"""Reads, extends and writes a file's POSIX ACL, as ``linux/posix_acl_xattr.h`` lays it out.

The *mask* limits the rights of the file's group, and of all named users and groups. ``chmod`` sets it.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from collections.abc import Collection

#: The rights of each entry, by its tag and the id of its user or group.
Acl = dict[tuple[int, int], int]

READ, WRITE, EXECUTE = 0o4, 0o2, 0o1
ALL = READ | WRITE | EXECUTE
USER = 0x02
GROUP = 0x08
_NO_ID = 0xFFFF_FFFF
_OWNER = (0x01, _NO_ID)
_OWNING_GROUP = (0x04, _NO_ID)
_MASK = (0x10, _NO_ID)
_OTHERS = (0x20, _NO_ID)
_ACCESS = "system.posix_acl_access"
_DEFAULT = "system.posix_acl_default"
_HEADER = struct.pack("<I", 2)
_ENTRY = struct.Struct("<HHI")


def read(path: str, attribute: str = _ACCESS) -> Acl:
    """Return a file's ACL; empty if it has only a mode."""
    try:
        data = os.getxattr(path, attribute)
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
            return {}
        raise
    return {(tag, named): rights for tag, rights, named in _ENTRY.iter_unpack(data[len(_HEADER) :])}


def read_defaults(directory: str, gid: int) -> Acl:
    """Return the users and groups in a directory's default ACL. Its entry for the owning group counts for ``gid``."""
    entries = read(directory, _DEFAULT)
    named = {key: rights for key, rights in entries.items() if key[0] in (USER, GROUP)}
    if rights := entries.get(_OWNING_GROUP):
        named[GROUP, gid] = named.get((GROUP, gid), 0) | rights
    return named


def write(path: str, acl: Acl, attribute: str = _ACCESS) -> None:
    entries = (_ENTRY.pack(tag, rights, named) for (tag, named), rights in sorted(acl.items()))
    os.setxattr(path, attribute, _HEADER + b"".join(entries))


def inherit(directory: str, parent: str) -> None:
    """Give a directory without a default ACL the ACLs that it would have got in ``parent``."""
    if not read(directory, _DEFAULT) and (defaults := read(parent, _DEFAULT)):
        write(directory, defaults)
        write(directory, defaults, _DEFAULT)


def from_mode(mode: int, readers: Acl) -> Acl:
    """Return an ACL for a file that has none, because it was moved here. It gives the same rights as the mode.

    :param readers: they get entries if the file is closed to its group, as if it had been created here.
    """
    group = mode >> 3 & ALL
    named = {} if group else {who: rights & ~WRITE for who, rights in readers.items()}
    return {**named, _OWNER: mode >> 6 & ALL, _OWNING_GROUP: group, _MASK: group, _OTHERS: mode & ALL}


def allows(acl: Acl, file: os.stat_result, uid: int | None, gids: Collection[int], rights: int) -> bool:
    """Return whether a user has these rights, by the algorithm of acl(5). None is any member of the groups."""
    named, mask = _get_named_entries(acl), _get_mask(acl)
    groups = [named[GROUP, gid] for gid in gids if (GROUP, gid) in named]
    if file.st_gid in gids:
        groups.append(acl[_OWNING_GROUP])
    if uid == file.st_uid:
        matches = [acl[_OWNER]]
    elif uid is not None and (USER, uid) in named:
        matches = [named[USER, uid] & mask]
    else:
        matches = [each & mask for each in groups] or [acl[_OTHERS]]
    return any(each & rights == rights for each in matches)


def grant(acl: Acl, file: os.stat_result, to: tuple[int, int], rights: int, readers: Acl) -> Acl:
    """Return an ACL in which one user or group has these rights. For a directory, its owner has them too.

    That raises the mask, so the other entries are cut to what it has let through.

    :param readers: the users and groups whose entries lose only the right to write. No later ``chmod`` would bring
        their other rights back.
    """
    mask = _get_mask(acl)

    def cut(allowed: int, who: tuple[int, int]) -> int:
        return allowed & (mask | readers.get(who, 0) & ~(rights & WRITE))

    is_for_owner = stat.S_ISDIR(file.st_mode) or to == (USER, file.st_uid)
    named = {who: cut(acl[who], who) for who in acl if who in _get_named_entries(acl) or who in readers}
    return {
        **named,
        to: named.get(to, 0) | rights,
        _OWNER: acl[_OWNER] | (rights if is_for_owner else 0),
        _OWNING_GROUP: cut(acl[_OWNING_GROUP], (GROUP, file.st_gid)),
        _MASK: mask | rights,
        _OTHERS: acl[_OTHERS],
    }


def _get_mask(acl: Acl) -> int:
    return acl.get(_MASK, acl[_OWNING_GROUP])


def _get_named_entries(acl: Acl) -> Acl:
    """Return those that count. Under an empty mask, Linux ignores them, and treats their users as others."""
    return {who: rights for who, rights in acl.items() if who[0] in (USER, GROUP) and _get_mask(acl)}
