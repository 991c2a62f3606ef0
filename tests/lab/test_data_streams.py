"""What administrators do to the change streams of a running pair, and what the agents make of it."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.replication.api import OutgoingStreamsStatus
from flask_hsmx_cluster.replication.checks.stream_health import keeps_up
from sample_app.lab import Gateway, Lab, wait_for_roles
from sample_app.lab.gateway import CommandFailed
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

from .hotel import alarms, connect, hotel, in_order, needs_postgres, same, sell

pytestmark = needs_postgres
_SESSIONS = itertools.count()
_ACCOUNT = """INSERT INTO accounting (session, interim, mac, received_bytes, sent_bytes, at)
SELECT %s, n, '', 0, 0, now() FROM generate_series(1, %s::int) n"""
_DROP_SLOTS = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hotel() as lab:
        yield lab


@pytest.fixture
def active(lab: Lab) -> Gateway:
    gateway = in_order(lab)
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
    assert in_order(lab) is active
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
