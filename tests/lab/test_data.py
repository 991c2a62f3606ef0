"""Two gateways, two PostgreSQL servers, one set of data: formed, written to, and moved by faults."""

import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from sample_app.lab import Gateway, Lab, wait_for_roles
from sample_app.lab.gateway import CommandFailed
from tests.support.waiting import wait_until

from .hotel import (
    Writers,
    connect,
    needs_postgres,
    sell,
    synchronous,
    vouchers,
    wait_for_ready_pair,
    wait_until_in_step,
    writable,
)

pytestmark = needs_postgres

#: Delays the last write of one handover, as a slow flush does.
STALL_ONCE = """CREATE SEQUENCE hsmx_cluster.handovers;
CREATE FUNCTION hsmx_cluster.stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF NOT hsmx_cluster.writable() THEN PERFORM pg_sleep(0.4) WHERE nextval('hsmx_cluster.handovers') = 1; END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER stall BEFORE INSERT ON hsmx_cluster.sequence_position EXECUTE FUNCTION hsmx_cluster.stall()"""


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


@pytest.fixture
def active(lab: Lab) -> Gateway:
    return wait_for_ready_pair(lab)


def test_rows_written_on_the_active_gateway_are_replicated(lab: Lab, active: Gateway) -> None:
    with connect(active) as connection:
        number = sell(connection)
    assert number in vouchers(active) and number in vouchers(lab.other(active)), "confirmed by both: at once"


def test_the_passive_gateway_refuses_shared_writes_and_accepts_local_ones(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    with connect(passive) as connection:
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="not the active one"):
            sell(connection)
        connection.execute("UPDATE performance SET guest_mbit = guest_mbit + 7")
        (here,) = connection.execute("SELECT guest_mbit FROM performance").fetchone() or (None,)
    with connect(active) as connection:
        assert connection.execute("SELECT guest_mbit FROM performance").fetchone() != (here,)


def test_handover_under_write_load_loses_no_row_and_reuses_no_sequence_number(lab: Lab, active: Gateway) -> None:
    with Writers(lab) as writers:
        wait_until(lambda: len(writers.acknowledged) > 100)
        active.cli("failover")
        before = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > before + 100)
    wait_for_roles(lab, active=lab.other(active))
    assert len(writers.acknowledged) == len(set(writers.acknowledged)) > 100
    wait_until(lambda: set(writers.acknowledged) <= vouchers(active) & vouchers(lab.other(active)))


def test_one_slow_write_does_not_bar_a_failover(lab: Lab, active: Gateway) -> None:
    last_id = active.call("events", limit=1)["events"][0]["id"]
    with active.postgres_in_place().connect() as connection:
        connection.execute(STALL_ONCE)
        try:
            with Writers(lab) as writers:
                wait_until(lambda: writers.acknowledged)
                active.call("failover")
            [(has_stalled,)] = connection.execute("SELECT is_called FROM hsmx_cluster.handovers").fetchall()
        finally:
            connection.execute("DROP FUNCTION hsmx_cluster.stall CASCADE; DROP SEQUENCE hsmx_cluster.handovers")
    assert has_stalled
    events = active.call("events", limit=200)["events"]
    assert "handover_failed" not in {event["kind"] for event in events if event["id"] > last_id}
    wait_for_roles(lab, active=lab.other(active))
    wait_until(lambda: set(writers.acknowledged) <= vouchers(active) & vouchers(lab.other(active)))


