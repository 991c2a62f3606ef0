"""A change that is applied again never lands on another row that has got its parent's key."""

from collections.abc import Iterable, Iterator
from contextlib import closing

import pytest

from flask_hsmx_cluster.errors import DataConflict
from flask_hsmx_cluster.quarantine import worker_api
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from ..support.waiting import wait_until
from .conftest import Pair
from .hosted import HostSchemaPair
from .quarantines import Quarantine

TABLES = """
CREATE TABLE guest (id int PRIMARY KEY, name text, card citext UNIQUE, host int REFERENCES guest);
CREATE TABLE bill (id int PRIMARY KEY, guest int REFERENCES guest, cents int);
CREATE TABLE room (wing char(4), number numeric, name text, PRIMARY KEY (wing, number)) PARTITION BY LIST (wing);
CREATE TABLE rooms PARTITION OF room DEFAULT;
CREATE TABLE charge (guest int REFERENCES guest INITIALLY DEFERRED, card citext REFERENCES guest (card),
    bill int REFERENCES bill, wing varchar, room numeric(5, 1), FOREIGN KEY (wing, room) REFERENCES room);
CREATE TABLE visit (id int PRIMARY KEY, guest int REFERENCES guest) PARTITION BY LIST (id);
CREATE TABLE visits PARTITION OF visit DEFAULT;
INSERT INTO guest SELECT n, 'old', 'card' || n FROM generate_series(1, 6) n"""
NAMES = ("guest", "bill", "room", "charge", "visit")
SCOPE = Scope(tuple(TableScope("public", name, "bulk" if name == "visit" else "shared") for name in NAMES))
ANN = "INSERT INTO guest VALUES (10, 'Ann')"
BOB = "INSERT INTO guest VALUES (10, 'Bob')"
CHARGE = "INSERT INTO charge VALUES (10)"


@pytest.fixture
def two(pair: Pair) -> Iterator[HostSchemaPair]:
    with closing(HostSchemaPair(pair, TABLES, SCOPE, "CREATE EXTENSION citext")) as two:
        two.settle(two.a, two.b)
        yield two


def split(two: HostSchemaPair, lost: Iterable[str], written: str, has_slots: bool = True) -> list[int]:
    """Commit ``lost`` on gateway ``a`` and ``written`` on ``b``. Return a change of each quarantined transaction."""
    fork = two.promote(two.b, two.a)
    for transaction in lost:
        two.app(two.a, transaction)
    two.app(two.b, written)
    if not has_slots:
        wait_until(lambda: not two.a.execute("SELECT 1 FROM pg_replication_slots WHERE active"))
        two.a.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    two.rejoin(two.a, two.b, fork)
    query = "SELECT min(id) FROM hsmx_cluster.quarantine WHERE schema_name = 'public' GROUP BY end_lsn ORDER BY end_lsn"
    return [change_id for (change_id,) in two.a.execute(query)]


def apply(quarantine: Quarantine, change_id: int, **consent: bool) -> str:
    """Return the kind of the conflict, or "" for success."""
    try:
        quarantine.apply(change_id, **consent)
    except DataConflict as conflict:
        return conflict.kind
    return ""


