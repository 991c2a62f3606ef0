"""The simulated pair under a host's app. What it shares with a real pair is in ``tests/support/contract.py``."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import Flask
from sqlalchemy import select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.schema import CreateView

from flask_hsmx_cluster import HSMXCluster, may_write
from flask_hsmx_cluster.core.rpc import user
from flask_hsmx_cluster.errors import AgentUnavailable, ConfigError, DataConflict, RequestRefused
from flask_hsmx_cluster.testing import GATEWAY_KEY, SimulatedPair, get_pair
from tests.support.waiting import within

from .calls import HEADERS
from .conftest import PREFIX
from .host_app import Host


@pytest.fixture
def host() -> Iterator[Host]:
    host = Host()
    yield host
    with host.app.app_context():
        host.db.engine.dispose()


@pytest.fixture
def pair(host: Host) -> Iterator[SimulatedPair]:
    with SimulatedPair(host.app) as pair:
        yield pair


@pytest.mark.slow
def test_hooks_and_services_follow_the_role_of_the_apps_gateway(host: Host, pair: SimulatedPair) -> None:
    assert ("gateway-a", "after_active") in host.steps
    host.steps.clear()
    pair.a.make_passive()
    pair.a.make_active()
    steps = ["before_passive", "after_passive", "before_active", "after_active"]
    assert host.steps == [("gateway-a", step) for step in steps]
    pair.wait(2)
    assert [each.status()["services"]["services"][0]["state"] for each in pair.gateways] == ["runs", "stopped"]
    assert pair.a.status()["alarms"] == []
    host.is_healthy = False
    pair.wait_until(lambda: pair.active is pair.b)


@pytest.mark.slow
def test_a_views_rows_do_not_go_to_the_quarantine(host: Host) -> None:
    CreateView(select(host.db.metadata.tables["option"]), "offered", metadata=host.db.metadata)
    with host.app.app_context():
        host.db.create_all()
    with SimulatedPair(host.app) as pair:
        pair.cut()
        pair.wait_until(lambda: pair.b.role == "active")
        pair.wait(10)
        for number, gateway in enumerate(pair.gateways):
            with gateway.serve():
                host.run(f"INSERT INTO option VALUES ({number}, 'shared')")
        pair.restore()
        pair.wait_until_ready()
        assert len(pair.passive.call("quarantine")["rows"]) == 1


def test_the_passive_gateway_refuses_only_changes_of_shared_rows(host: Host, pair: SimulatedPair) -> None:
    host.run("INSERT INTO option VALUES (1, 'shared')")
    pair.a.make_passive()
    host.run("INSERT INTO note VALUES (1, 'local')", "INSERT INTO option VALUES (10, 'local')")
    for statement in (
        "UPDATE option SET code = 'x'",
        'delete from "voucher"',
        "-- why\nINSERT INTO Voucher VALUES (1, 1)",
    ):
        with pytest.raises(DBAPIError, match="not the active one"):
            host.run(statement)
    assert host.list_rows("option") == {1: "shared", 10: "local"}
    with host.app.app_context():
        assert not may_write(host.db.session)
        with pair.b.serve():
            assert may_write(host.db.session)
    client = host.app.test_client()
    sale = "INSERT INTO voucher VALUES (1, 'K7')"
    assert client.post("/sell", data=sale).status_code == 409
    assert client.post("/sell", data=sale, environ_base={GATEWAY_KEY: pair.b}).status_code == 200


@pytest.mark.slow
def test_a_refused_write_undoes_only_its_savepoint(host: Host, pair: SimulatedPair) -> None:
    session = host.db.session

    @host.app.post("/nested/<table>")
    def insert(table: str) -> str:
        with session.begin_nested():
            session.execute(text(f"INSERT INTO {table} VALUES (1, 'shared') RETURNING id"))
        return "saved"

    pair.a.make_passive()
    for number, table in enumerate(("voucher", "option")):
        with host.app.app_context():
            session.execute(text(f"INSERT INTO note VALUES ({number}, 'local')"))
            with pytest.raises(DBAPIError, match="not the active one"):
                insert(table)
            session.commit()
        assert host.app.test_client().post(f"/nested/{table}").status_code == 409
        assert host.list_rows(table) == {}
    assert host.list_rows("note") == {0: "local", 1: "local"}


@pytest.mark.slow
def test_the_losers_changes_are_undone_and_can_be_applied_again(host: Host, pair: SimulatedPair) -> None:
    host.run("INSERT INTO voucher VALUES (1, 'before')")
    pair.cut()
    for number, gateway in enumerate(pair.gateways, 2):
        with gateway.serve():
            host.run(f"INSERT INTO voucher VALUES ({number}, '{gateway.name}')")
            host.run(f"UPDATE voucher SET code = '{gateway.name}' WHERE id = 1")
    pair.restore()
    winner, loser = pair.active, pair.passive
    assert list(host.list_rows().values()) == [winner.name] * 2
    created, changed = loser.call("quarantine")["rows"]
    page = host.app.test_client().get(f"{PREFIX}/quarantine", environ_base={GATEWAY_KEY: loser})
    assert f"voucher {loser.name}" in page.text
    loser.call("reapply", row_id=created["id"])
    with pytest.raises(DataConflict) as conflict:
        loser.call("reapply", row_id=changed["id"])
    loser.call("reapply", row_id=changed["id"], overwrite=True, seen=conflict.value.seen)
    assert sorted(host.list_rows().values()) == sorted([winner.name, loser.name, loser.name])
    loser.call("sweep", action="delete", upto=changed["id"], state="reapplied")
    pair.wait_until(lambda: not loser.call("swept")["under_way"])
    assert loser.call("quarantine", state="")["rows"] == []


@pytest.mark.slow
def test_a_program_applies_or_discards_a_sale_one_change_after_the_other(host: Host, pair: SimulatedPair) -> None:
    pair.cut()
    for first, gateway in zip((10, 20), pair.gateways, strict=True):
        for number in (first, first + 2):
            with gateway.serve():
                host.run(*(f"INSERT INTO voucher VALUES ({number + n}, 'sold')" for n in (0, 1)))
    pair.restore()
    ids = [row["id"] for row in pair.passive.call("quarantine")["rows"]]

    def post(action: str, **arguments: object) -> dict[str, object]:
        url = f"{PREFIX}/api/data/quarantine/{action}"
        client = host.app.test_client()
        return client.post(url, json=arguments, headers=HEADERS, environ_base={GATEWAY_KEY: pair.passive}).json

    assert [post("reapply", row_id=row_id)["changes"] for row_id in ids[:2]] == [2, 0]
    assert post("discard", ids=[ids[2]]) == {"discarded": 1}
    assert post("reapply", row_id=ids[3])["changes"] == 1
    assert len(host.list_rows()) == 7


@pytest.mark.slow
@pytest.mark.parametrize("waits", [False, True])
def test_gateway_that_is_behind_refuses_writes_only_if_the_test_asks_for_it(host: Host, waits: bool) -> None:
    with SimulatedPair(host.app, **({"wait_when_behind": True} if waits else {})) as pair:
        pair.cut("sync")
        host.run("INSERT INTO voucher VALUES (1, 'sold alone')")
        pair.a.stop_agent()
        with pair.b.serve(), host.app.app_context():
            assert may_write(host.db.session) is not waits
        page = host.app.test_client().get(f"{PREFIX}/", environ_base={GATEWAY_KEY: pair.b}).text
        assert ("Logins and purchases wait." in page) is waits


@pytest.mark.slow
def test_older_gateway_waits_with_its_writes_and_yields_to_newer_data(host: Host, pair: SimulatedPair) -> None:
    older, newer = pair.gateways
    older.power_off()
    with newer.serve():
        host.run("INSERT INTO voucher VALUES (1, 'sold alone')")
    newer.power_off()
    older.power_on()
    pair.wait_until(lambda: older.role == "active")
    pair.wait(2)
    client = host.app.test_client()
    on_older = {GATEWAY_KEY: older}
    assert client.post("/sell", data="DELETE FROM voucher", environ_base=on_older).status_code == 409
    page = client.get(f"{PREFIX}/", environ_base=on_older).text
    assert "accepts no writes yet" in page
    assert f"{PREFIX}/take-over" in page
    confirmation = client.get(f"{PREFIX}/take-over", environ_base=on_older).text
    assert "accepts writes now" in confirmation
    assert "the latest sales may be missing" in confirmation
    older.call("take_over", by="Ada")
    pair.wait(2)
    with older.serve(), host.app.app_context():
        assert may_write(host.db.session)
    newer.power_on()
    pair.wait_until_ready()
    assert pair.active is newer
    assert "newer data" in newer.status()["node"]["why"]
    assert host.list_rows() == {1: "sold alone"}
    assert [gateway.call("quarantine")["rows"] for gateway in pair.gateways] == [[], []]


@pytest.mark.slow
def test_a_frozen_or_killed_agent_loses_its_addresses_with_their_lease(pair: SimulatedPair) -> None:
    pair.a.freeze_agent()
    assert (pair.a.role, pair.b.role, pair.a.addresses["lan0"]) == ("unknown", "active", ["10.0.0.1/24"])
    pair.a.thaw_agent()
    assert pair.passive is pair.a
    pair.b.kill_agent()
    assert (pair.a.role, pair.b.addresses["lan0"]) == ("active", ["10.0.0.2/24"])
    with pytest.raises(AgentUnavailable):
        pair.b.make_active()
    with pytest.raises(RequestRefused, match="would not work"):
        pair.a.make_passive()
    with pytest.raises(ValueError, match="no link 'wifi'"):
        pair.cut("wifi")


@pytest.mark.slow
def test_a_failed_automatic_handover_does_not_name_the_user_of_the_last_failover(pair: SimulatedPair) -> None:
    with user.act_as("admin"):
        pair.fail_over()
    with pair.act():
        pair.a.freeze_agent()
        pair.b.stop_agent()
    pair.b.start_agent()
    users = {(event["kind"], event.get("user") or "") for event in pair.b.call("events")["events"]}
    assert {("active", "admin"), ("handover_failed", "")} <= users


@pytest.mark.slow
def test_a_virtual_mac_and_an_ipv6_address_move_with_the_role(pair: SimulatedPair) -> None:
    current = pair.a.call("settings")
    virtual_ips = current["settings"]["virtual_ips"]
    virtual_ips[0]["virtual_mac"] = True
    virtual_ips[1] = {"address": "2001:db8::100/64", "port": "wan0", "off_subnet": True}
    pair.a.call("propose", settings=current["settings"], base_revision=current["revision"])
    pair.wait(10)
    pair.fail_over()
    assert pair.b.addresses["vm-lan0"] == ["10.0.0.100/32"]
    assert "2001:db8::100/64" in pair.b.addresses["wan0"]
    assert "vm-lan0" not in pair.a.addresses


@pytest.mark.slow
def test_an_action_names_what_was_declared_too_late(host: Host, pair: SimulatedPair) -> None:
    host.db.Table("room", host.db.Column("id", host.db.Integer, primary_key=True))
    host.cluster.hook("after_active", name="bell")(print)
    with pytest.raises(ConfigError, match="function bell, table room"):
        pair.fail_over()


@pytest.mark.slow
def test_a_closed_pair_leaves_nothing_behind(host: Host) -> None:
    threads = set(threading.enumerate())
    with SimulatedPair(host.app) as pair:
        assert get_pair(host.app) is pair
        assert pair.a.status()["simulated"] is True
        with pytest.raises(ConfigError, match="already runs"):
            SimulatedPair(host.app)
        pair.a.make_passive()
    assert (get_pair(host.app), host.cluster.role()) == (None, "unknown")
    assert not pair.a.machine.root.exists()
    host.run("INSERT INTO voucher VALUES (1, 'K7')")
    assert within(1, lambda: set(threading.enumerate()) <= threads)


@pytest.mark.slow
def test_in_real_time_the_pair_takes_over_while_nobody_calls_it(host: Host) -> None:
    with SimulatedPair(host.app, real_time=True, call_peer_hooks=True) as pair:
        pair.a.power_off()
        assert within(5, lambda: ("gateway-b", "after_active") in host.steps)


WATCHED = """
import os, sys
from flask_hsmx_cluster.testing import SimulatedPair
from tests.web.host_app import Host

