"""PostgreSQL dies, its disk is full, its link is pulled, its tables change, its past comes back: nothing is lost."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from sample_app.lab import Gateway, Lab
from tests.support.waiting import wait_until

from .hotel import (
    Writers,
    alarms,
    connect,
    hotel,
    needs_postgres,
    rejoined,
    same,
    sell,
    start_postgres_if_stopped,
    synchronous,
    vouchers,
    wait_for_ready_pair,
    wait_until_in_step,
    writable,
)

pytestmark = needs_postgres


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hotel(database_disk_mb=400) as lab:
        yield lab


@pytest.fixture
def active(lab: Lab) -> Gateway:
    return wait_for_ready_pair(lab)


def nothing_lost(writers: Writers, lab: Lab) -> Gateway:
    """Wait until the pair is in order, and return the active; all that was acknowledged is on both."""
    new_active = wait_for_ready_pair(lab)
    assert len(writers.acknowledged) == len(set(writers.acknowledged)) > 30
    wait_until(lambda: set(writers.acknowledged) <= vouchers(lab.a) & vouchers(lab.b))
    same(new_active, lab.other(new_active))
    return new_active


def more(writers: Writers) -> None:
    """Wait until writes are accepted again."""
    before = len(writers.acknowledged)
    wait_until(lambda: len(writers.acknowledged) > before + 30)


def test_the_pair_recovers_when_postgresql_is_killed_on_the_active_gateway(lab: Lab, active: Gateway) -> None:
    with Writers(lab) as writers:
        more(writers)
        wait_until_in_step(lab, active)
        lab.faults.kill_postmaster(active)
        wait_until(lambda: lab.other(active).role() == "active")
        more(writers)
        wait_until(lambda: "database" in alarms(active))
        wait_until(lambda: "PostgreSQL" in active.call("status")["data"]["problem"])
        active.postgres_in_place().start()
        wait_until(lambda: synchronous(lab.other(active)))
    nothing_lost(writers, lab)
    wait_until(lambda: "database" not in alarms(active))  # alarms are updated once a second


@pytest.mark.thorough
def test_the_pair_recovers_when_postgresql_is_killed_on_the_passive_gateway(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    with Writers(lab) as writers:
        more(writers)
        lab.faults.kill_postmaster(passive)
        more(writers)
        wait_until(lambda: "database" in alarms(passive))
        wait_until(lambda: not active.call("status")["readiness"]["ready"])
        passive.postgres_in_place().start()
        wait_until(lambda: synchronous(active))
    assert nothing_lost(writers, lab) is active


def test_the_pair_recovers_from_a_full_disk_on_the_active_gateway(lab: Lab, active: Gateway) -> None:
    active.cli("failover")  # a person has looked: the next move for health need not wait
    survivor = active
    active = wait_for_ready_pair(lab)
    with Writers(lab) as writers:
        more(writers)
        lab.faults.fill_disk(active)
        try:
            wait_until(lambda: survivor.role() == "active")
            more(writers)
            wait_until(lambda: "disk" in alarms(active))
        finally:
            lab.faults.empty_disk(active)
        start_postgres_if_stopped(active)
        wait_until(lambda: synchronous(survivor))
    nothing_lost(writers, lab)
    wait_until(lambda: "disk" not in alarms(active))


@pytest.mark.parametrize(
    "slots", ["unreadable", *(pytest.param(name, marks=pytest.mark.thorough) for name in ("readable", "lost"))]
)
def test_a_gateway_that_is_behind_fetches_the_sales_from_a_full_disk(lab: Lab, active: Gateway, slots: str) -> None:
    survivor = lab.other(active)
    with Writers(lab) as writers, active.postgres_in_place().connect() as connection:
        # On a full disk, PostgreSQL's own vacuum may end all logins, and its own checkpoint stops it.
        connection.execute("VACUUM ANALYZE")
        connection.execute("CHECKPOINT")
        for cable in ("sync", "backup"):
            lab.faults.pull(survivor, cable)
        wait_until(lambda: not synchronous(active))
        connection.execute("SELECT pg_terminate_backend(active_pid, 10000) FROM pg_replication_slots")
        connection.execute("SELECT pg_switch_wal()")  # the WAL has room, so PostgreSQL keeps running
        if slots == "unreadable":
            connection.execute("CHECKPOINT")  # decoding must write a file to get past it
        elif slots == "lost":
            connection.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        more(writers)
        lab.faults.fill_disk(active)
        try:
            for cable in ("sync", "backup"):
                lab.faults.plug(survivor, cable)
            with connect(survivor) as shop:
                wait_until(lambda: writable(shop))
            more(writers)
            assert set(writers.acknowledged) <= vouchers(survivor)
        finally:
            lab.faults.empty_disk(active)
    assert nothing_lost(writers, lab) is survivor


@pytest.mark.thorough
def test_the_pair_recovers_from_a_full_disk_on_the_passive_gateway(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    with Writers(lab) as writers:
        more(writers)
        lab.faults.fill_disk(passive)
        try:
            wait_until(lambda: "disk" in alarms(passive))
            for _ in range(20):
                more(writers)
        finally:
            lab.faults.empty_disk(passive)
        start_postgres_if_stopped(passive)
        wait_until(lambda: synchronous(active))
    assert nothing_lost(writers, lab) is active


def test_replication_uses_the_backup_link_while_the_sync_cable_is_unplugged(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    links = {cable: passive.address(f"{cable}0").partition("/")[0] for cable in ("sync", "backup")}
    with Writers(lab) as writers:
        wait_until(lambda: links_used(active) == {links["sync"]})
        lab.faults.pull(active, "sync")
        wait_until(lambda: links_used(active) == {links["backup"]})
        wait_until(lambda: synchronous(active))
        more(writers)
        lab.faults.plug(active, "sync")
        wait_until(lambda: links_used(active) == {links["sync"]})
        more(writers)
    assert nothing_lost(writers, lab) is active


@pytest.mark.thorough
def test_a_stalled_replication_launcher_is_restarted(lab: Lab, active: Gateway) -> None:
    """What a wall clock that is set back by an hour does to PostgreSQL's launcher, done by the length of its pause."""
    passive = lab.other(active)
    with passive.postgres_in_place().connect() as connection:
        connection.autocommit = True
        connection.execute("ALTER SYSTEM SET wal_retrieve_retry_interval = '1h'")
        # Only the launcher reloads. The agent would put back a setting that the whole server has.
        query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'logical replication launcher'"
        [(launcher,)] = connection.execute(query).fetchall()
        connection.execute(f"COPY (SELECT WHERE false) TO PROGRAM 'kill -HUP {launcher}'".encode())
        # A syntax error keeps the back-off from giving the launcher a shorter pause.
        configuration = passive.postgres_in_place().data / "postgresql.conf"
        sound = configuration.read_text()
        wait_until(lambda: not has_pending_signals(launcher))
        configuration.write_text(f"{sound}\n'\n")
        try:
            end_workers(passive)
            wait_until(lambda: not synchronous(active))
            wait_until(lambda: synchronous(active))
        finally:
            configuration.write_text(sound)
            connection.execute("ALTER SYSTEM RESET wal_retrieve_retry_interval")
            connection.execute("SELECT pg_reload_conf()")
    assert "restarting its launcher" in passive.log("agent")
    with Writers(lab) as writers:
        more(writers)
    assert nothing_lost(writers, lab) is active


