"""Promotion, demotion and the channel between two databases, against real servers."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg
import pytest

from flask_hsmx_cluster.replication.failover import apply_flush, commit_mode, promotion, write_fence
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.names import FOLLOWING, SUBSCRIPTION
from flask_hsmx_cluster.replication.streams import subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateway_database import GatewayDatabase
from .tables import connect_as_host, list_numbered_tables, read_contents, read_rows, two_gateways


@pytest.fixture
def numbered() -> int:
    """How many numbered tables there are. Only some tests need many, which take long to set up."""
    return 8


@pytest.fixture
def gateways(pair: Pair, numbered: int) -> Iterator[tuple[GatewayDatabase, GatewayDatabase]]:
    """Two databases, both passive."""
    with two_gateways(pair, numbered) as gateways:
        yield gateways


@pytest.fixture
def following(gateways: tuple[GatewayDatabase, GatewayDatabase]) -> tuple[GatewayDatabase, GatewayDatabase]:
    """An active database and one that follows it."""
    a, b = gateways
    a.promote(1)
    b.follow(a)
    return gateways


# Promotion -----------------------------------------------------------------------------------------------------------


def draw_numbers(gateway: GatewayDatabase, times: int = 5) -> dict[str, set[int]]:
    """Insert rows into every numbered table and return the numbers given to them."""
    with connect_as_host(gateway) as connection:

        def number(name: str) -> int:
            row = connection.execute(f"INSERT INTO {name} (v) VALUES ('x') RETURNING id".encode()).fetchone()
            assert row is not None
            return int(row[0])

        return {name: {number(name) for _ in range(times)} for name in ("t", *list_numbered_tables(gateway))}


def assert_disjoint(*drawn: dict[str, set[int]]) -> None:
    for name in drawn[0]:
        together = [number for each in drawn for number in each[name]]
        assert len(together) == len(set(together)), name


@pytest.mark.parametrize("change", ["pause", "promote"])
def test_subscription_is_changed_while_another_session_changes_it(
    following: tuple[GatewayDatabase, GatewayDatabase], change: str
) -> None:
    b = following[1]
    disable = partial(b.promote, 2) if change == "promote" else partial(subscriptions.pause, b.connection)
    with connect(b.server.dsn) as other, ThreadPoolExecutor(1) as pool:
        with other.transaction():
            apply_flush.set_apply_flushing(other, True)
            disabled = pool.submit(disable)
            wait_until(lambda: other.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone())
        disabled.result()
    assert not any(stream.enabled for stream in subscriptions.read_subscription_states(b.connection))


@pytest.mark.parametrize("numbered", [60])
def test_promotion_with_a_frozen_peer_reuses_no_sequence_number(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = following
    first = draw_numbers(a)
    a.maintain_active()
    b.wait_for(a)
    b.maintain_passive()
    # Numbers that were drawn but never replicated must not be reused either.
    b.connection.execute("ALTER SUBSCRIPTION hsmx_cluster DISABLE")
    unseen = draw_numbers(a)
    a.server.freeze()
    fork = b.promote(2)
    assert fork.term == 2
    assert fork.lsn != "0/0"
    assert read_rows(b, "SELECT term, fork_lsn::text FROM hsmx_cluster.node") == [(2, fork.lsn)]
    assert_disjoint(first, unseen, draw_numbers(b))


def test_replication_slots_advance_to_the_promotion_even_if_its_wal_was_not_flushed(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """Otherwise the peer's earlier writes would count as changed on both gateways, and become conflicts."""
    a, b = following
    a.connection.execute("INSERT INTO t (v) VALUES ('told')")
    b.wait_for(a)
    b.connection.execute("ALTER SYSTEM SET wal_writer_delay = '10s'")
    b.connection.execute("SELECT pg_reload_conf()")
    fork = b.promote(2)
    assert promotion.complete_promotion(b.connection, b.scope, b.peer_id)
    behind = "SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn < %s::pg_lsn"
    assert not b.connection.execute(behind.encode(), (fork.own_lsn,)).fetchall()


