"""What the replicator does between fail-overs must not destroy what a rejoin needs."""

from collections.abc import Iterator

import pytest
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.core.rpc.worker_api import Promote, RenewWriteLease, SetSynchronous
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import commit_mode
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.in_replicator.worker import ReplicatorDispatcher
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.postgres.pgoutput import lsn_to_int
from flask_hsmx_cluster.replication.resync.follow import NOT_BEGUN, ReplicationSource
from flask_hsmx_cluster.replication.storage import archived_copies, schema
from flask_hsmx_cluster.replication.streams import publications, subscriptions
from flask_hsmx_cluster.replication.streams.slots import create_slots, drop_all_slots
from flask_hsmx_cluster.replication.worker_api import GetForkPoint, LeaveCluster, StandBy
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from .conftest import FOLLOWER, PASSWORD, Pair
from .gateway_database import NODE_IDS, GatewayDatabase, boot_time_s
from .replicators import SCOPE, TABLE, build_replicator, slots


def count_pending_changes(gateway: GatewayDatabase) -> int:
    """Return how many changes wait for the other gateway."""
    row = gateway.connection.execute(
        "SELECT count(*) FROM pg_logical_slot_peek_binary_changes(%s, NULL, NULL, 'proto_version', '1', "
        "'publication_names', 'hsmx_cluster') WHERE get_byte(data, 0) = ascii('I')",
        (subscriptions.get_slot_name(SUBSCRIPTION, gateway.peer_id),),
    ).fetchone()
    assert row is not None
    return int(row[0])


def test_passive_gateway_keeps_unreplicated_writes_until_it_replicates_from_its_peer(pair: Pair) -> None:
    """The slot is the source of the quarantine, so it must not be advanced before the rejoin."""
    gateway = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    replicator = build_replicator(gateway)
    replicator.role.promote(Promote(term=1, until_s=boot_time_s() + 60))
    gateway.connection.execute("INSERT INTO voucher VALUES (1), (2), (3)")
    before = count_pending_changes(gateway)
    replicator.role.demote()
    replicator.housekeeping.maintain_passive()
    replicator.housekeeping.maintain_passive()
    after = count_pending_changes(gateway)
    gateway.close()
    replicator.close()
    assert after == before >= 3


def test_server_run_number_is_recorded_before_commits_become_synchronous(pair: Pair) -> None:
    """Confirmed writes follow the incarnation record, so it reveals a restore to older data (``back_in_time``)."""
    gateway = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    replicator = build_replicator(gateway)
    replicator.role.promote(Promote(term=1, until_s=boot_time_s() + 60))
    count = "SELECT count(*) FROM hsmx_cluster.incarnation WHERE node_id = %s"
    before = gateway.connection.execute(count, (gateway.node_id,)).fetchone()
    replicator.role.set_synchronous(SetSynchronous(on=True))
    after = gateway.connection.execute(count, (gateway.node_id,)).fetchone()
    replicator.role.set_synchronous(SetSynchronous(on=False))
    replicator.role.set_synchronous(SetSynchronous(on=True))
    again = gateway.connection.execute(count, (gateway.node_id,)).fetchone()
    replicator.role.set_synchronous(SetSynchronous(on=False))
    gateway.close()
    replicator.close()
    assert (before, after, again) == ((1,), (1,), (1,))


def power_fails(*_: object) -> None:
    raise DatabaseFailure("The power fails.")


def test_removing_the_peer_drops_its_slot_and_turns_synchronous_commits_off(pair: Pair) -> None:
    """Otherwise the slot would retain WAL until the disk is full, and commits would wait forever."""
    gateway = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    replicator = build_replicator(gateway)
    replicator.role.promote(Promote(term=1, until_s=boot_time_s() + 60))
    commit_mode.set_standby_name(gateway.connection, SUBSCRIPTION)
    assert slots(gateway) == [subscriptions.get_slot_name(SUBSCRIPTION, gateway.peer_id)]
    replicator.installer.configure(ReplicatorConfig(pair.a.dsn, NODE_IDS[0], None, SCOPE), keep_lease=True)
    assert slots(gateway) == []
    assert commit_mode.read_configured_standby_name(gateway.connection) == ""
    gateway.connection.execute("INSERT INTO voucher VALUES (1)")  # this gateway stays active
    gateway.close()
    replicator.close()