def test_a_handover_to_a_stalled_database_is_refused_and_writes_continue(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    passive.postgres_in_place().freeze()
    try:
        wait_until(lambda: not synchronous(active))
        with connect(active) as connection, ThreadPoolExecutor(1) as operator:
            pending = operator.submit(active.cli, "failover")
            while not pending.done():
                sell(connection)
        with pytest.raises(CommandFailed, match=r"A failover would not work now|confirms writes too slowly"):
            pending.result()
    finally:
        passive.postgres_in_place().thaw()
    assert active.role() == "active"


def test_power_off_under_load_loses_nothing_that_was_acknowledged(lab: Lab, active: Gateway) -> None:
    survivor = lab.other(active)
    with Writers(lab) as writers:
        wait_until(lambda: len(writers.acknowledged) > 100)
        wait_until_in_step(lab, active)
        lab.faults.power_off(active)
        before = len(writers.acknowledged)
        wait_until(lambda: survivor.role() == "active")
        wait_until(lambda: len(writers.acknowledged) > before + 50)
    assert before > 50
    assert len(writers.acknowledged) == len(set(writers.acknowledged))
    assert set(writers.acknowledged) <= vouchers(survivor)
    assert not synchronous(survivor), "nobody to wait for"


def test_rebooted_passive_gateway_catches_up_on_missed_rows_automatically(lab: Lab, active: Gateway) -> None:
    lab.faults.power_off(lab.other(active))
    with connect(active) as connection:
        wait_until(lambda: not synchronous(active))
        missed = {sell(connection) for _ in range(20)}
    lab.faults.power_on(lab.other(active))
    wait_for_roles(lab, active=active)
    wait_until(lambda: synchronous(active))
    assert missed <= vouchers(lab.other(active))


def test_a_lost_passive_gateway_blocks_commits_only_briefly(lab: Lab, active: Gateway) -> None:
    with Writers(lab) as writers:
        time.sleep(0.5)
        lab.faults.power_off(lab.other(active))
        before = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > before + 200)
    assert active.role() == "active"
    assert not synchronous(active)
    kinds = [event["kind"] for event in active.call("events", limit=20)["events"]]
    assert "degraded" in kinds


def test_commits_stop_waiting_for_a_dead_passive_database(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    passive.postgres_in_place().kill()
    with connect(active) as connection:
        sell(connection)
    assert active.role() == "active"
    passive.postgres_in_place().start()
    wait_until(lambda: synchronous(active))
    with passive.postgres_in_place().connect() as connection:
        kept = connection.execute("SELECT key, end_lsn, operation FROM hsmx_cluster.quarantine").fetchall()
    assert vouchers(active) == vouchers(passive), (kept, [gateway.call("status")["data"] for gateway in lab.gateways])


def test_writes_during_a_split_brain_are_not_lost(lab: Lab, active: Gateway) -> None:
    """No system of two can keep both from serving then. One goes on; the other one's writes wait in quarantine."""
    other = lab.other(active)
    faults = lab.faults
    for cable in ("sync", "backup"):
        faults.pull(active, cable)
    faults.isolate()
    try:
        wait_until(lambda: other.role() == "active" and active.role() == "active")
        with connect(active) as here, connect(other) as peer_connection:
            wait_until(lambda: writable(peer_connection))
            wait_until(lambda: writable(here))
            ours = {sell(here) for _ in range(5)}
            theirs = {sell(peer_connection) for _ in range(7)}
    finally:
        faults.isolate(on=False)
        for cable in ("sync", "backup"):
            faults.plug(active, cable)
    stays = wait_for_roles(lab)
    yields = lab.other(stays)
    wait_until(lambda: synchronous(stays))
    kept, lost = (ours, theirs) if stays is active else (theirs, ours)
    assert kept <= vouchers(stays)
    assert kept <= vouchers(yields)
    assert not lost & vouchers(stays) or lost == kept, "numbers are not used on both"
    waiting = yields.cli("database", "quarantine")
    assert {int(row["key"]["id"]) for row in waiting["rows"] if row["table_name"] == "voucher"} == lost
    assert "created" in waiting["rows"][0]["text"]
    yields.cli("database", "reapply", str(waiting["rows"][0]["id"]))
    assert yields.cli("database", "reapply", "--all", "--yes")["done"] == waiting["total"] - 1
    assert lost <= vouchers(stays)
    wait_until(lambda: lost <= vouchers(yields))
    assert yields.cli("database", "quarantine")["total"] == 0
    assert stays.cli("verify")["equal"]
    assert yields.cli("verify")["equal"]