def watch(event, arguments):
    is_file = event in ("open", "os.listdir", "os.scandir", "os.mkdir", "os.symlink")
    if is_file and not isinstance(arguments[0], int):
        if os.fsdecode(arguments[0]).startswith(("/proc", "/sys", "/etc", "/run", "/var/lib", "/dev/shm/hsmx-cluster")):
            print(event, arguments[0])
    elif event.startswith(("socket.", "subprocess.", "os.kill", "os.exec", "os.fork", "os.posix_spawn", "os.system")):
        print(event, arguments)

host = Host()
client = host.app.test_client()
client.get("/network/cluster/static/cluster.css").close()  # Python reads /etc/mime.types once
sys.addaudithook(watch)
with SimulatedPair(host.app) as pair:
    pair.a.call("preflight")
    pair.a.call("rehearsal_begin")
    pair.wait_until(lambda: not pair.a.call("rehearsal")["running"])
    assert pair.a.call("rehearsal")["sheets"][0]["result"] == "passed"
    for rule in host.app.url_map.iter_rules():
        if "GET" in rule.methods and not rule.arguments:
            assert client.get(rule.rule).status_code < 500, rule
    pair.a.stop_agent()
    assert client.get("/network/cluster/history/support").status_code == 200
"""


@pytest.mark.slow
def test_no_page_and_no_rehearsal_touches_the_real_machine() -> None:
    done = subprocess.run(
        [sys.executable, "-c", WATCHED], cwd=Path(__file__).parents[2], capture_output=True, text=True
    )
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.slow
def test_a_reset_mends_every_fault_and_gives_gateway_a_the_role_back(pair: SimulatedPair) -> None:
    for cause_fault in (pair.a.make_passive, pair.a.power_off, pair.a.freeze_agent, pair.a.kill_agent, pair.cut):
        cause_fault()
        pair.reset()
        assert (pair.active, pair.passive, pair.is_ready) == (pair.a, pair.b, True), cause_fault


@pytest.mark.slow
def test_a_reset_undoes_no_row_and_leaves_no_alarm(host: Host, pair: SimulatedPair) -> None:
    def split_and_write(first_id: int) -> None:
        pair.cut()
        for number, gateway in enumerate(pair.gateways, first_id):
            with gateway.serve():
                host.run(f"INSERT INTO voucher VALUES ({number}, 'old')")

    split_and_write(1)
    host.run("DELETE FROM voucher", "INSERT INTO voucher VALUES (2, 'new')")
    pair.reset()
    assert host.list_rows() == {2: "new"}
    split_and_write(3)
    host.run("DROP TABLE voucher")
    pair.restore()
    assert pair.passive.call("quarantine")["rows"]
    pair.reset()
    assert [alarm["key"] for gateway in pair.gateways for alarm in gateway.status()["alarms"]] == []


HOSTS_TESTS = """
import pytest
from sqlalchemy.exc import DBAPIError
from flask_hsmx_cluster.testing import SimulatedPair
from tests.web.host_app import Host

