"""Reads, extends and writes a file's POSIX access ACL, as ``linux/posix_acl_xattr.h`` lays it out.

The *mask* limits the rights of the file's group, and of all named users and groups. ``chmod`` sets it.
"""

from __future__ import annotations

import errno
import os
import struct

#: The rights of each entry, by its tag and the id of its user or group.
Acl = dict[tuple[int, int], int]

USER = 0x02
GROUP = 0x08
_NO_ID = 0xFFFF_FFFF
_OWNER = (0x01, _NO_ID)
_OWNING_GROUP = (0x04, _NO_ID)
_MASK = (0x10, _NO_ID)
_OTHERS = (0x20, _NO_ID)
_TAG_NAMES = {_OWNER[0]: "u", USER: "u", _OWNING_GROUP[0]: "g", GROUP: "g", _MASK[0]: "m", _OTHERS[0]: "o"}
_ATTRIBUTE = "system.posix_acl_access"
_HEADER = struct.pack("<I", 2)
_ENTRY = struct.Struct("<HHI")


def read(path: str) -> Acl:
    """Return a file's ACL; empty if it has only a mode."""
    try:
        data = os.getxattr(path, _ATTRIBUTE)
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
            return {}
        raise
    return {(tag, named): rights for tag, rights, named in _ENTRY.iter_unpack(data[len(_HEADER) :])}


def write(path: str, acl: Acl) -> None:
    entries = (_ENTRY.pack(tag, rights, named) for (tag, named), rights in sorted(acl.items()))
    os.setxattr(path, _ATTRIBUTE, _HEADER + b"".join(entries))


def from_mode(mode: int) -> Acl:
    return {_OWNER: mode >> 6 & 0o7, _OWNING_GROUP: mode >> 3 & 0o7, _OTHERS: mode & 0o7}


def to_text(acl: Acl) -> str:
    """Return an ACL as ``setfacl`` takes it."""
    return ",".join(
        f"{_TAG_NAMES[tag]}:{'' if named == _NO_ID else named}:{rights:o}"
        for (tag, named), rights in sorted(acl.items())
    )


def grant(acl: Acl, tag: int, named: int, rights: int) -> Acl:
    """Return an ACL in which one user or group has these rights too, and everybody else the same as before."""
    mask = acl.get(_MASK, acl[_OWNING_GROUP])
    # Under an empty mask, Linux ignores the named entries, and treats their users as others.
    limited = {key: acl[key] & mask for key in acl if key == _OWNING_GROUP or (mask and key[0] in (USER, GROUP))}
    granted = limited.get((tag, named), 0) | rights
    return {**limited, (tag, named): granted, _MASK: mask | rights, _OWNER: acl[_OWNER], _OTHERS: acl[_OTHERS]}