@pytest.mark.parametrize("interrupted", [False, True])
def test_gateway_whose_node_identity_was_recreated_joins_as_a_new_member(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, interrupted: bool
) -> None:
    """Otherwise it would resume from its old position, and miss the writes made before it joined."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    a.promote(1)
    b.follow(a)
    b.connection.execute("UPDATE hsmx_cluster.node SET joined_system = '7'")
    replicator = Replicator()
    monkeypatch.setattr(replicator.installer, "_admit_peer", lambda *_: None)  # these test servers have no TLS
    peer = PeerDatabase(a.node_id, ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")
    for node_id, joined in ((b.node_id, "7"), ("c" * 32, None)):
        setup = ReplicatorConfig(b.server.dsn, node_id, peer, SCOPE)
        if interrupted:
            with monkeypatch.context() as patch, pytest.raises(DatabaseFailure):
                patch.setattr(publications, "publish", power_fails)
                replicator.installer.configure(setup, keep_lease=False)
        replicator.installer.configure(setup, keep_lease=False)
        assert b.connection.execute("SELECT joined_system FROM hsmx_cluster.node").fetchone() == (joined,)
        assert len(subscriptions.read_subscription_states(b.connection)) == (1 if joined else 0)
    for closable in (a, b, replicator):
        closable.close()


@pytest.fixture
def follower_with_sequences(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[GatewayDatabase, Replicator]]:
    """A passive gateway with sequences of an undeclared table, and its replicator."""
    tables = f"{TABLE}; CREATE TABLE batch (id serial, old serial); INSERT INTO batch DEFAULT VALUES"
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, tables)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, tables)
    a.promote(1)
    b.follow(a)
    replicator = Replicator()
    monkeypatch.setattr(replicator.installer, "_admit_peer", lambda *_: None)  # these test servers have no TLS
    peer = PeerDatabase(a.node_id, ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")
    replicator.installer.configure(ReplicatorConfig(b.server.dsn, b.node_id, peer, SCOPE), keep_lease=False)
    replicator.housekeeping.maintain_passive()
    yield b, replicator
    for closable in (a, b, replicator):
        closable.close()


@pytest.mark.parametrize(
    "migration",
    [
        "DROP TABLE batch",
        "ALTER TABLE batch RENAME TO former",
        "ALTER TABLE batch DROP old",
        "DROP SEQUENCE batch_id_seq CASCADE",
    ],
)
def test_dropped_sequence_does_not_block_a_promotion(
    follower_with_sequences: tuple[GatewayDatabase, Replicator], migration: str
) -> None:
    """Otherwise shared data would stay read-only on the only remaining gateway."""
    gateway, replicator = follower_with_sequences
    gateway.connection.execute(migration.encode())
    replicator.role.promote(Promote(term=2, until_s=boot_time_s() + 60))
    gateway.connection.execute("INSERT INTO voucher VALUES (1)")


def test_sequences_are_maintained_after_migrations(follower_with_sequences: tuple[GatewayDatabase, Replicator]) -> None:
    gateway, replicator = follower_with_sequences
    gateway.connection.execute("DROP TABLE batch; CREATE TABLE bill (id serial); INSERT INTO bill VALUES (7)")
    replicator.housekeeping.maintain_passive()
    assert gateway.connection.execute("SELECT nextval('bill_id_seq') > 7").fetchone() == (True,)


def test_slot_of_a_departed_peer_is_dropped_despite_reconnects(pair: Pair) -> None:
    """The peer may reconnect between the end of its session and the drop, which then fails with "is active for PID"."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    with b.server.connect() as connection:
        connection.execute("ALTER SYSTEM SET wal_retrieve_retry_interval = '1ms'")
        connection.execute("SELECT pg_reload_conf()")
    for _ in range(5):
        b.follow(a)
        drop_all_slots(a.connection)
        assert slots(a) == []
        subscriptions.drop_local_subscriptions(b.connection)
        create_slots(a.connection, SCOPE, a.peer_id)
    a.close()
    b.close()


