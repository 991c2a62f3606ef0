"""Tells who reads a shared directory's files besides the app and the agent, and gives a copy the same readers.

A copy belongs to the agent, so a web server cannot read it by the original's group. The directory's default ACL
therefore names the *readers*, and every copy inherits them. If an original is closed to some of them, as by the mode
0600, they are *withheld*. rsync cannot carry that: once the agent may read such a file, its mode is 0640.
"""

from __future__ import annotations

import grp
import os
import pwd
import stat
from collections.abc import Collection
from contextlib import suppress
from functools import cache

from . import acl


class Readers:
    """The readers of one shared directory, as they are now. This process must be the agent's."""

    def __init__(self, root: str) -> None:
        self._defaults: acl.Acl = {}
        #: The rights of each reader.
        self.rights: acl.Acl = {}
        #: The group that a setgid directory gives its files, if that is a reader.
        self._inherited_gid: int | None = None
        self._groups: set[int] = set()  # all that may read a copy
        with suppress(OSError):  # the index says that the directory is missing or closed
            self._read(root)

    def _read(self, root: str) -> None:
        status, self._defaults = os.stat(root), acl.read(root, acl.DEFAULT)
        entries = {who: rights for who, rights in self._defaults.items() if who[0] in (acl.USER, acl.GROUP)}
        group = acl.GROUP, status.st_gid
        if inherited := status.st_mode & stat.S_ISGID and self._defaults.get(acl.OWNING_GROUP, acl.ALL):
            entries[group] = entries.get(group, 0) | inherited
        for own in ((acl.USER, os.geteuid()), (acl.GROUP, os.getegid())):
            entries.pop(own, None)
        # Users who may write stand for the app. If none is named, the app may depend on a group.
        writers = {who for who, rights in entries.items() if rights & acl.WRITE}
        writers = {who for who in writers if who[0] == acl.USER} or writers
        self.rights = {who: rights for who, rights in entries.items() if rights & acl.READ and who not in writers}
        self._inherited_gid = status.st_gid if inherited and group in self.rights else None
        self._groups = {who[1] for who, rights in entries.items() if who[0] == acl.GROUP and rights & acl.READ}

    @property
    def excludes_group(self) -> bool:
        """Whether new files are closed to their group."""
        return not self._defaults.get(acl.OWNING_GROUP, acl.READ) & acl.READ

    def list_withheld(self, entries: acl.Acl, status: os.stat_result) -> tuple[str, ...]:
        """Return the names of the readers to whom a file or folder with this ACL is closed."""
        if self.is_read_by_unnamed_group(entries, status):
            return ()  # any of them may be in that group
        right = get_reading_right(status)
        closed = (who for who in self.rights if not acl.allows(entries, status, *identify(who), right))
        return tuple(sorted(map(_get_name, closed)))

    def is_read_by_unnamed_group(self, entries: acl.Acl, status: os.stat_result) -> bool:
        """Return whether an entry's group may read it, but could not read its copy."""
        return status.st_gid not in (os.getegid(), *self._groups) and is_read_by_group(entries, status)

    def prepare(self, directory: str, is_closed: bool) -> None:
        """Let the files that are created in one of the agent's directories have all readers, or none."""
        defaults = self._defaults
        if is_closed and defaults:
            defaults = {who: rights for who, rights in defaults.items() if who not in self.rights}
            if self._inherited_gid is not None:
                defaults[acl.OWNING_GROUP] = 0
        if defaults and acl.read(directory, acl.DEFAULT) != defaults:
            acl.write(directory, defaults, acl.DEFAULT)

    def apply(self, path: str, status: os.stat_result, withheld: Collection[str]) -> None:
        """Give a copy all readers but those with these names. Its mode stays."""
        before = acl.read(path) or acl.from_mode(status.st_mode)
        after = acl.lift_group(before)
        for who, rights in self.rights.items():
            if _get_name(who) in withheld:
                after.pop(who, None)
                if who == (acl.GROUP, status.st_gid):
                    after[acl.OWNING_GROUP] = 0
            elif not acl.allows(after, status, *identify(who), get_reading_right(status)):
                after[who] = rights
        if after != before:
            acl.write(path, after)


def get_reading_right(status: os.stat_result) -> int:
    """Who may enter a folder can read the files in it."""
    return acl.EXECUTE if stat.S_ISDIR(status.st_mode) else acl.READ


def is_read_by_group(entries: acl.Acl, status: os.stat_result) -> bool:
    """Return whether an entry's group may read it, while others may not. Root needs no group."""
    right = get_reading_right(status)
    return (
        not status.st_mode & right and status.st_gid != 0 and acl.allows(entries, status, None, [status.st_gid], right)
    )


def identify(who: tuple[int, int]) -> tuple[int | None, list[int]]:
    """Return the user and the groups for which an entry of an ACL stands."""
    tag, number = who
    return (number, list_groups(number)) if tag == acl.USER else (None, [number])


@cache
def list_groups(uid: int) -> list[int]:
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        return []
    return os.getgrouplist(account.pw_name, account.pw_gid)


@cache
def has_other_members(gid: int, uid: int) -> bool:
    """Return whether a group may have a member besides this user. Most users have a group to themselves."""
    with suppress(KeyError):
        members = {*grp.getgrgid(gid).gr_mem, *(user.pw_name for user in pwd.getpwall() if user.pw_gid == gid)}
        return members != {pwd.getpwuid(uid).pw_name}
    return True


@cache
def get_group_name(gid: int) -> str:
    with suppress(KeyError):
        return grp.getgrgid(gid).gr_name
    return str(gid)


@cache
def _get_name(who: tuple[int, int]) -> str:
    """The gateways may number the same account differently."""
    tag, number = who
    if tag == acl.GROUP:
        return f"g:{get_group_name(number)}"
    with suppress(KeyError):
        return f"u:{pwd.getpwuid(number).pw_name}"
    return f"u:{number}"
