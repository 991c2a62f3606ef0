"""Tells who reads a shared directory's files besides the app and the agent, and gives a copy the same readers.

A copy belongs to the agent, so a web server cannot read it by the original's group. An ACL entry names that group
instead. A directory's usual *readers* are the group of the app's files, and whom its default ACL names. That group is
recorded in an extended attribute, because in the default ACL it would also read an original that has another group.

An original may differ from the usual. A reader to whom it is closed, as by the mode 0600, is *withheld*, and another
group that reads it is *added*. rsync cannot carry that: once the agent may read a private file, its mode is 0640.
"""

import grp
import os
import pwd
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cache

from . import acl

#: Begins the name of a group that is added. That of a withheld reader begins with ``g:`` or ``u:``.
ADDED = "+"
READING = acl.READ | acl.EXECUTE
_RECORDED_GROUPS = "user.hsmx.readers"


class Readers:
    """The readers of one shared directory, as they are now. This process must be the agent's.

    :param recorded: takes the place of the directory's record.
    """

    def __init__(self, root: str, recorded: Collection[tuple[int, int]] | None = None) -> None:
        self._defaults: acl.Acl = {}
        #: The rights of each reader.
        self.rights: acl.Acl = {}
        #: The group that a setgid directory gives its files, if that is a reader.
        self._inherited_gid: int | None = None
        self._groups: set[int] = set()  # all that usually read a copy
        with suppress(OSError):  # the index says that the directory is missing or closed
            self._read(root, read_recorded(root) if recorded is None else recorded)

    def _read(self, root: str, recorded: Collection[tuple[int, int]]) -> None:
        status, self._defaults = os.stat(root), acl.read(root, acl.DEFAULT)
        entries = {who: rights for who, rights in self._defaults.items() if who[0] in (acl.USER, acl.GROUP)}
        entries = dict.fromkeys(recorded, READING) | entries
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
        self._groups.add(os.getegid())

    def name_usual_groups(self) -> tuple[str, ...]:
        """Return the groups among the usual readers, named as added ones. The peer's default ACL may lack one."""
        return tuple(sorted(ADDED + get_group_name(number) for tag, number in self.rights if tag == acl.GROUP))

    @property
    def excludes_group(self) -> bool:
        """Whether new files are closed to their group."""
        return not self._defaults.get(acl.OWNING_GROUP, acl.READ) & acl.READ

    def list_differences(self, entries: acl.Acl, status: os.stat_result) -> tuple[str, ...]:
        """Return the names of the withheld and the added readers of an entry that is closed to others."""
        right = get_reading_right(status)
        withheld = (who for who in self.rights if not acl.allows(entries, status, *identify(who), right))
        groups = {number for tag, number in entries if tag == acl.GROUP}
        if status.st_gid and has_other_members(status.st_gid, status.st_uid):
            groups.add(status.st_gid)
        added = (gid for gid in groups - self._groups if acl.allows(entries, status, None, [gid], right))
        return tuple(sorted((*map(_get_name, withheld), *(ADDED + get_group_name(gid) for gid in added))))

    def prepare(self, directory: str, is_closed: bool | None) -> None:
        """Let the files that are created in one of the agent's directories have all usual readers, or none.

        :param is_closed: None leaves it to the shared directory's default ACL.
        """
        defaults = self._defaults
        if defaults and is_closed:
            defaults = {who: rights for who, rights in defaults.items() if who not in self.rights}
            if self._inherited_gid is not None:
                defaults[acl.OWNING_GROUP] = 0
        elif acl.MASK in defaults and is_closed is not None:
            defaults = self.rights | defaults
        if defaults and acl.read(directory, acl.DEFAULT) != defaults:
            acl.write(directory, defaults, acl.DEFAULT)

    def apply(self, path: str, status: os.stat_result, differences: Collection[str]) -> None:
        """Give a copy the usual readers, but for the differences with these names. Its mode stays."""
        before = acl.read(path) or acl.from_mode(status.st_mode)
        right = get_reading_right(status)
        added = dict.fromkeys(_find_added(differences), READING)
        after = acl.lift_group(before)
        for (tag, number), rights in before.items():
            if tag == acl.GROUP and number not in self._groups and not (rights & acl.WRITE or status.st_mode & right):
                del after[tag, number]  # it was added, and comes back if it still is
        for who, rights in (added | self.rights).items():
            if _get_name(who) in differences:
                after.pop(who, None)
                if who == (acl.GROUP, status.st_gid):
                    after[acl.OWNING_GROUP] = 0
            elif not acl.allows(after, status, *identify(who), right):
                after[who] = rights
        if after != before:
            acl.write(path, after)
        if stat.S_ISDIR(status.st_mode):
            self._stand_in_for_setgid(path)

    def _stand_in_for_setgid(self, folder: str) -> None:
        """Name the directory's group for the files that the app will save in a copied folder.

        The kernel takes a folder's setgid bit when the agent changes its rights, because it is not in that group.
        """
        if self._inherited_gid is not None and not os.stat(folder).st_mode & stat.S_ISGID:
            group, defaults = (acl.GROUP, self._inherited_gid), acl.read(folder, acl.DEFAULT)
            if acl.MASK in defaults and group not in defaults:
                acl.write(folder, defaults | {group: self.rights[group]}, acl.DEFAULT)


def read_recorded(root: str) -> list[tuple[int, int]]:
    """Return the groups that are recorded as the usual readers of a shared directory."""
    with suppress(OSError):
        return [(acl.GROUP, int(word)) for word in os.getxattr(root, _RECORDED_GROUPS).split() if _is_id(word)]
    return []


def record(root: str, groups: Collection[tuple[int, int]]) -> None:
    os.setxattr(root, _RECORDED_GROUPS, b" ".join(b"%d" % gid for _tag, gid in sorted(groups)))


def adopt_record(root: str, names: Collection[str]) -> list[tuple[int, int]]:
    """Record the peer's usual groups, because its list only has what differs from them, and return them."""
    if (groups := sorted(_find_added(names))) != read_recorded(root):
        with suppress(OSError):  # without a record, this gateway's own list names the group with each file
            record(root, groups)
    return groups


def _is_id(word: bytes) -> bool:
    return word.isdigit() and len(word) <= 10 and int(word) < 0xFFFF_FFFF


def _find_added(differences: Collection[str]) -> Iterator[tuple[int, int]]:
    """Yield the added groups that this gateway has. A group without a name goes by its number."""
    for name in (name.removeprefix(ADDED) for name in differences if name.startswith(ADDED)):
        with suppress(KeyError):
            yield acl.GROUP, int(name) if _is_id(os.fsencode(name)) else grp.getgrnam(name).gr_gid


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