pytest_plugins = ["flask_hsmx_cluster.testing.fixtures"]
host = Host()

@pytest.fixture(scope="module")
def cluster_pair():
    with SimulatedPair(host.app) as pair:
        yield pair

@pytest.fixture(autouse=True)
def before_the_gateway():
    host.run("INSERT INTO voucher VALUES (1, 'seed')")
    yield
    host.run("DELETE FROM voucher")

@pytest.fixture
def after_the_gateway(gateway):
    host.run("INSERT INTO option VALUES (1, 'seed')")
    yield
    gateway.restore()
    host.run("DELETE FROM option")

def test_split(gateway):
    gateway.pair.cut()
    with gateway.pair.b.serve():
        host.run("UPDATE voucher SET code = 'changed'")

def test_passive(gateway, after_the_gateway):
    assert host.list_rows() == {1: "seed"}
    gateway.make_passive()

def test_still_passive_and_protected():
    with pytest.raises(DBAPIError):
        host.run("DELETE FROM voucher")
"""


@pytest.mark.slow
def test_a_hosts_fixtures_can_seed_and_empty_the_database_after_a_fault(tmp_path: Path) -> None:
    (tmp_path / "test_host.py").write_text(HOSTS_TESTS)
    command = [sys.executable, "-m", "pytest", "--rootdir", tmp_path, "-c", os.devnull, tmp_path]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=Path(__file__).parents[2], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
def test_a_reset_ends_maintenance(pair: SimulatedPair) -> None:
    pair.a.call("maintenance", on=True)
    pair.reset()
    assert (pair.active, pair.is_ready) == (pair.a, True)


@pytest.mark.slow
def test_an_app_with_a_dhcp_uplink_gets_a_ready_pair() -> None:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0", HSMX_CLUSTER_DHCP_UPLINK="eth3")
    HSMXCluster(app, permission=lambda action: True)
    with SimulatedPair(app) as pair:
        assert pair.is_ready
