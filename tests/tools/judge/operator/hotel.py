"""What the judge knows from its own steps: the releases, the tables, and the rows and files that the hotel has."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatch
from typing import Literal, NamedTuple

#: The default rules keep a model with such a name local.
LOCAL_NAMES = ("license_plate", "backup_code", "firewall_rule", "licenses")
NAMES = ("room", "minibar", "sensor", "spa_booking", "recovery_code", *LOCAL_NAMES)
#: These three are always shared. Guests buy all the time, and each log has a partition for each month.
SALES = "sale"
SESSION_LOG = "session_log"
#: It has no key, and equal rows. Only the pattern declares it.
DOOR_LOG = "door_log"
LOGS = (SESSION_LOG, DOOR_LOG)
PATTERN = "door_*"
#: A month of either log takes one of these names, under the pattern or outside it.
MONTH_NAMES = tuple(f"{word}_{letter}" for word in ("door", "month") for letter in "abcdef")
#: What a hotfix changes. After all but the first, one gateway allows a row that the other one refuses.
HOTFIXES = ("function", "column", "enum", "check")
#: The column of a sale that these widen.
COLUMNS = {"column": "note", "enum": "payment"}
GATEWAYS = frozenset("ab")
FOLDERS = ("uploads", "theme", "old")
PATHS = ("logo.png", *(f"{folder}/{name}" for folder in FOLDERS for name in ("a.jpg", "b.pdf", "deep/c.css")))


def number_rows(names: Iterable[str]) -> set[str]:
    """Tell equal rows apart, so that a set counts them: the second ``7a`` is ``7a#2``."""
    return {name + f"#{n}" * (n > 1) for name, count in Counter(names).items() for n in range(1, count + 1)}


@dataclass(frozen=True)
class Release:
    """A firmware. ``scope`` has ``shared`` or ``local`` for each table that it declares."""

    number: int
    models: frozenset[str]
    scope: Mapping[str, str]

    def declare(self, name: str, how: str) -> Release:
        """Return it with another declaration. ``model`` leaves only a model, and ``nothing`` not even that."""
        scope = {each: word for each, word in self.scope.items() if each != name}
        if how in ("shared", "local"):
            return replace(self, scope={**scope, name: how})
        return replace(self, scope=scope, models=self.models | {name} if how == "model" else self.models - {name})

    def rename(self, old: str, new: str) -> Release:
        models = frozenset(new if name == old else name for name in self.models)
        return replace(self, models=models, scope={new if key == old else key: how for key, how in self.scope.items()})

    def mentions(self, name: str) -> bool:
        return name in self.models or name in self.scope


@dataclass
class Table:
    """A table that is no partition. A row is known by its name, as :func:`number_rows` gives it.

    :param due: the confirmed rows that no step has deleted.
    :param deleted: those that a step has deleted on the pair.
    :param may_be_set_aside: the due rows that the manual allows in quarantine or in an archive.
    :param is_in_use: the hotel adds a row after each step.
    :param is_copied: it was seen to be shared, and every step since has left it so.
    :param was_local: at forming or by a declaration, and it has not been shared since.
    :param is_kept_local: by an answer.
    """

    due: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)
    may_be_set_aside: set[str] = field(default_factory=set)
    is_in_use: bool = False
    is_copied: bool = False
    was_local: bool = False
    is_kept_local: bool = False


@dataclass
class Month:
    """A table for one month of a log. Unless it is attached, it is among the hotel's tables too.

    :param state: a ``new`` one was never attached in this pair. A ``dropped`` one is still on one gateway.
    :param gateways: those that have it.
    :param checks: what ``DETACH PARTITION CONCURRENTLY`` has left on it.
    """

    log: str
    number: int
    state: Literal["new", "attached", "detached", "dropped"] = "attached"
    gateways: frozenset[str] = GATEWAYS
    checks: tuple[str, ...] = ()


class File(NamedTuple):
    """A file in the shared directory. It is private unless the web server reads it."""

    content: str
    server_reads: bool