@pytest.mark.parametrize("singly", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_change_conflicts_exactly_if_its_parents_key_is_missing_or_names_another_row(
    two: HostSchemaPair, singly: bool
) -> None:
    lost = {
        ANN: "exists",
        CHARGE: "reference",
        "INSERT INTO visit VALUES (1, 10)": "reference",
        "UPDATE guest SET host = 10 WHERE id = 1": "reference",
        "INSERT INTO charge VALUES (1, 'card1')": "",
        # Grandchildren, of a missing bill and of one that only looks the same.
        "INSERT INTO bill VALUES (1, 10)": "reference",
        "INSERT INTO charge (bill) VALUES (1)": "reference",
        "INSERT INTO bill VALUES (2, 10)": "exists",
        "INSERT INTO charge (bill) VALUES (2)": "reference",
        # The same guest on both gateways.
        "INSERT INTO guest VALUES (11, 'Cy', NULL, 11)": "exists",
        "INSERT INTO charge VALUES (11)": "",
        # Changes of keys.
        "UPDATE guest SET id = 12 WHERE id = 2": "unique",
        "INSERT INTO charge VALUES (12)": "reference",
        "UPDATE guest SET card = 'Gold' WHERE id = 3": "unique",
        "INSERT INTO charge (card) VALUES ('GOLD')": "reference",
        "INSERT INTO charge VALUES (3)": "",
        # A key that is used twice.
        "INSERT INTO visit VALUES (2, 5)": "",
        "DELETE FROM visit WHERE id = 2": "",
        "DELETE FROM guest WHERE id = 5; INSERT INTO guest VALUES (5, 'Di')": "changed",
        "INSERT INTO visit VALUES (3, 5)": "reference",
        # A composite key in another spelling.
        "INSERT INTO room VALUES ('e', 10, 'suite')": "exists",
        "INSERT INTO charge (wing, room) VALUES ('e', 10)": "reference",
        # A parent that is applied.
        "INSERT INTO charge VALUES (13); INSERT INTO guest VALUES (13, 'Ed', 'blue')": "",
        "INSERT INTO charge VALUES (13, 'blue')": "",
    }
    written = f"""{BOB}, (12, 'Flo'); INSERT INTO guest VALUES (11, 'Cy', NULL, 11); INSERT INTO bill VALUES (2, 10);
        UPDATE guest SET card = 'gold' WHERE id = 4; UPDATE guest SET name = 'stays' WHERE id = 5;
        INSERT INTO room VALUES ('e', 10, 'single')"""
    ids = split(two, lost, written)
    quarantine = Quarantine(two)
    if singly:
        kinds = {change_id: apply(quarantine, change_id) for change_id in ids}
    else:
        kinds = {each["id"]: each["kind"] for each in quarantine.reapply_changes(ids, wait_s=None)["unfit"]}
    assert {statement: kinds.get(change_id, "") for statement, change_id in zip(lost, ids, strict=True)} == lost


def test_discarding_or_deleting_a_parent_frees_no_child(two: HostSchemaPair) -> None:
    bills = "INSERT INTO bill VALUES (1, 10), (2, 10)"
    lost = [f"{ANN}; {bills}", CHARGE, "UPDATE bill SET cents = 5 WHERE id = 1", "DELETE FROM bill WHERE id = 2"]
    parent, *children = split(two, lost, f"{BOB}; {bills}")
    quarantine = Quarantine(two)
    for action in ("discard", "delete"):
        assert quarantine.do(action, ids=[parent])["done"] == 3
        quarantine.send(worker_api.ExpireChanges())
        quarantine.end_reapply()
        assert [apply(quarantine, child, overwrite=True) for child in children] == ["reference"] * 3
    assert "Ann" not in str(two.a.execute("TABLE hsmx_cluster.quarantine"))
    quarantine.do("discard")
    quarantine.do("delete")
    quarantine.send(worker_api.ExpireChanges())
    assert not two.a.execute("SELECT id FROM hsmx_cluster.quarantine WHERE state = 'discarded'")


@pytest.mark.parametrize("has_slots", [True, False])
def test_children_follow_once_their_parent_is_applied(two: HostSchemaPair, has_slots: bool) -> None:
    lost = [
        ANN,
        CHARGE,
        "INSERT INTO visit VALUES (1, 10)",
        "INSERT INTO guest VALUES (11); INSERT INTO bill VALUES (1, 11)",
    ]
    lost += ["UPDATE guest SET name = 'Al' WHERE id = 1", "INSERT INTO charge VALUES (1)"]
    split(two, lost, f"{BOB}; UPDATE guest SET name = 'Alf' WHERE id = 1", has_slots)
    quarantine = Quarantine(two)
    state = quarantine.do("reapply")
    assert (state["done"], state["unfit"]) == (3, 4)
    assert any("belongs to guest" in reason["example"] for reason in state["reasons"])
    quarantine.apply(next(row.id for row in two.a.quarantine() if row.key == {"id": "10"}), overwrite=True)
    two.app(two.b, "UPDATE guest SET name = 'Anne' WHERE id = 10")
    assert quarantine.do("reapply")["done"] == 2