def test_replicator_remembers_applied_wal_positions_until_a_promotion_stores_them(pair: Pair) -> None:
    """After a server outage, the active gateway's periodic maintenance may run before its promotion."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    a.promote(1)
    b.follow(a)
    a.connection.execute("INSERT INTO voucher VALUES (1)")
    b.wait_for(a)
    replicator = build_replicator(b)
    replicator.housekeeping.maintain_active()
    with pytest.raises(RequestRefused):
        replicator.positions.get_fork_point(GetForkPoint())
    assert [stream.name for stream in subscriptions.read_subscription_states(b.connection)] == [SUBSCRIPTION]
    replicator.role.renew_write_lease(RenewWriteLease(term=2, until_s=boot_time_s() + 60))
    assert replicator.positions.get_fork_point(GetForkPoint())["lsn"] != "0/0"
    assert subscriptions.read_subscription_states(b.connection) == []
    for closable in (a, b, replicator):
        closable.close()


def test_active_gateway_counts_only_the_seconds_with_shared_writes(server: PostgresServer) -> None:
    """The count reveals a restored snapshot. On an idle pair, it would wear the disks."""
    a = GatewayDatabase(server, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    a.promote(1)
    replicator = build_replicator(a)
    for number in range(5):
        if number % 2:
            a.connection.execute("INSERT INTO voucher VALUES (%s)", (number,))
        replicator.housekeeping.maintain_active()
    counts = a.connection.execute("SELECT last_value FROM hsmx_cluster.sequence_position WHERE name ^@ 'wrote '")
    assert counts.fetchall() == [(2,)]
    a.close()
    replicator.close()


def test_applied_wal_positions_are_forgotten_when_replicating_from_a_different_server(pair: Pair) -> None:
    """A peer with a new disk starts a new WAL, so the old positions would make a rejoin skip changes."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    a.promote(1)
    a.connection.execute("UPDATE hsmx_cluster.node SET fork_lsn = 'F/0', fork_bulk_lsn = 'F/0', joined_system = '7'")
    b.follow(a)
    replicator = build_replicator(a)
    replicator.follower_monitor.poll()
    assert [lsn_to_int(replicator.positions.get_fork_point(GetForkPoint())[name]) for name in ("lsn", "bulk_lsn")] == [
        0,
        0,
    ]
    for closable in (a, b, replicator):
        closable.close()


def test_lost_slot_on_the_passive_gateway_is_recreated_once_replication_is_running(pair: Pair) -> None:
    """An initial copy that exceeds the slot's WAL limit must not make the periodic maintenance fail forever."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    a.promote(1)
    b.follow(a)
    with b.server.connect() as connection:
        connection.execute("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'")
        connection.execute("SELECT pg_reload_conf()")
        for _ in range(3):
            connection.execute("SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()")
        connection.execute("CHECKPOINT")
    state = "SELECT wal_status FROM pg_replication_slots"
    assert b.connection.execute(state).fetchall() == [("lost",)]
    replicator = build_replicator(b)
    replicator.housekeeping.maintain_passive()
    assert b.connection.execute(state).fetchall() == [("reserved",)]
    for closable in (a, b, replicator):
        closable.close()


def test_replicator_outside_a_cluster_removes_only_database_objects_of_its_own_node(
    pair: Pair,
) -> None:
    gateway = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    left = Replicator()
    left.installer.leave_cluster(LeaveCluster(dsn=gateway.server.dsn, node_id="c" * 32))
    assert slots(gateway)
    assert schema.installed(gateway.connection)
    left.installer.leave_cluster(LeaveCluster(dsn=gateway.server.dsn, node_id=NODE_IDS[0]))
    assert not slots(gateway)
    assert not schema.installed(gateway.connection)
    gateway.connection.execute("INSERT INTO voucher VALUES (1)")
    left.installer.leave_cluster(LeaveCluster(dsn=gateway.server.dsn, node_id=NODE_IDS[0]))
    gateway.close()
    left.close()


def test_stand_by_request_keeps_the_replication_state_and_leaves_no_commit_waiting(pair: Pair) -> None:
    """A gateway stands by while its network cards are late. Its old standby name would block every commit."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    a.promote(1)
    b.follow(a)
    a.enable_synchronous_commits()
    before = slots(a), slots(b)
    replicator = Replicator()
    replicator.installer.stand_by(StandBy(dsn=a.server.dsn, node_id="c" * 32))
    assert commit_mode.read_configured_standby_name(a.connection) == SUBSCRIPTION, (
        "what another machine has left is not touched"
    )
    for gateway in (a, b):
        replicator.installer.stand_by(StandBy(dsn=gateway.server.dsn, node_id=gateway.node_id))
    assert commit_mode.read_configured_standby_name(a.connection) == ""
    assert a.connection.execute("SELECT hsmx_cluster.writable()").fetchone() == (False,)
    assert [stream.enabled for stream in subscriptions.read_subscription_states(b.connection)] == [False]
    assert (slots(a), slots(b)) == before
    for gateway in (a, b):
        gateway.close()


