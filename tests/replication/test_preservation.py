"""Whatever only one gateway has is kept before it is replaced, and an event says where."""

import random
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

import flask_hsmx_cluster
from flask_hsmx_cluster.replication.events import DataEvent, derive_archive_events, derive_events
from flask_hsmx_cluster.replication.resync import preservation
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from tests.migrations import Migrations
from tests.support.waiting import wait_until

from .migrating import SCOPE, Form, form
from .migrating_pair import Gateway, MigratingPair

__all__ = ["form"]

TABLES = """CREATE TABLE plate (id int PRIMARY KEY, name text); CREATE TABLE login (mac text);
CREATE TABLE room (id int PRIMARY KEY, price int, note text);
CREATE TABLE port (kind text, id int, name text, PRIMARY KEY (kind, id))"""
NAMES = ("plate", "login", "room", "port")
LOCAL = Scope(
    (
        *SCOPE.tables,
        TableScope("public", "plate", "local"),
        TableScope("public", "login", "local"),
        TableScope("public", "room", "shared", columns=("id", "price"), local=("note",)),
        TableScope("public", "port", "shared", key=("kind", "id"), rows="kind <> 'wan'"),
    )
)
SHARED = Scope((*SCOPE.tables, *(TableScope("public", name, "shared") for name in NAMES)))
RENAMED = Scope(tuple(replace(each, table="car") if each.table == "plate" else each for each in SHARED.tables))
ADD = "ALTER TABLE guest ADD since timestamptz DEFAULT clock_timestamp()"
RENAME = "ALTER TABLE plate RENAME TO car; ALTER TABLE room RENAME note TO remark"
MOVE = """CREATE TABLE car (id int PRIMARY KEY, name text); INSERT INTO car TABLE plate; DROP TABLE plate;
ALTER TABLE room ADD remark text; UPDATE room SET remark = note; ALTER TABLE room DROP note"""
UNIQUE = "ALTER TABLE guest ADD UNIQUE (mail)"
Scene = Callable[["Hotel"], None]
thorough = pytest.mark.thorough


