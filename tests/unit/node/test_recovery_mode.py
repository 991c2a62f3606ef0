"""A node store that cannot be read: refused as a whole, told to whoever asks, put aside on request. Terms run out."""

import contextlib
import sqlite3
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flask_hsmx_cluster import models as m
from flask_hsmx_cluster.core.decision.model import MAX_TERM, Heartbeat, MessageType, Role, Term
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.heartbeat.datagram import ChallengeGenerator, Codec, DropReason
from flask_hsmx_cluster.core.linux.clock import Moment
from flask_hsmx_cluster.core.node.recovery_mode import RecoveryDispatcher, archive_store
from flask_hsmx_cluster.core.settings import revisions
from flask_hsmx_cluster.core.settings.revisions import RevisionState
from flask_hsmx_cluster.core.store.sqlite import StoreDamaged, StoreError, damaged
from flask_hsmx_cluster.core.store.store import NodeStore, PairingState, PeerInfo
from tests.unit.settings.examples import GOOD, KEY, A


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return the path of a cluster member's node store."""
    path = tmp_path / "node.sqlite"
    store = NodeStore(path)
    store.identify("machine", {"lan0": "02:00:00:00:00:01"})
    store.save_revision_state(RevisionState(revisions.draft_revision(None, GOOD, A, "A", "now", KEY)), [KEY])
    store.terms.reserve(20)
    store.set_peer(PeerInfo("b" * 32, "B", "5.2", "1.0", 1, 80))
    store.remember_peer_macs({"lan0": "02:00:00:00:00:02"})
    store.set_pairing(PairingState(b"x" * 32, 1e6))
    store.save_data_freshness(DataFreshness(True, True, "2026-01-01T00:00:00+00:00", ""))
    store.set_maintenance_until(Moment.after(600))
    store.record("created", "info", "A text", ["evidence"])
    store.check_integrity()
    store.close()
    return path


def make_alteration(statement: str) -> Callable[[Path], None]:
    def alter(path: Path) -> None:
        with sqlite3.connect(path) as connection:
            connection.execute(statement)
        connection.close()

    return alter


def make_truncation(share: float) -> Callable[[Path], None]:
    return lambda path: path.write_bytes(path.read_bytes()[: int(path.stat().st_size * share)])


@pytest.mark.slow
@pytest.mark.parametrize(
    "harm",
    [
        make_truncation(0.0),
        make_truncation(0.5),
        make_alteration("DELETE FROM cluster_key"),
        make_alteration("UPDATE cluster_key SET secret = zeroblob(32)"),
        make_alteration("UPDATE settings_revision SET lease_s = 30"),
        make_alteration(f"UPDATE reserved_term SET counter = {MAX_TERM + 1}"),
        make_alteration("UPDATE reserved_term SET counter = -5"),
        make_alteration("UPDATE identity SET node_id = 'zz'"),
        make_alteration("DELETE FROM settings_revision"),
        make_alteration("DROP TABLE reserved_term"),
        make_alteration("UPDATE peer SET http_port = 70000"),
        make_alteration("UPDATE peer_mac SET mac = 'zz'"),
        make_alteration("UPDATE identity_mac SET mac = CAST(x'ff' AS TEXT)"),
        make_alteration("UPDATE peer SET name = CAST(x'ff' AS TEXT)"),
        make_alteration("PRAGMA user_version = -1"),
    ],
)
def test_any_damage_to_the_store_keeps_the_gateway_out_of_the_cluster(path: Path, harm: Callable[[Path], None]) -> None:
    harm(path)
    with pytest.raises(StoreDamaged) as result:
        NodeStore(path).check_integrity()
    assert "flask cluster agent repair" in result.value.remedy
    assert "stays out" in result.value.message


@pytest.mark.slow
def test_wrong_value_type_in_any_column_is_detected_as_damage(path: Path) -> None:
    """SQLite stores any value, whatever the column's type."""
    whole = path.read_bytes()
    tried = 0
    for table in m.Base.metadata.tables.values():
        for column in table.columns:
            value = "'abc'" if column.type.python_type is bytes else "x'ff00fe'"
            path.write_bytes(whole)
            with contextlib.closing(sqlite3.connect(path)) as connection:
                try:
                    cursor = connection.execute(f"UPDATE {table.name} SET {column.name} = {value}").rowcount
                except sqlite3.IntegrityError:  # the value is a row id, or violates a constraint
                    continue
                connection.commit()
            if not cursor:
                continue
            tried += 1
            store = NodeStore(path)
            with contextlib.closing(store), pytest.raises(StoreDamaged):
                store.check_integrity()
    assert tried > 40