@pytest.mark.parametrize("request_type", [LeaveCluster, StandBy])
def test_leaving_the_cluster_stops_a_running_initial_copy(
    pair: Pair, request_type: type[LeaveCluster | StandBy]
) -> None:
    """Otherwise the copy would go on replacing the rows of a gateway that has left the cluster."""
    a = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, f"{TABLE}; INSERT INTO voucher VALUES (1)")
    b = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, f"{TABLE}; INSERT INTO voucher VALUES (2)")
    a.promote(1)
    replicator = build_replicator(b)
    conninfo = make_conninfo(a.server.dsn, user=FOLLOWER, password=PASSWORD)
    with a.server.connect(autocommit=False) as host:  # the copy waits for this transaction
        host.execute("INSERT INTO voucher VALUES (3)")
        replicator.follower.task.begin(ReplicationSource(b.node_id, a.node_id, conninfo, a.server.dsn, {"system": "7"}))
        wait_until(lambda: replicator.follower.task.state()["step"].startswith("Waiting for open transactions"))
        ReplicatorDispatcher(replicator).dispatch(request_type(dsn=b.server.dsn, node_id=b.node_id))
    wait_until(lambda: not replicator.follower.task.under_way())
    if request_type is LeaveCluster:
        assert replicator.follower.task.state() == {**NOT_BEGUN, "error": "", "remedy": "", "under_way": False}
    assert b.connection.execute("SELECT id FROM voucher").fetchall() == [(2,)]
    assert slots(b) == []
    assert not any(stream.enabled for stream in subscriptions.read_subscription_states(b.connection))
    for closable in (a, b, replicator):
        closable.close()


def test_leaving_the_cluster_archives_the_quarantined_rows(pair: Pair) -> None:
    """The quarantine holds the only copy of these rows, and the cluster's schema is dropped."""
    gateway = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    left = Replicator()
    for number in (1, 2):  # two clusters, one after the other
        schema.install(gateway.connection, NODE_IDS[0], "")
        gateway.connection.execute(
            """INSERT INTO hsmx_cluster.quarantine
                   (batch, source_node, term, xid, end_lsn, committed_at, schema_name, table_name, operation, new_row)
               VALUES (gen_random_uuid(), %s, 1, 1, '0/1', now(), 'public', 'voucher', 'insert',
                   jsonb_build_object('id', %s::int))""",
            (NODE_IDS[0], number),
        )
        left.installer.leave_cluster(LeaveCluster(dsn=gateway.server.dsn, node_id=NODE_IDS[0]))
    (kept,) = archived_copies.list_archives(gateway.connection)
    schema_name = kept["name"]
    rows = [
        gateway.connection.execute(f'SELECT new_row FROM {schema_name}."{copied["copy"]}"').fetchall()
        for copied in kept["listed"]
    ]
    assert {copied["table"] for copied in kept["listed"]} == {"hsmx_cluster.quarantine"}
    assert sorted(row["id"] for ((row,),) in rows) == [1, 2]
    schema.install(gateway.connection, NODE_IDS[0], "")
    left.installer.leave_cluster(LeaveCluster(dsn=gateway.server.dsn, node_id=NODE_IDS[0]))
    assert len(archived_copies.list_archives(gateway.connection)[0]["listed"]) == 2, "an empty one is not kept"
    gateway.close()
    left.close()