class Hotel:
    """A pair with local data of each kind. Each value is written once, on one gateway."""

    def __init__(self, gateways: MigratingPair, history: Migrations, seed: str) -> None:
        self.gateways, self.history = gateways, history
        self.a, self.b = gateways.a, gateways.b
        self.values: set[str] = set()
        self._random = random.Random(seed)
        for gateway in (self.b, self.a):
            gateway.sql(TABLES)
        self.install(LOCAL, self.b, self.a)
        self.a.sql("INSERT INTO room SELECT generate_series(1, 9); INSERT INTO port VALUES ('lan', 1)")
        assert gateways.caught_up()
        self._reports = {gateway: gateway.ask("look") for gateway in (self.a, self.b)}

    def make_value(self) -> str:
        self.values.add(value := f"only{len(self.values)}")
        return value

    def write_local_data(self) -> None:
        """Give each gateway some keys of its own, and some that the other one has too."""
        for gateway in (self.a, self.b):
            for statement in (
                "INSERT INTO plate VALUES ({0}, '{1}')",
                "INSERT INTO login VALUES ('{1}')",
                "UPDATE room SET note = '{1}' WHERE id = {0}",
                "INSERT INTO port VALUES ('wan', {0}, '{1}')",
            ):
                for key in self._random.sample(range(1, 10), self._random.randint(1, 6)):
                    gateway.sql(statement.format(key, self.make_value()))

    def write_unsent_row(self) -> None:
        self.b.ask("pause")
        self.a.sql(f"INSERT INTO guest VALUES (7, '{self.make_value()}')")

    def install(self, scope: Scope, *order: Gateway) -> None:
        for gateway in order:
            gateway.install(scope)
            assert self.gateways.settle() == ""

    def compare(self, mode: str) -> None:
        passive = self.gateways.passive
        passive.ask("verify", mode=mode)

        def has_ended() -> bool:
            self.gateways.follow()  # a repair waits for a resync
            return not passive.ask("look")["verify"]["under_way"]

        wait_until(has_ended)
        comparison = passive.ask("look")["verify"]
        assert (comparison["error"], comparison["result"]["equal"]) == ("", True)

    def take_events(self, gateway: Gateway) -> list[DataEvent]:
        before, self._reports[gateway] = self._reports[gateway], gateway.ask("look")
        archived = gateway.ask("take_only_archived")["tables"]
        return [*derive_events(before, self._reports[gateway], ""), *derive_archive_events(archived, gateway.name)]

    def find_values(self, gateway: Gateway) -> set[str]:
        """Return the values in a gateway's tables, and in the places that its events name."""
        places = [name for (name,) in gateway.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")]
        for event in self.take_events(gateway):
            places += re.findall(r'"hsmx_cluster_aside"\."[^"]+"', " ".join((event.text, *event.evidence)))
            places += ["hsmx_cluster.quarantine"] * (event.kind == "quarantined")
        return set(re.findall(r"only\d+", str([gateway.sql(f"TABLE {place}", user="postgres") for place in places])))


def form_anew(hotel: Hotel) -> None:
    hotel.b.sql("UPDATE hsmx_cluster.node SET joined_system = NULL", user="postgres")
    hotel.b.ask("pause")
    hotel.a.install(SHARED)
    hotel.install(SHARED, hotel.b)


def declare_on_passive_first(hotel: Hotel) -> None:
    hotel.install(SHARED, hotel.b, hotel.a)


def declare_on_active_first(hotel: Hotel) -> None:
    hotel.install(SHARED, hotel.a, hotel.b)


def rejoin_after_power_cut(hotel: Hotel) -> None:
    hotel.install(SHARED, hotel.b)
    hotel.write_unsent_row()
    hotel.gateways.power_cycle(hotel.a)
    hotel.b.sql("UPDATE room SET price = 1")
    hotel.install(SHARED, hotel.a)


def rejoin_before_the_spare_has_the_values(hotel: Hotel) -> None:
    hotel.install(SHARED, hotel.b, hotel.a)
    hotel.gateways.power_cycle(hotel.a)
    hotel.b.sql("UPDATE room SET price = 1")


def repair(hotel: Hotel) -> None:
    hotel.install(SHARED, hotel.b, hotel.a)
    forced = f"INSERT INTO guest VALUES (8, '{hotel.make_value()}'); UPDATE guest SET mail = '{hotel.make_value()}'"
    hotel.b.sql(f"SET session_replication_role = replica; {forced} WHERE id = 1", user="postgres")


def migrate(scope: Scope, declares_first: bool = False) -> Scene:
    def scene(hotel: Hotel) -> None:
        hotel.b.install(scope)
        hotel.b.migrate(hotel.history)
        if declares_first:
            hotel.a.install(scope)
        hotel.a.migrate(hotel.history)
        assert hotel.gateways.follow() == ""
        hotel.install(scope, hotel.a)

    return scene


def migrate_without_old_rows(hotel: Hotel) -> None:
    hotel.b.ask("pause")
    hotel.a.sql("INSERT INTO guest VALUES (2, 'ann@example.com')")  # the migration fails on this row
    hotel.write_unsent_row()
    hotel.gateways.power_cycle(hotel.a)
    hotel.b.install(SHARED)
    hotel.b.migrate(hotel.history, in_place=True)
    hotel.a.migrate(hotel.history)
    assert hotel.gateways.follow() == ""
    hotel.install(SHARED, hotel.a)


def form_hotel(form: Form, migration: str, seed: str = "") -> Hotel:
    return Hotel(*form(f"op.execute({migration!r})"), seed)


@pytest.mark.parametrize(
    ("scene", "migration"),
    [
        pytest.param(form_anew, "", id="forming"),
        pytest.param(rejoin_after_power_cut, "", id="rejoin"),
        pytest.param(rejoin_before_the_spare_has_the_values, "", id="rejoin before the copy", marks=thorough),
        pytest.param(repair, "", id="repair"),
        pytest.param(migrate(SHARED), ADD, id="migration"),
        pytest.param(migrate(SHARED, declares_first=True), ADD, id="migration after the restart", marks=thorough),
        pytest.param(migrate(RENAMED), RENAME, id="migration that renames", marks=thorough),
        pytest.param(migrate(RENAMED), MOVE, id="migration that moves"),
        pytest.param(migrate_without_old_rows, UNIQUE, id="migration without the old rows"),
        pytest.param(declare_on_passive_first, "", id="declaration"),
        pytest.param(declare_on_active_first, "", id="declaration on the active gateway first", marks=thorough),
    ],
)
def test_every_value_is_still_in_a_table_or_where_an_event_says(
    form: Form, scene: Scene, migration: str, request: pytest.FixtureRequest
) -> None:
    hotel = form_hotel(form, migration, request.node.name)
    hotel.write_local_data()
    scene(hotel)
    assert hotel.gateways.settle() == ""
    hotel.gateways.active.sql("UPDATE room SET price = 2 WHERE id < 7")  # the stream sends whole rows
    assert hotel.gateways.caught_up()
    hotel.compare("repair")
    assert hotel.find_values(hotel.a) | hotel.find_values(hotel.b) == hotel.values


def test_nothing_is_archived_that_is_only_older_or_still_local(form: Form) -> None:
    hotel = form_hotel(form, ADD)
    hotel.write_local_data()
    hotel.b.migrate(hotel.history)
    hotel.b.sql("UPDATE room SET price = 1; DELETE FROM port WHERE kind = 'lan'")
    hotel.a.migrate(hotel.history)
    assert hotel.gateways.settle() == ""
    assert [gateway.ask("take_only_archived")["tables"] for gateway in (hotel.a, hotel.b)] == [[], []]


def test_column_is_not_archived_if_both_gateways_have_the_same_nor_once_it_was_copied(form: Form) -> None:
    hotel = form_hotel(form, "")
    hotel.a.sql("UPDATE room SET note = 'sea view'")
    hotel.b.sql("UPDATE room SET note = 'sea view' WHERE id = 1")
    hotel.install(SHARED, hotel.b, hotel.a)
    hotel.compare("repair")
    hotel.gateways.power_cycle(hotel.a)
    hotel.b.sql("UPDATE room SET note = 'garden'")
    assert hotel.gateways.settle() == ""
    assert [gateway.ask("take_only_archived")["tables"] for gateway in (hotel.a, hotel.b)] == [[], []]


def test_values_that_are_kept_before_sharing_are_archived_once(form: Form) -> None:
    hotel = form_hotel(form, "")
    hotel.write_local_data()

    def keep() -> list[str]:
        preservation.keep_before_sharing(
            hotel.b.replicator.databases.connection(), [("public", name) for name in NAMES]
        )
        return list_archived()

    def list_archived() -> list[str]:
        return [each["table"].removeprefix("public.") for each in hotel.b.ask("take_only_archived")["tables"]]

    assert (keep(), keep()) == (["port", "room"], [])
    hotel.b.sql("UPDATE room SET note = 'since'")
    assert keep() == ["room"]
    hotel.install(SHARED, hotel.b, hotel.a)
    assert list_archived() == ["login", "plate"]


def test_only_one_module_archives_or_quarantines_rows() -> None:
    call = re.compile(r"(?<!def )\b(archive_tables|quarantine_writes|replacement\.quarantine_\w+)\(")
    files = Path(flask_hsmx_cluster.__file__).with_name("replication").rglob("*.py")
    assert [file.name for file in files if call.search(file.read_text())] == ["preservation.py"]
