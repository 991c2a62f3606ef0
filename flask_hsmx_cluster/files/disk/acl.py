"""Reads, extends and writes a file's POSIX ACL, as ``linux/posix_acl_xattr.h`` lays it out.

The *mask* limits the rights of the file's group, and of all named users and groups. ``chmod`` sets it.
"""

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
OWNER = (0x01, _NO_ID)
OWNING_GROUP = (0x04, _NO_ID)
MASK = (0x10, _NO_ID)
OTHERS = (0x20, _NO_ID)
_ACCESS = "system.posix_acl_access"
DEFAULT = "system.posix_acl_default"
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
    entries = read(directory, DEFAULT)
    named = {key: rights for key, rights in entries.items() if key[0] in (USER, GROUP)}
    if rights := entries.get(OWNING_GROUP):
        named[GROUP, gid] = named.get((GROUP, gid), 0) | rights
    return named


def write(path: str, acl: Acl, attribute: str = _ACCESS) -> None:
    entries = (_ENTRY.pack(tag, rights, named) for (tag, named), rights in sorted(acl.items()))
    os.setxattr(path, attribute, _HEADER + b"".join(entries))


def inherit(directory: str, parent: str) -> None:
    """Give a directory without a default ACL the ACLs that it would have got in ``parent``."""
    if not read(directory, DEFAULT) and (defaults := read(parent, DEFAULT)):
        write(directory, defaults)
        write(directory, defaults, DEFAULT)


def from_mode(mode: int) -> Acl:
    """Return an ACL that gives the same rights as a mode."""
    group = mode >> 3 & ALL
    return {OWNER: mode >> 6 & ALL, OWNING_GROUP: group, MASK: group, OTHERS: mode & ALL}


def allows(acl: Acl, file: os.stat_result, uid: int | None, gids: Collection[int], rights: int) -> bool:
    """Return whether a user has these rights, by the algorithm of acl(5). None is any member of the groups."""
    named, mask = _get_named_entries(acl), _get_mask(acl)
    groups = [named[GROUP, gid] for gid in gids if (GROUP, gid) in named]
    if file.st_gid in gids:
        groups.append(acl[OWNING_GROUP])
    if uid == file.st_uid:
        matches = [acl[OWNER]]
    elif uid is not None and (USER, uid) in named:
        matches = [named[USER, uid] & mask]
    else:
        matches = [each & mask for each in groups] or [acl[OTHERS]]
    return any(each & rights == rights for each in matches)


def grant(acl: Acl, file: os.stat_result, to: tuple[int, int], rights: int) -> Acl:
    """Return an ACL in which one user or group gains these rights. For a directory, its owner has them too."""
    is_for_owner = stat.S_ISDIR(file.st_mode) or to == (USER, file.st_uid)
    return extend(acl, to, rights) | {OWNER: acl[OWNER] | (rights if is_for_owner else 0)}


def extend(acl: Acl, to: tuple[int, int], rights: int) -> Acl:
    """Add rights to one entry. That raises the mask, so the other entries are cut to what it has let through."""
    mask = _get_mask(acl)
    named = {who: allowed & (mask | ~rights) for who, allowed in _get_named_entries(acl).items()}
    return {
        **named,
        to: named.get(to, 0) | rights,
        OWNER: acl[OWNER],
        OWNING_GROUP: acl[OWNING_GROUP] & (mask | ~rights) if mask else 0,
        MASK: mask | rights,
        OTHERS: acl[OTHERS],
    }


def lift_group(acl: Acl) -> Acl:
    """Return an ACL in which the file's group has the rights that its mode gives both to the group and to others.

    ``chmod`` sets only the mask. So after ``chmod 644``, a file that was created closed is open to all but its group.
    """
    return acl | {OWNING_GROUP: acl[OWNING_GROUP] | acl[OTHERS] & _get_mask(acl)}


def _get_mask(acl: Acl) -> int:
    return acl.get(MASK, acl[OWNING_GROUP])


def _get_named_entries(acl: Acl) -> Acl:
    """Return those that count. Under an empty mask, Linux ignores them, and treats their users as others."""
    return {who: rights for who, rights in acl.items() if who[0] in (USER, GROUP) and _get_mask(acl)}
