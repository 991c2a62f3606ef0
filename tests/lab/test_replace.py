"""A dead gateway is replaced by another machine, and a gateway with older data waits; with real databases."""

from collections.abc import Iterator

import pytest

from sample_app.lab import AddressWatch, Gateway, Lab, LabError, form, wait_for_roles
from sample_app.lab.forming import ends
from sample_app.lab.postgres import MIN_VERSION, binaries
from tests.support.waiting import wait_until

from .hotel import connect, sell, synchronous, vouchers

pytestmark = pytest.mark.skipif(
    binaries() is None, reason=f"PostgreSQL {MIN_VERSION} or newer is not installed (Debian: postgresql)"
)
WAIT_S = 12


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch", app="sample_app.firmware.app:create_app", postgres=True) as lab:
        lab.start()
        for gateway in lab.gateways:
            gateway.open_page()
        form(lab, "--stale-wait", str(WAIT_S))
        wait_until(lambda: synchronous(lab.a) and all(map(joined, lab.gateways)))
        yield lab


def joined(gateway: Gateway) -> bool:
    """Tell whether a gateway's database has noted that the first copy is complete."""
    with gateway.postgres_in_place().connect() as connection:
        row = connection.execute("SELECT joined_system IS NOT NULL FROM hsmx_cluster.node").fetchone()
    return row == (True,)


def alarms(gateway: Gateway) -> list[str]:
    return [alarm["key"] for alarm in gateway.call("status")["alarms"]]


def kinds(gateway: Gateway) -> set[str]:
    return {event["kind"] for event in gateway.call("events", limit=100)["events"]}


@pytest.mark.thorough
def test_lone_gateway_that_missed_writes_waits_then_becomes_active_and_reports_stale_data(lab: Lab) -> None:
    lab.faults.power_off(lab.b)
    wait_until(lambda: not synchronous(lab.a))
    with connect(lab.a) as connection:
        missed = sell(connection)
    since = lab.a.call("status")["data"]["degraded_since_s"]
    lab.faults.power_off(lab.a)
    lab.faults.power_on(lab.b)
    assert since is not None
    wait_until(lambda: lab.b.role() == "active", timeout_s=WAIT_S + 20)
    wait_until(lambda: "stale" in alarms(lab.b) and "data_stale" in kinds(lab.b))
    with connect(lab.b) as connection:
        sell(connection)
    lab.faults.power_on(lab.a)  # both have accepted writes, so A's go to its quarantine
    wait_for_roles(lab, active=lab.b)
    wait_until(lambda: synchronous(lab.b))
    (row,) = [row for row in lab.a.cli("database", "quarantine")["rows"] if row["table_name"] == "voucher"]
    assert row["key"]["id"] == str(missed)
    assert missed not in vouchers(lab.b)
    wait_until(lambda: any(quarantine["waiting"] for quarantine in lab.b.call("status")["data"]["quarantine"]))
    node = lab.a.call("status")["node"]["id"]
    assert lab.b.call("quarantine", node=node)["rows"][0]["text"] == row["text"], "seen from the other one, too"
    lab.b.call("reapply", row_id=row["id"], node=node)
    assert missed in vouchers(lab.b)
    wait_until(lambda: missed in vouchers(lab.a))
    wait_until(lambda: {"rejoined", "quarantined", "reapplied"} <= kinds(lab.a), lambda: f"{kinds(lab.a)}")
    assert "stale" not in alarms(lab.b)


def test_new_machine_can_replace_a_dead_gateway(shared_hotel: Lab) -> None:
    lab = shared_hotel
    wait_until(lambda: all(map(joined, lab.gateways)))
    survivor = wait_for_roles(lab)
    dead = lab.other(survivor)
    with pytest.raises(LabError, match="is still running"):
        survivor.cli("replace")
    lab.faults.power_off(dead)
    wait_until(lambda: survivor.call("status")["peer"]["role"] == "unknown")
    with connect(survivor) as connection:
        sold = {sell(connection) for _ in range(5)}
    answer = survivor.cli("replace")
    assert answer["replaced"] == dead.node_name
    with survivor.postgres_in_place().connect() as connection:
        wait_until(lambda: connection.execute("SELECT count(*) FROM pg_replication_slots").fetchone() == (0,))
    for cable in ("sync", "backup"):  # another machine has its place there
        lab.faults.pull(dead, cable)
    lab.faults.wrong_vlan(dead)
    lab.faults.power_on(dead)  # it knows of nothing, and reaches nobody
    wait_until(lambda: dead.role() == "active")
    with AddressWatch(lab.a.namespace, lab.b.namespace) as watch:
        met = lab.faults.wrong_vlan(dead, on=False)
        wait_until(lambda: dead.role() == "standalone")
        print(f"two for {watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, met):.0f} ms")
    assert survivor.role() == "active"
    assert not dead.holds(lab.virtual_ip)
    wait_until(lambda: "was_replaced" in kinds(dead))  # it gives up the role before it writes to its disk
    wait_until(lambda: "replaced" in alarms(dead))
    for cable in ("sync", "backup"):
        lab.faults.plug(dead, cable)
    dead.cli("leave", "--force")
    address = survivor.address("sync0").split("/")[0]
    dead.cli("join", address, survivor.cli("pairing-code")["code"], *ends(lab, dead))
    wait_for_roles(lab, active=survivor)
    wait_until(lambda: synchronous(survivor))
    assert sold <= vouchers(dead)
    assert survivor.cli("verify")["equal"]
    assert "joined" in kinds(dead)
    assert "replaced" in kinds(survivor)
