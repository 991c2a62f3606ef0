"""A pair whose databases are upgraded or created anew."""

from collections.abc import Iterator

import pytest

from sample_app.lab import Gateway, Lab
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

from .hotel import Writers, alarms, connect, hotel, needs_postgres, same, sell, vouchers, wait_for_ready_pair, writable
from .major_upgrade import needs_newer_postgres, upgrade_postgres

pytestmark = needs_postgres
RECOVERY_TIMEOUT_S = 120


@pytest.fixture
def lab() -> Iterator[Lab]:
    with hotel() as lab:
        with connect(wait_for_ready_pair(lab)) as connection:
            sell(connection)
        yield lab


def wait_until_whole(lab: Lab) -> Gateway:
    """Wait until the pair is ready and has no alarm; return its active gateway."""

    def is_whole() -> bool:
        return all(gateway.call("status")["readiness"]["ready"] and not alarms(gateway) for gateway in lab.gateways)

    wait_until(is_whole, lambda: str([alarms(gateway) for gateway in lab.gateways]), RECOVERY_TIMEOUT_S)
    return wait_for_ready_pair(lab)


def recreate_database(gateway: Gateway, *, new_server: bool = False) -> None:
    """Give a gateway an empty database with the firmware's tables, as an administrator would."""
    server = gateway.postgres_in_place()
    if new_server:
        gateway.remove_postgres()
        gateway.install_postgres()
        gateway.postgres_in_place().start()
    else:
        with server.connect() as connection:
            for (name,) in connection.execute("SELECT subname FROM pg_subscription").fetchall():
                connection.execute(f"ALTER SUBSCRIPTION {name} DISABLE")
                connection.execute(f"ALTER SUBSCRIPTION {name} SET (slot_name = NONE)")
                connection.execute(f"DROP SUBSCRIPTION {name}")
        with server.connect(dbname="postgres") as connection:
            connection.execute("ALTER DATABASE hsmx ALLOW_CONNECTIONS false")
            connection.execute("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = 'hsmx'")
            connection.execute("DROP DATABASE hsmx WITH (FORCE)")
            connection.execute("CREATE DATABASE hsmx OWNER hsmx")
    gateway.stop_web()
    gateway.start_web()
    wait_until(gateway._web_listens)
    gateway.open_page()


@pytest.mark.parametrize("new_server", first_and_thorough(False, True), ids=["dropped", "initdb"])
def test_an_active_gateway_with_an_empty_database_gets_the_rows_of_the_other(
    shared_hotel: Lab, new_server: bool
) -> None:
    lab = shared_hotel
    first = wait_for_ready_pair(lab)
    with connect(first) as connection:
        sell(connection)
    sold = vouchers(first)
    recreate_database(first, new_server=new_server)
    wait_until(lambda: first.role() == "passive", timeout_s=RECOVERY_TIMEOUT_S)
    second = wait_until_whole(lab)
    assert vouchers(first) == vouchers(second) == sold
    second.cli("failover")
    same(wait_until_whole(lab), second)


@pytest.mark.thorough
def test_pair_with_two_empty_databases_is_not_ready_and_reports_the_reason(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    for gateway in (lab.other(active), active):
        lab.faults.stop_agent(gateway)
        recreate_database(gateway)
    for gateway in lab.gateways:
        gateway.start_agent()
    for gateway in lab.gateways:
        gateway.wait_until_ready()
    wait_until(lambda: {"database_lost", "peer_database_lost"} <= alarms(active), timeout_s=RECOVERY_TIMEOUT_S)
    assert not active.call("status")["readiness"]["ready"]
    for gateway in lab.gateways:
        with connect(gateway) as connection:
            assert connection.execute("SELECT hsmx_cluster.writable()").fetchone() == (False,)


@pytest.mark.thorough
@needs_newer_postgres
def test_no_voucher_sale_is_lost_while_postgresql_is_upgraded_one_gateway_at_a_time(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    with Writers(lab, count=1) as writers:
        for gateway, method in ((lab.other(active), "upgrade"), (active, "dump")):
            gateway.cli("maintenance", "on")
            upgrade_postgres(gateway, method)
            gateway.cli("maintenance", "off")
            wait_until_whole(lab)
    active = wait_for_ready_pair(lab)
    assert set(writers.acknowledged) <= vouchers(active)
    same(active, lab.other(active))
    for gateway in lab.gateways:
        assert "went back in time" not in str(gateway.call("events", limit=200)["events"])


@pytest.mark.thorough
@needs_newer_postgres
def test_an_active_gateway_that_is_upgraded_without_maintenance_loses_no_sale(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    with Writers(lab, count=1) as writers:
        upgrade_postgres(active, "dump")
        wait_until_whole(lab)
    assert set(writers.acknowledged) <= vouchers(active) & vouchers(lab.other(active))


@pytest.mark.thorough
@needs_newer_postgres
def test_upgrading_both_postgresql_servers_at_once_keeps_the_newest_rows(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    lab.faults.stop_agent(passive)
    upgrade_postgres(passive, "dump")
    with connect(active) as connection:
        sell(connection)
    sold = vouchers(active)
    lab.faults.stop_agent(active)
    upgrade_postgres(active, "dump")
    for gateway in lab.gateways:
        gateway.start_agent()
    for gateway in lab.gateways:
        gateway.wait_until_ready()
    wait_until_whole(lab)
    assert vouchers(active) == vouchers(passive) == sold


@pytest.mark.thorough
@needs_newer_postgres
def test_a_sale_that_an_upgraded_gateway_never_got_is_quarantined_with_an_alarm(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    active.cli("settings", "--set", "stale_wait_s=0")
    lab.faults.stop_agent(passive)
    upgrade_postgres(passive, "dump")
    with connect(active) as connection:
        later = sell(connection)
    lab.faults.power_off(active)
    passive.start_agent()
    with connect(passive) as connection:
        wait_until(lambda: writable(connection), timeout_s=RECOVERY_TIMEOUT_S)
        sell(connection)
    lab.faults.power_on(active)
    wait_until(lambda: any(key.startswith("quarantine_") for key in alarms(passive)), timeout_s=RECOVERY_TIMEOUT_S)
    with connect(active) as connection:
        query = "SELECT (key ->> 'id')::int FROM hsmx_cluster.quarantine WHERE table_name = 'voucher'"
        assert (later,) in connection.execute(query).fetchall()
    same(wait_for_ready_pair(lab), active)