def has_pending_signals(pid: int) -> bool:
    return "ShdPnd:\t0000000000000000" not in Path(f"/proc/{pid}/status").read_text()


def end_workers(gateway: Gateway) -> None:
    with gateway.postgres_in_place().connect() as connection:
        connection.execute("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_subscription WHERE pid IS NOT NULL")


def links_used(active: Gateway) -> set[str]:
    """Return from which addresses the other gateway's subscriptions come."""
    with active.postgres_in_place().connect() as connection:
        rows = connection.execute(
            "SELECT host(client_addr) FROM pg_stat_replication WHERE application_name LIKE 'hsmx_cluster%'"
        ).fetchall()
    return {address for (address,) in rows}


@pytest.mark.thorough
def test_column_can_be_added_on_the_passive_gateway_first_while_clients_write(lab: Lab, active: Gateway) -> None:
    passive = lab.other(active)
    with Writers(lab) as writers:
        more(writers)
        for gateway in (passive, active):
            with connect(gateway) as connection:
                connection.execute("ALTER TABLE voucher ADD COLUMN price integer NOT NULL DEFAULT 5")
            more(writers)
        with connect(active) as connection:
            number = sell(connection)
            connection.execute("UPDATE voucher SET price = 7 WHERE id = %s", (number,))
        with connect(passive) as connection:
            assert connection.execute("SELECT price FROM voucher WHERE id = %s", (number,)).fetchone() == (7,)
    assert synchronous(active)
    assert nothing_lost(writers, lab) is active


@pytest.mark.thorough
def test_a_database_restored_to_an_earlier_state_is_resynchronised(lab: Lab, active: Gateway) -> None:
    """A restored snapshot lacks the writes that both have confirmed since, and must not serve (``back_in_time``)."""
    restored = lab.other(active)
    other = active
    data = restored.postgres_in_place().data
    lab.faults.power_off(restored)
    saved = restored.directory / "saved"
    subprocess.run(["cp", "-a", f"{data}/.", saved], check=True)
    assert wait_for_ready_pair(lab) is other
    restored.cli("failover") if restored.role() == "active" else other.cli("failover")
    assert wait_for_ready_pair(lab) is restored
    with Writers(lab) as writers:
        more(writers)
        wait_until_in_step(lab, restored)
        lab.faults.power_off(restored)
        more(writers)
        subprocess.run(f"rm -rf {data}/* && cp -a {saved}/. {data}", shell=True, check=True)
        lab.faults.power_on(restored)
        restored.wait_until_ready()
        wait_until(
            lambda: bool(rejoined(restored)),
            lambda: f"{restored.call('status')['data']}\n{restored.log('agent')[-2500:]}",
        )
        wait_until(lambda: synchronous(other))
    assert any("went back in time" in reason for reason in rejoined(restored)["reasons"]), rejoined(restored)
    assert nothing_lost(writers, lab) is other