@dataclass
class Hotel:
    """The pair as it should be.

    :param key: the tables that the operator has shared.
    :param hotfixes: how often each gateway has had each kind.
    :param is_accepted: the operator has accepted the differences, and the function has not changed since.
    :param retired: the rows that have left a log with their month.
    :param expired: those of them whose month is dropped.
    :param may_be_archived: the rows that were set aside after a step that the manual allows to do so.
    """

    release: Release
    tables: dict[str, Table]
    key: set[str] = field(default_factory=set)
    months: dict[str, Month] = field(default_factory=dict)
    hotfixes: dict[str, dict[str, int]] = field(
        default_factory=lambda: {kind: dict.fromkeys(GATEWAYS, 0) for kind in HOTFIXES}
    )
    is_accepted: bool = False
    files: dict[str, File] = field(default_factory=dict)
    retired: set[str] = field(default_factory=set)
    expired: set[str] = field(default_factory=set)
    may_be_archived: set[str] = field(default_factory=set)

    def list_months(self, *states: str) -> list[str]:
        return [name for name, month in self.months.items() if month.state in states]

    def list_partitions(self, log: str) -> list[str]:
        return [name for name in self.list_months("attached") if self.months[name].log == log]

    def list_waiting(self) -> list[str]:
        """Return the tables under the pattern that only one gateway has."""
        return [name for name in self.months if self.is_shared(name) and self.months[name].gateways != GATEWAYS]

    def list_differences(self) -> list[str]:
        """Return the hotfixes that only one gateway has."""
        return [kind for kind, counts in self.hotfixes.items() if len(set(counts.values())) > 1]

    def has_equal_tables(self) -> bool:
        """Return whether both gateways have each shared table, with the same columns."""
        return not self.list_waiting() and COLUMNS.keys().isdisjoint(self.list_differences())

    def has_table(self, gateway: str, name: str) -> bool:
        return name not in self.months or gateway in self.months[name].gateways

    def is_shared(self, name: str) -> bool:
        """Return whether the firmware or the operator has said that a table is to be shared."""
        if fnmatch(name, PATTERN):
            return name not in self.list_months("detached")
        if name in self.release.scope:
            return self.release.scope[name] == "shared"
        return name in self.key or (name in self.release.models and name not in LOCAL_NAMES)

    def is_undeclared(self, name: str) -> bool:
        """Return whether the firmware leaves a table to the operator."""
        return name not in self.release.scope and (name not in self.release.models or name in LOCAL_NAMES)

    def may_be_local(self, name: str) -> bool:
        table = self.tables[name]
        return not self.is_shared(name) and (name in self.release.scope or table.was_local or table.is_kept_local)

    def note_declarations(self) -> None:
        for name, table in self.tables.items():
            table.is_copied &= self.is_shared(name)
            table.was_local |= self.release.scope.get(name) == "local"

    def note_forming(self) -> None:
        for name, table in self.tables.items():
            table.was_local = not self.is_shared(name)

    def note_replacement(self, dead: str, survivor: str) -> None:
        """The new machine gets the survivor's hotfixes, and no month that is local."""
        self.is_accepted = False
        for counts in self.hotfixes.values():
            counts[dead] = counts[survivor]
        for name in self.list_months("new", "detached"):
            if not self.is_shared(name):
                self.months[name].gateways -= {dead}
            if not self.months[name].gateways:
                del self.months[name], self.tables[name]


def open_hotel() -> Hotel:
    """Return a new pair's hotel, with a table of each kind."""
    models = frozenset((SALES, "room", "license_plate", "backup_code"))
    tables = {name: Table(is_in_use=True) for name in (SALES, *LOGS, "room", "license_plate", "minibar")}
    hotel = Hotel(Release(1, models, {SESSION_LOG: "shared", PATTERN: "shared"}), {**tables, "backup_code": Table()})
    for number, letter in enumerate("ab"):
        hotel.months |= {f"month_{letter}": Month(SESSION_LOG, number), f"door_{letter}": Month(DOOR_LOG, number)}
    hotel.note_forming()
    return hotel
