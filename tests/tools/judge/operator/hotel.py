"""What the judge knows from its own steps: the releases, the tables, and the rows that the hotel has."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

#: The default rules keep a model with such a name local.
LOCAL_NAMES = ("license_plate", "backup_code", "firewall_rule", "licenses")
NAMES = ("room", "minibar", "sensor", "spa_booking", "recovery_code", *LOCAL_NAMES)
#: These two are always shared. Guests buy all the time, and the log has a partition for each month.
SALES = "sale"
LOG = "session_log"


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
    """A table that both gateways have. A row is known by its name, which no other row has.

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
class Hotel:
    """The pair as it should be.

    :param key: the tables that the operator has shared.
    :param months: the partitions of the log.
    :param tax: by gateway, the rate in a function that hotfixes change.
    """

    release: Release
    tables: dict[str, Table]
    key: set[str] = field(default_factory=set)
    months: list[int] = field(default_factory=lambda: [1, 2])
    tax: dict[str, int] = field(default_factory=lambda: {"a": 0, "b": 0})

    def is_shared(self, name: str) -> bool:
        """Return whether the firmware or the operator has said that a table is to be shared."""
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


def open_hotel() -> Hotel:
    """Return a new pair's hotel, with a table of each kind."""
    models = frozenset((SALES, "room", "license_plate", "backup_code"))
    tables = {name: Table(is_in_use=True) for name in (SALES, LOG, "room", "license_plate", "minibar")}
    hotel = Hotel(Release(1, models, {LOG: "shared"}), {**tables, "backup_code": Table()})
    hotel.note_forming()
    return hotel