def test_writes_of_an_incomplete_promotion_reach_the_peer(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    a.connection.execute("INSERT INTO t (v) VALUES ('first term')")
    b.wait_for(a)
    promotion.demote(a.connection, 5.0)
    b.promote(2)
    b.connection.execute("INSERT INTO t (v) VALUES ('short term')")
    promotion.demote(b.connection, 5.0)
    b.promote(4)
    assert promotion.complete_promotion(b.connection, b.scope, b.peer_id)
    a.follow(b)
    a.wait_for(b)
    assert read_rows(a, "SELECT v FROM t ORDER BY id") == [("first term",), ("short term",)]


def test_intact_trigger_that_checks_the_lease_at_commit_is_not_recreated(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    assert write_fence.checks_lease_at_commit(following[0].connection)


def test_promotion_reuses_no_sequence_number_even_if_the_peer_never_reported_its_position(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = following
    first = draw_numbers(a)
    b.wait_for(a)
    a.server.freeze()
    b.promote(2)
    assert_disjoint(first, draw_numbers(b))


@pytest.mark.parametrize(
    "statement",
    ["INSERT INTO local (v) VALUES ('open')", "LOCK TABLE local", "LOCK TABLE t", "LOCK TABLE n7 IN SHARE MODE"],
)
def test_an_open_transaction_does_not_hold_up_a_promotion(
    following: tuple[GatewayDatabase, GatewayDatabase], statement: str
) -> None:
    a, b = following
    first = draw_numbers(a)
    a.maintain_active()
    b.wait_for(a)
    b.maintain_passive()
    with connect_as_host(b, autocommit=False) as open_one:
        open_one.execute(statement.encode())
        b.promote(2)
        assert read_rows(b, "SELECT hsmx_cluster.writable()") == [(True,)]
        open_one.commit()
    assert_disjoint(first, draw_numbers(b))


def test_changes_that_cannot_be_applied_do_not_hold_up_a_promotion(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = following
    first = draw_numbers(a)
    a.maintain_active()
    b.wait_for(a)
    b.maintain_passive()
    with connect_as_host(b, autocommit=False) as holder:
        holder.execute("LOCK TABLE t IN SHARE MODE")
        unseen = draw_numbers(a, times=50)
        wait_until(
            lambda: read_rows(
                b, "SELECT 1 FROM pg_stat_activity JOIN pg_stat_subscription USING (pid) WHERE wait_event_type = 'Lock'"
            )
        )
        b.promote(2)
    second = draw_numbers(b)
    assert_disjoint(first, unseen, second)
    assert {number for (number,) in read_rows(b, "SELECT id FROM t")} == first["t"] | second["t"]


def test_peer_changes_are_not_applied_after_a_promotion(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    """The promotion does not wait for an idle apply worker to exit, so that worker must not start a transaction."""
    a, b = following
    first = draw_numbers(a)
    b.wait_for(a)
    b.promote(2)
    draw_numbers(a)
    wait_until(lambda: not read_rows(b, "SELECT 1 FROM pg_stat_subscription WHERE pid IS NOT NULL"))
    assert {number for (number,) in read_rows(b, "SELECT id FROM t")} == first["t"]


def test_promotion_aborts_a_running_rejoin(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    """Otherwise the rejoin would overwrite the new writes with the peer's rows, and resume replication."""
    a, b = following
    draw_numbers(a)
    b.wait_for(a)
    with connect(b.server.dsn, FOLLOWING) as rejoin:
        rejoin.execute("BEGIN; SET LOCAL session_replication_role = replica; UPDATE public.t SET v = 'old'")
        b.promote(2)
        with pytest.raises(psycopg.OperationalError):
            rejoin.execute("COMMIT")
    assert "old" not in {v for (v,) in read_rows(b, "SELECT v FROM t")}


def test_promoting_an_already_promoted_database_succeeds(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    draw_numbers(a)
    b.wait_for(a)
    fork = b.promote(2)
    assert b.promote(2).lsn == fork.lsn
    b.maintain_active()
    kept = read_rows(b, f"SELECT term, fork_lsn FROM hsmx_cluster.node WHERE fork_lsn >= '{fork.lsn}'::pg_lsn")
    b.maintain_active()
    b.promote(2)
    assert kept
    assert read_rows(b, "SELECT term, fork_lsn FROM hsmx_cluster.node") == kept


def test_writes_before_a_repeated_promotion_reach_the_peer(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """A repeated promotion must not advance the fork slot past the writes of the first one."""
    a, b = following
    draw_numbers(a)
    b.wait_for(a)
    b.promote(2)
    began = read_rows(b, "SELECT own_lsn FROM hsmx_cluster.node")
    draw_numbers(b)
    b.promote(2)
    b.maintain_active()
    assert read_rows(b, "SELECT own_lsn FROM hsmx_cluster.node") == began
    assert read_rows(
        b,
        "SELECT confirmed_flush_lsn <= own_lsn FROM pg_replication_slots, hsmx_cluster.node "
        f"WHERE slot_name = '{b.slot}'",
    ) == [(True,)]


@pytest.mark.parametrize("numbered", [60])
def test_promotion_uses_and_keeps_its_prepared_statements(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    draw_numbers(a)
    b.wait_for(a)
    for _ in range(2):
        b.maintain_passive()
    planned = "SELECT statement, prepare_time FROM pg_prepared_statements WHERE statement ~ 'count.setval'"
    before = b.promoter.execute(planned).fetchall()
    b.promote(2)
    assert before
    assert b.promoter.execute(planned).fetchall() == before


# Demotion ------------------------------------------------------------------------------------------------------------


def test_demotion_rolls_back_open_transactions(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, _ = following
    with connect_as_host(a, autocommit=False) as open_one:
        open_one.execute("INSERT INTO t (v) VALUES ('open')")
        assert not promotion.demote(a.connection, 0)
        with pytest.raises(psycopg.OperationalError):
            open_one.commit()
    assert read_rows(a, "SELECT v FROM t") == []


def commit_in_background(gateway: GatewayDatabase, outcome: list[object]) -> threading.Thread:
    """Write a shared row in a thread, and store the client's result in ``outcome``."""

    def run() -> None:
        try:
            with connect_as_host(gateway) as connection:
                connection.execute("INSERT INTO t (v) VALUES ('waits')")
            outcome.append("acknowledged")
        except psycopg.Error as error:
            outcome.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    return thread


@pytest.mark.parametrize("timeout_s", [0, 0.05])
def test_demotion_does_not_acknowledge_commits_waiting_for_a_dead_peer(
    following: tuple[GatewayDatabase, GatewayDatabase], timeout_s: float
) -> None:
    a, b = following
    a.enable_synchronous_commits()
    b.server.kill()
    outcomes: list[object] = []
    waiting = [commit_in_background(a, outcomes) for _ in range(4)]
    wait_until(lambda: len(read_rows(a, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")) == len(waiting))
    assert not promotion.demote(a.connection, timeout_s)
    for thread in waiting:
        thread.join()
    assert [outcome for outcome in outcomes if not isinstance(outcome, psycopg.OperationalError)] == []
    assert commit_mode.read_configured_standby_name(a.connection) == ""


def test_demotion_clears_a_just_set_synchronous_standby_name(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, _ = following
    for term in range(2, 12):
        commit_mode.set_standby_name(a.connection, SUBSCRIPTION)
        promotion.demote(a.connection, 0)
        a.connection.execute("SELECT pg_reload_conf()")
        with a.server.connect() as fresh:
            assert fresh.execute(
                "SELECT setting FROM pg_file_settings WHERE name = 'synchronous_standby_names' "
                "ORDER BY seqno DESC LIMIT 1"
            ).fetchall() == [("",)]
        a.promote(term)


def test_only_the_active_gateway_has_a_synchronous_standby_name(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    a, b = following
    a.enable_synchronous_commits()
    assert commit_mode.read_configured_standby_name(b.connection) == ""
    draw_numbers(a)
    hand_over(a, b, 2)
    assert commit_mode.read_configured_standby_name(a.connection) == ""
    b.enable_synchronous_commits()
    draw_numbers(b)
    assert commit_mode.read_configured_standby_name(a.connection) == ""


# Together ------------------------------------------------------------------------------------------------------------


def hand_over(active: GatewayDatabase, passive: GatewayDatabase, term: int) -> None:
    """Perform a planned handover."""
    passive.maintain_passive()
    assert promotion.demote(active.connection, 5)
    passive.wait_for(active)
    passive.promote(term)
    passive.maintain_active()
    active.follow(passive)


def test_both_gateways_have_the_same_rows_after_each_handover(
    following: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    active, passive = following
    drawn = []
    for term in range(2, 8):
        active.enable_synchronous_commits()
        drawn.append(draw_numbers(active, times=2))
        with connect_as_host(active) as connection:
            connection.execute("INSERT INTO bulk VALUES (%s, 'x')", (term,))
            connection.execute("INSERT INTO part VALUES (%s, 'x')", (term,))
            connection.execute("UPDATE t SET v = %s", (str(term),))
            connection.execute("DELETE FROM t WHERE id = (SELECT min(id) FROM t)")
        active.maintain_active()
        passive.wait_for(active)
        wait_until(partial(read_rows, passive, f"SELECT 1 FROM bulk WHERE id = {term}"))
        assert read_contents(active) == read_contents(passive)
        hand_over(active, passive, term)
        active, passive = passive, active
        assert read_contents(active) == read_contents(passive)
    assert_disjoint(*drawn)


def test_truncate_keeps_the_peers_local_rows(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    for gateway in (a, b):
        with connect_as_host(gateway) as connection:
            connection.execute("INSERT INTO some_rows VALUES ('own', 1, %s)", (gateway.node_id,))
    with connect_as_host(a) as connection:
        connection.execute("INSERT INTO some_rows VALUES ('shared', 1, 'x'); INSERT INTO t (v) VALUES ('x')")
        connection.execute("TRUNCATE t, some_rows")
        connection.execute("INSERT INTO some_rows VALUES ('shared', 2, 'after')")
    b.wait_for(a)
    assert read_rows(b, "SELECT * FROM t") == []
    assert read_rows(b, "SELECT * FROM some_rows ORDER BY 1, 2") == [("own", 1, b.node_id), ("shared", 2, "after")]


def test_mirrored_columns_arrive_swapped_in_both_directions(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    with connect_as_host(a) as connection:
        connection.execute("INSERT INTO mirror VALUES (1, 'of a', 'of b')")
        connection.execute("UPDATE mirror SET own = 'new of a'")
    b.wait_for(a)
    assert read_rows(b, "SELECT own, peer FROM mirror") == [("of b", "new of a")]
    hand_over(a, b, 2)
    with connect_as_host(b) as connection:
        connection.execute("UPDATE mirror SET own = 'new of b'")
    a.wait_for(b)
    assert read_rows(a, "SELECT own, peer FROM mirror") == [("new of a", "new of b")]


def test_local_data_is_not_replicated(following: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = following
    with connect_as_host(a) as connection:
        connection.execute("INSERT INTO some_columns VALUES (1, 'name', 7); INSERT INTO local (v) VALUES ('x')")
        connection.execute("INSERT INTO some_rows VALUES ('own', 1, 'x')")
    b.wait_for(a)
    assert read_rows(b, "SELECT * FROM some_columns") == [(1, "name", None)]
    assert read_rows(b, "SELECT * FROM local") == read_rows(b, "SELECT * FROM some_rows") == []
