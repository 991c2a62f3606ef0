"""What administrators do to the change streams of a running pair, and what the agents make of it."""

import contextlib
import itertools
import re
from pathlib import Path
from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.replication.api import OutgoingStreamsStatus
from flask_hsmx_cluster.replication.in_agent.stream_health import keeps_up
from sample_app.lab import Gateway, Lab, wait_for_roles
from sample_app.lab.gateway import CommandFailed
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

from .hotel import Writers, alarms, connect, needs_postgres, same, sell, vouchers, wait_for_ready_pair

pytestmark = needs_postgres
_SESSIONS = itertools.count()
_ACCOUNT = """INSERT INTO accounting (session, interim, mac, received_bytes, sent_bytes, at)
SELECT %s, n, '', 0, 0, now() FROM generate_series(1, %s::int) n"""
_DROP_SLOTS = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


@pytest.fixture
def active(lab: Lab) -> Gateway:
    gateway = wait_for_ready_pair(lab)
    wait_until(lambda: streams_work(lab, gateway))
    return gateway


def report(gateway: Gateway) -> OutgoingStreamsStatus:
    return gateway.call("status")["data"]["outgoing"]


def streams_work(lab: Lab, active: Gateway, since: float = 0.0) -> bool:
    """Return whether both streams have delivered since a boot time, and the passive gateway could send them too."""
    here = report(active)
    peer_report = report(lab.other(active))
    delivered = all(keeps_up(each) and (each["delivered_at"] or 0) > since for each in here["deliveries"])
    standing_by = peer_report["observed_at"] > since and all(each["has_slot"] for each in peer_report["deliveries"])
    return delivered and standing_by and not here["altered"] and not peer_report["altered"]


def account(gateway: Gateway, rows: int = 1) -> None:
    with connect(gateway) as connection:
        connection.execute(_ACCOUNT, (f"session {next(_SESSIONS)}", rows))


def accounted(gateway: Gateway) -> list[tuple[int]]:
    with connect(gateway) as connection:
        return connection.execute("SELECT count(*) FROM accounting").fetchall()


@pytest.mark.parametrize(
    ("role", "statement"),
    first_and_thorough(
        ("active", "ALTER PUBLICATION hsmx_cluster_bulk DROP TABLE accounting"),
        ("active", "ALTER PUBLICATION hsmx_cluster SET (publish = 'update')"),
        ("active", "DROP PUBLICATION hsmx_cluster"),
        ("passive", "DROP PUBLICATION hsmx_cluster_bulk"),
        ("passive", _DROP_SLOTS),
        ("passive", "ALTER SUBSCRIPTION hsmx_cluster_bulk DISABLE"),
        ("passive", "DROP SUBSCRIPTION hsmx_cluster_bulk"),
        ("passive", "DROP SUBSCRIPTION hsmx_cluster"),
        ("passive", "ALTER SUBSCRIPTION hsmx_cluster SET PUBLICATION hsmx_cluster_rows"),
    ),
)
def test_an_altered_subscription_is_restored_and_no_row_is_missing(
    lab: Lab, active: Gateway, role: str, statement: str
) -> None:
    passive = lab.other(active)
    with (active if role == "active" else passive).postgres_in_place().connect() as connection:
        connection.execute(statement.encode())
    account(active)
    with connect(active) as connection:
        sell(connection)
    changed_at = report(active)["observed_at"] + 2  # the next report may have been under way
    wait_until(lambda: streams_work(lab, active, changed_at), lambda: f"{report(active)} {report(passive)}")
    assert wait_for_ready_pair(lab) is active
    same(active, passive)
    wait_until(lambda: not alarms(active) | alarms(passive), lambda: f"{alarms(active)} {alarms(passive)}")


@pytest.mark.thorough
def test_table_lock_that_blocks_bulk_replication_raises_an_alarm_and_prevents_a_failover(
    lab: Lab, active: Gateway
) -> None:
    passive = lab.other(active)
    with connect(passive) as forgotten, forgotten.transaction():
        forgotten.execute("LOCK accounting IN SHARE MODE")
        account(active, 5000)
        with pytest.raises(CommandFailed):
            active.cli("failover")
        wait_until(lambda: "peer_apply_blocked" in alarms(active))
    rows = accounted(active)
    wait_until(lambda: streams_work(lab, active) and not alarms(active))
    active.cli("failover")
    wait_for_roles(lab, active=passive)
    assert accounted(passive) == rows


def read_memory_kb(gateway: Gateway) -> int:
    """Return the heap size of a gateway's Python processes."""
    total = 0
    for pid in gateway.namespace.pids():
        with contextlib.suppress(OSError):  # the process has ended
            if Path(f"/proc/{pid}/exe").readlink().name.startswith("python"):
                total += sum(map(int, re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())))
    return total


def count_replication_objects(gateway: Gateway) -> list[int]:
    views = "pg_replication_slots", "pg_subscription", "pg_replication_origin_status"
    with gateway.postgres_in_place().connect() as connection:
        return [connection.execute(f"TABLE {view}").rowcount for view in views]


@pytest.mark.thorough
@pytest.mark.parametrize("count", [6, 100])
def test_failovers_in_a_row_lose_nothing_and_leave_nothing(lab: Lab, active: Gateway, count: int) -> None:
    def sell_and_account(connection: psycopg.Connection[Any]) -> int:
        connection.execute(_ACCOUNT, (f"session {next(_SESSIONS)}", 1))
        return sell(connection)

    memory_kb = []
    with Writers(lab, count=1, write=sell_and_account) as writers:
        for _ in range(count):
            active.call("failover")
            active = wait_for_roles(lab, lab.other(active))
            memory_kb.append(sum(map(read_memory_kb, lab.gateways)))
    passive = lab.other(active)
    assert len(writers.acknowledged) > count
    assert set(writers.acknowledged) <= vouchers(active)
    same(active, passive)
    wait_until(lambda: [*map(count_replication_objects, (active, passive))] == [[2, 0, 0], [2, 2, 2]])
    assert memory_kb[-1] < 1.05 * memory_kb[count // 2], memory_kb
