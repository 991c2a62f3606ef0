"""The node store: durable, private, bounded, and closed when it cannot be trusted."""

import os
import sqlite3
import stat
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster import models
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.linux.clock import Moment
from flask_hsmx_cluster.core.settings import revisions
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.model import from_dict, to_dict
from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.core.settings.revisions import RevisionState
from flask_hsmx_cluster.core.store import records
from flask_hsmx_cluster.core.store import store as node_store
from flask_hsmx_cluster.core.store.sqlite import StoreError
from flask_hsmx_cluster.core.store.store import NodeStore, PairingState, PeerInfo, machine_id
from tests.support.failing_disk import fail_to_stat
from tests.unit.gateways import make_memory_directory

A = "aa" * 16
B = "bb" * 16
KEY = Key(1, b"k" * 32)
NEXT = Key(2, b"n" * 32)
MACS = {"lan0": "02:00:00:00:00:01", "sync0": "02:00:00:00:01:01"}
SETTINGS = from_dict(
    {
        "cluster_id": "c" * 32,
        "nodes": [{"node_id": A, "name": "A"}, {"node_id": B, "name": "B"}],
        "virtual_ips": [
            {"address": "10.0.0.100/24", "port": "lan0"},
            {"address": "2001:db8::100/64", "port": "lan0", "off_subnet": True, "virtual_mac": True},
        ],
        "links": [
            {
                "kind": "sync",
                "ends": {B: {"port": "s", "address": "10.9.0.2/24"}, A: {"port": "s", "address": "10.9.0.1/24"}},
            },
            {"kind": "service", "ends": {A: {"port": "lan0", "address": "2001:db8::1/64"}}},
        ],
        "advanced": {"heartbeat_ms": 250, "references": ["10.0.0.254", "2001:db8::ffff"]},
    }
)


@pytest.fixture
def path() -> Iterator[Path]:
    with make_memory_directory() as root:
        yield root / "state" / "node.sqlite"


@pytest.fixture
def store(path: Path) -> Iterator[NodeStore]:
    store = NodeStore(path, "A")
    yield store
    store.close()


def revision_state() -> RevisionState:
    first = revisions.draft_revision(None, SETTINGS, A, "A", "2026-01-01T00:00:00+00:00", KEY)
    return RevisionState(first, ("0" * 64, "1" * 64), peer_digest=first.digest)


def test_store_file_is_readable_by_its_owner_only(store: NodeStore, path: Path) -> None:
    store.record("x", "info", "x")
    for file in path.parent.iterdir():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600, file


def test_loose_file_permissions_are_tightened(path: Path) -> None:
    NodeStore(path).close()
    path.chmod(0o644)
    NodeStore(path).close()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_every_node_store_commit_is_synced_to_disk(store: NodeStore) -> None:
    with store.file._engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA synchronous").scalar() == 2
        assert connection.exec_driver_sql("PRAGMA journal_mode").scalar() == "wal"
        assert connection.exec_driver_sql("PRAGMA secure_delete").scalar() == 1


def test_settings_survive_a_restart_unchanged(store: NodeStore, path: Path) -> None:
    before = revision_state()
    prepared = revisions.prepare(before, revisions.draft_revision(before, SETTINGS, A, "A", "later", KEY))
    store.save_revision_state(prepared, [NEXT, KEY])
    store.close()
    again = NodeStore(path)
    assert again.revision_state() == prepared
    assert list(again.revision_state().applied.settings.links[0].ends) == [B, A]
    assert again.keys() == (NEXT, KEY)
    again.close()


def test_settings_that_do_not_round_trip_are_refused(store: NodeStore) -> None:
    """If they were stored, they would count as damage and keep this gateway out of its cluster."""
    before = revision_state()
    store.save_revision_state(before, [KEY])
    port = {"port": "lan0", "addresses": {A: ["10.0.0.1/24"]}}
    twice = from_dict({**to_dict(SETTINGS), "interfaces": [port, {**port, "addresses": {B: ["10.0.0.2/24"]}}]})
    other = revisions.draft_revision(before, twice, B, "B", "later", KEY)
    with pytest.raises(revisions.RevisionRefused, match="cannot be stored"):
        store.save_revision_state(replace(before, conflict=other))
    store.check_integrity()
    assert store.revision_state() == before