@pytest.mark.slow
def test_every_bit_flip_in_the_store_is_detected_or_harmless(path: Path) -> None:
    """Every bit flip that changes the gateway's identity, shared settings or key is detected."""
    store = NodeStore(path)
    before = (store.node_id, store.revision_state(), store.keys())
    whole = path.read_bytes()
    store.close()
    places = [at for at, byte in enumerate(whole) if byte]  # an empty value cannot be lost
    noticed = 0
    for at in places[:: len(places) // 40]:
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1 :])
        try:
            store = NodeStore(path)
            try:
                store.check_integrity()
                assert (store.node_id, store.revision_state(), store.keys()) == before, at
            finally:
                store.close()
        except StoreError:
            noticed += 1
    assert noticed > 5


def test_recovery_mode_reports_the_damage_and_repairs_on_request(path: Path) -> None:
    make_truncation(0.5)(path)
    path.with_name("node.sqlite-wal").write_bytes(b"rest")
    left = threading.Event()
    service = RecoveryDispatcher(str(path.parent), damaged(path, "a test"), left.set)
    for verb in ("status", "failover", "take_over"):
        with pytest.raises(StoreDamaged, match="is damaged"):
            service.read(verb, {})
    assert not left.is_set()
    kept = Path(service.repair_store()["kept"])
    assert left.is_set()
    assert kept.name == "node.sqlite.damaged-1"
    assert kept.exists()
    assert not path.exists()
    assert Path(f"{kept}-wal").exists()
    store = NodeStore(path)
    store.check_integrity()
    assert store.revision_state() is None, "in no cluster"
    store.close()
    assert archive_store(path.parent).name == "node.sqlite.damaged-2", "nothing is overwritten"


def test_store_from_a_newer_version_is_reported_with_a_remedy_and_archived_on_request(path: Path) -> None:
    make_alteration(f"PRAGMA user_version = {m.SCHEMA_VERSION + 1}")(path)
    with pytest.raises(StoreDamaged, match="later version") as refused:
        NodeStore(path)
    assert "Install that version again" in refused.value.remedy
    assert "agent repair" in refused.value.remedy
    assert Path(RecoveryDispatcher(str(path.parent), refused.value, lambda: None).repair_store()["kept"]).exists()
    NodeStore(path).close()


def test_repair_does_not_archive_a_store_that_failed_because_of_a_full_disk(path: Path) -> None:
    service = RecoveryDispatcher(str(path.parent), StoreError("The disk is full.", "Free some space."), pytest.fail)
    with pytest.raises(StoreError, match="disk is full"):
        service.repair_store()
    assert path.exists()


def test_a_heartbeat_with_an_impossible_term_is_rejected() -> None:
    def codec(node: bytes, peer: bytes) -> Codec:
        return Codec(bytes(8), node, peer, {1: b"k" * 32}, 1, node[:8], ChallengeGenerator())

    here = codec(b"a" * 16, b"b" * 16)
    peer_codec = codec(b"b" * 16, b"a" * 16)
    beat = Heartbeat(MessageType.BEAT, Role.ACTIVE, Term(MAX_TERM, "62" * 16))
    assert here.decode(peer_codec.encode(beat, 1, 0.0), 1, 0.0) is DropReason.UNPROVEN, "the highest one is understood"
    for counter in (MAX_TERM + 1, 2**64 - 1):
        wrong = replace(beat, term=Term(counter, "62" * 16))
        assert here.decode(peer_codec.encode(wrong, 1, 0.0), 1, 0.0) is DropReason.MALFORMED


def test_term_counter_near_its_maximum_is_reset_for_the_next_cluster(path: Path) -> None:
    store = NodeStore(path)
    store.forget_cluster()
    assert store.terms.highest_reserved() == 20, "others only grow: the next cluster may be the same one"
    store.terms.reserve(MAX_TERM + 5)
    assert store.terms.highest_reserved() == MAX_TERM, "never beyond"
    store.forget_cluster()
    assert store.terms.highest_reserved() == 0
    store.close()
