"""A pair under load whose PostgreSQL settings somebody resets."""

import pytest

from flask_hsmx_cluster.replication.in_agent.server_proofs import assess_server_readiness, assess_synchronous_commits
from sample_app.lab import Gateway, Lab, wait_for_roles
from tests.support.waiting import wait_until

from .hotel import Writers, alarms, needs_postgres, vouchers, wait_for_ready_pair, wait_until_in_step

pytestmark = needs_postgres


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


def proven(active: Gateway, passive: Gateway) -> bool:
    active_data, passive_data = (gateway.call("status")["data"] for gateway in (active, passive))
    return (
        active_data["synchronous"]
        and assess_synchronous_commits(active_data.get("commit", {})).holds
        and assess_server_readiness(passive_data.get("audit", {}), passive_data.get("commit", {})).holds
    )


def reset_settings(gateway: Gateway) -> None:
    """Reset all settings, and wait until the agent has put them back. It writes them one by one."""
    query = """SELECT name FROM pg_file_settings f JOIN pg_settings USING (name)
    WHERE context = 'postmaster' OR (name = 'ssl' AND f.setting = 'on')"""
    with gateway.postgres_in_place().connect() as connection:
        before = set(connection.execute(query))
        assert {("ssl",), ("wal_level",)} <= before
        connection.execute("ALTER SYSTEM RESET ALL")
        connection.execute("SELECT pg_reload_conf()")
        wait_until(lambda: before <= set(connection.execute(query)))


def test_no_voucher_sale_is_lost_after_both_postgresql_servers_were_reset(lab: Lab) -> None:
    first = wait_for_ready_pair(lab)
    second = lab.other(first)
    with Writers(lab) as writers:
        wait_until(lambda: proven(first, second))
        first.cli("failover")
        assert wait_for_roles(lab) is second
        wait_until(lambda: proven(second, first))
        for gateway in lab.gateways:
            reset_settings(gateway)
        wait_until(lambda: proven(second, first) and not alarms(first) | alarms(second))
        wait_until_in_step(lab, second)
        lab.faults.power_off(second)
        wait_until(lambda: first.role() == "active")
        sold = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > sold + 10)
    assert set(writers.acknowledged) <= vouchers(first)
    lab.faults.power_on(second)
    wait_until(lambda: second.role() == "passive" and proven(first, second))