def test_saving_again_replaces_the_revision_state(store: NodeStore) -> None:
    first = revision_state()
    store.save_revision_state(first, [KEY])
    second = revisions.apply(
        revisions.prepare(first, revisions.draft_revision(first, SETTINGS, B, "B", "later", KEY)),
        revisions.draft_revision(first, SETTINGS, B, "B", "later", KEY).digest,
    )
    store.save_revision_state(second)
    assert store.revision_state() == second
    assert store.keys() == (KEY,)


def test_peers_applied_revision_survives_a_restart(store: NodeStore, path: Path) -> None:
    first = revision_state()
    first = revisions.record_peer_revision(first, first.applied.digest)
    revision = revisions.draft_revision(first, SETTINGS, A, "A", "later", KEY)
    second = revisions.apply(revisions.prepare(first, revision), revision.digest)
    store.save_revision_state(second, [KEY])
    store.close()
    again = NodeStore(path)
    assert again.revision_state() == second
    assert second.there == first.applied
    done = revisions.record_peer_revision(second, revision.digest)
    again.save_revision_state(done)
    again.close()
    again = NodeStore(path)
    assert again.revision_state() == done
    assert done.there is None
    again.close()


def test_old_revisions_are_forgotten(store: NodeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.store.store.MAX_REVISIONS", 3)
    present = revision_state()
    store.save_revision_state(present, [KEY])
    for number in range(8):
        revision = revisions.draft_revision(present, SETTINGS, A, "A", str(number), KEY)
        present = revisions.apply(revisions.prepare(present, revision), revision.digest)
        store.save_revision_state(present)
    assert store.revision_state() == present
    store.close()
    with sqlite3.connect(store.path) as connection:  # three revisions, and the one that the peer has applied
        assert connection.execute("SELECT count(*) FROM settings_revision").fetchone() == (4,)
        assert connection.execute("SELECT count(*) FROM revision_link_end").fetchone() == (12,)
    connection.close()


def test_leaving_the_cluster_deletes_every_secret(store: NodeStore, path: Path) -> None:
    store.save_revision_state(revision_state(), [Key(1, b"FINDME__" * 4)])
    store.set_pairing(PairingState(b"FINDME2_" * 4, 1e9))
    store.forget_cluster()
    assert store.revision_state() is None
    assert store.keys() == ()
    assert store.pairing() is None
    assert store.peer() is None
    store.close()  # checkpoints the log into the file
    assert b"FINDME" not in path.read_bytes()


def test_data_freshness_survives_a_restart_and_is_cleared_on_leaving(store: NodeStore, path: Path) -> None:
    assert store.data_freshness() == DataFreshness()
    wanted = DataFreshness(followed=True, behind=True, in_step_at="2030-05-06T07:08:09+00:00", degraded_at="")
    store.save_data_freshness(wanted)
    store.save_data_freshness(replace(wanted, degraded_at="2030-05-06T07:08:10+00:00"))
    store.close()
    again = NodeStore(path)
    assert again.data_freshness() == replace(wanted, degraded_at="2030-05-06T07:08:10+00:00")
    again.forget_cluster()
    assert again.data_freshness() == DataFreshness()
    again.close()


def test_former_keys_are_retired_and_forgotten_with_the_cluster(store: NodeStore, path: Path) -> None:
    keys = [Key(number, bytes([number]) * 32) for number in range(1, 12)]
    for key in keys:
        store.save_revision_state(revision_state(), [key])
    newest = tuple(reversed(keys[:-1]))[: node_store.MAX_RETIRED_KEYS]
    assert store.keys() == (keys[-1],)
    assert store.retired_keys() == newest
    store.save_revision_state(revision_state())
    store.close()
    again = NodeStore(path)
    assert again.retired_keys() == newest
    again.forget_cluster()
    assert again.retired_keys() == ()
    again.close()


def test_first_schema_is_upgraded_with_a_table_for_retired_keys(store: NodeStore, path: Path) -> None:
    store.save_revision_state(revision_state(), [KEY])
    store.close()
    column = "ALTER TABLE pairing ADD COLUMN attempts_left INTEGER NOT NULL DEFAULT 5"
    execute_sql(path, "DROP TABLE retired_key", column, "PRAGMA user_version = 1")
    again = NodeStore(path)
    again.check_integrity()
    assert again.keys() == (KEY,)
    assert again.retired_keys() == ()
    again.set_pairing(PairingState(b"c" * 32, 1e9))
    again.close()


def test_stored_highest_term_number_never_decreases(store: NodeStore, path: Path) -> None:
    assert store.terms.highest_reserved() == 0
    store.terms.reserve(7)
    store.terms.reserve(5)
    assert store.terms.highest_reserved() == 7
    store.forget_cluster()
    assert store.terms.highest_reserved() == 7
    store.close()
    again = NodeStore(path)
    assert again.terms.highest_reserved() == 7
    again.close()


def test_events_are_limited_in_number_and_listed_newest_first(
    store: NodeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(models, "MAX_EVENTS", 10)
    for number in range(25):
        store.record("kind", "info", f"event {number}", ["because", "x" * 2000])
    events = store.events(limit=100)
    assert [event["text"] for event in events] == [f"event {number}" for number in range(24, 14, -1)]
    assert events[0]["evidence"][0] == "because"
    assert len(events[0]["evidence"][1]) == 500
    assert events[0]["node"] == "A"
    assert events[0]["at"].endswith("+00:00")
    assert store.events(limit=2, before=events[3]["id"]) == events[4:6]
    assert len(store.events()) == 10
    store.close()
    with sqlite3.connect(store.path) as connection:
        assert connection.execute("SELECT count(*) FROM event_evidence").fetchone() == (20,)
    connection.close()


def test_peer_info_pairing_code_and_maintenance_deadline_are_stored(store: NodeStore) -> None:
    peer = PeerInfo(B, "B", "5.3", "0.1", 1, 8080)
    store.set_peer(peer)
    assert store.peer() == peer
    store.set_peer(None)
    assert store.peer() is None
    store.set_maintenance_until(until := Moment.after(600))
    assert store.maintenance_until() == until
    store.set_maintenance_until(None)
    assert store.maintenance_until() is None


@pytest.mark.slow
def test_store_is_thread_safe(store: NodeStore) -> None:
    failed: list[BaseException] = []

    def work(number: int) -> None:
        try:
            for step in range(10):
                store.terms.reserve(number * 100 + step)
                store.record("x", "info", "x")
                store.events(5)
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failed
    assert store.terms.highest_reserved() == 309
    assert len(store.events()) == 40


# -- identity (a cloned disk must not be its original) ------------------------------------------------------------


def test_store_recognises_the_machine_that_created_it(store: NodeStore) -> None:
    assert store.identify("machine", MACS)
    node_id = store.node_id
    assert len(node_id) == 32
    assert store.identify("machine", MACS)
    assert store.identify("machine", {"lan0": MACS["lan0"].upper(), "new": "02:00:00:00:00:99"})  # a card was replaced
    assert store.identify("machine", {"new": "02:00:00:00:00:99"})  # and then the other card
    assert store.identify("machine", {})  # drivers not loaded yet
    assert store.node_id == node_id


def test_different_machine_id_is_detected_as_a_clone(store: NodeStore) -> None:
    store.identify("machine", MACS)
    assert not store.identify("another", MACS)
    assert store.identify("machine", MACS)  # the checks have changed nothing


def test_machine_without_a_known_network_card_is_detected_as_a_clone(store: NodeStore) -> None:
    store.identify("machine", MACS)
    assert not store.identify("machine", {"lan0": "02:99:99:99:99:99"})


def test_identity_reset_creates_a_new_node_id(store: NodeStore) -> None:
    store.identify("machine", MACS)
    node_id = store.node_id
    store.save_revision_state(revision_state(), [KEY])
    store.reset_identity("another", MACS)
    assert store.node_id != node_id
    assert store.revision_state() is None
    assert store.keys() == ()
    assert store.identify("another", MACS)


def test_machine_id_in_the_state_directory_takes_precedence(path: Path) -> None:
    path.parent.mkdir()
    system = machine_id(path.parent)
    (path.parent / "machine-id").write_text("lab\n")
    assert machine_id(path.parent) == "lab" != system


# -- what cannot be trusted -----------------------------------------------------------------------------------


def expect_store_error(path: Path) -> StoreError:
    with pytest.raises(StoreError) as error:
        NodeStore(path).revision_state()
    assert error.value.remedy
    return error.value


def test_store_that_a_failing_disk_hides_is_not_replaced(store: NodeStore, path: Path) -> None:
    store.close()
    content = path.read_bytes()
    with fail_to_stat(path), pytest.raises(StoreError, match="cannot be opened"):
        NodeStore(path, "A")
    assert path.read_bytes() == content


def test_store_opens_in_a_directory_with_the_special_characters_of_a_url(path: Path) -> None:
    path = path.parent.with_name("100%25?a") / path.name
    NodeStore(path, "A").close()
    assert b"CREATE TABLE" in path.read_bytes()


def test_file_that_is_no_database_is_refused(path: Path) -> None:
    path.parent.mkdir()
    path.write_bytes(b"this is no database" * 100)
    assert "damaged" in expect_store_error(path).message


def test_damaged_pages_are_detected(store: NodeStore, path: Path) -> None:
    store.save_revision_state(revision_state(), [KEY])
    store.close()
    data = bytearray(path.read_bytes())
    for at in range(4096, len(data), 997):
        data[at] ^= 0xFF
    path.write_bytes(data)
    assert "damaged" in expect_store_error(path).message


def test_settings_altered_in_the_store_file_are_detected_as_damage(store: NodeStore, path: Path) -> None:
    store.save_revision_state(revision_state(), [KEY])
    store.close()
    with sqlite3.connect(path) as connection:
        connection.execute("UPDATE revision_virtual_ip SET address = '10.0.0.66/24' WHERE position = 0")
    connection.close()
    with pytest.raises(StoreError, match="does not match its digest"):
        _read_revision_state(path)


def _read_revision_state(path: Path) -> None:
    store = NodeStore(path)
    try:
        store.revision_state()
    finally:
        store.close()


def test_damage_inside_a_text_is_detected(store: NodeStore, path: Path) -> None:
    store.close()
    path.write_bytes(path.read_bytes().replace(b"NOT NULL", b"NOT\xf2NULL"))
    with pytest.raises(StoreError, match="damaged"):
        NodeStore(path)


def test_invalid_node_id_is_detected(store: NodeStore, path: Path) -> None:
    store.identify("machine", MACS)
    store.close()
    with sqlite3.connect(path) as database:
        database.execute("UPDATE identity SET node_id = 'zz'")
    database.close()
    with pytest.raises(StoreError, match="damaged"):
        _ = NodeStore(path).node_id


def test_foreign_database_is_refused_and_unchanged(path: Path) -> None:
    path.parent.mkdir()
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE guest (name)")
    database.close()
    with pytest.raises(StoreError, match="is not a node store"):
        NodeStore(path)
    with sqlite3.connect(path) as database:
        assert database.execute("SELECT name FROM sqlite_master").fetchall() == [("guest",)]
    database.close()


NO_ROOM = """
import resource, sys
from pathlib import Path
from flask_hsmx_cluster.core.store.store import NodeStore
from flask_hsmx_cluster.core.store.sqlite import StoreError
resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
store = NodeStore(Path(sys.argv[1]))
print(store.identify("machine", {"lan0": "02:00:00:00:00:01", "usb0": "02:00:00:00:00:09"}), store.node_id)
store.record("x", "info", "an event stops nothing that is being done")
try:
    store.terms.reserve(99)
except StoreError as error:
    print(error.remedy)
"""


@pytest.mark.slow
@pytest.mark.parametrize("crashed", [False, True])
def test_store_opens_on_a_full_disk(store: NodeStore, path: Path, crashed: bool) -> None:
    store.identify("machine", MACS)
    if not crashed:
        store.close()
    copied = path.with_name("copy")
    for end in ("", "-wal"):
        if (source := Path(f"{path}{end}")).exists():
            Path(f"{copied}{end}").write_bytes(source.read_bytes())
    done = subprocess.run([sys.executable, "-c", NO_ROOM, str(copied)], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr[-500:]
    assert f"True {NodeStore(copied).node_id}" in done.stdout
    assert "disk is full" in done.stdout


def test_store_with_a_newer_schema_version_is_refused(path: Path) -> None:
    path.parent.mkdir()
    with sqlite3.connect(path) as connection:
        connection.execute("PRAGMA user_version = 99")
    connection.close()
    assert "later version" in expect_store_error(path).message


def execute_sql(path: Path, *statements: str) -> Any:
    """Change a closed node store; return the last statement's first row."""
    with sqlite3.connect(path) as database:
        values = [database.execute(statement).fetchone() for statement in statements]
    database.close()
    return values[-1]


def test_schema_upgrade_is_atomic(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The current schema stands in for a future one, with a new column and a new table."""
    earlier = models.SCHEMA_VERSION
    now = models.SCHEMA_VERSION + 1
    upgrade = ("ALTER TABLE event ADD COLUMN node VARCHAR(128) NOT NULL DEFAULT 'A'",)
    store = NodeStore(path)
    store.record("created", "info", "A text")
    store.close()
    execute_sql(path, "ALTER TABLE event DROP COLUMN node", "DROP TABLE guide_gateway")
    monkeypatch.setattr(models, "SCHEMA_VERSION", now)
    monkeypatch.setattr(models, "UPGRADES", {earlier: (*upgrade, "power off")})
    expect_store_error(path)
    assert execute_sql(path, "PRAGMA user_version") == (earlier,)
    monkeypatch.setattr(models, "UPGRADES", {earlier: upgrade})
    store = NodeStore(path)
    store.check_integrity()
    assert [event["node"] for event in store.events()] == ["A"]
    store.close()
    assert execute_sql(path, "PRAGMA user_version") == (now,)
    NodeStore(path.with_name("new.sqlite")).close()


def test_table_names_match_their_models() -> None:
    for mapper in models.Base.registry.mappers:
        assert str(mapper.local_table).replace("_", "") == mapper.class_.__name__.lower()


@pytest.mark.parametrize("what", ["link", "directory"])
def test_store_path_that_is_no_regular_file_is_refused(path: Path, what: str) -> None:
    path.parent.mkdir()
    if what == "link":
        path.symlink_to("/dev/null")
    else:
        path.mkdir()
    error = expect_store_error(path)
    assert "cannot be opened" in error.message
    assert "Move it away" in error.remedy


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write anywhere")
def test_unwritable_directory_is_reported(path: Path) -> None:
    path.parent.mkdir(mode=0o500)
    assert "cannot be opened" in expect_store_error(path).message


@pytest.mark.parametrize("recipients", [(), ("a@b",), ("a@b", "")])
def test_settings_digest_is_unchanged_after_storing_a_list_in_a_text_column(recipients):
    target = Target(name="noc", kind="webhook", address="http://10.0.0.9/", recipients=recipients)
    revision = revisions.draft_revision(
        None, replace(SETTINGS, notify=(target,)), A, "A", "2030-05-06T07:08:09+00:00", KEY
    )
    assert records.revision_from_rows(records.revision_to_rows(revision)).digest == revision.digest
