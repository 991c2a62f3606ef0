"""Two whole gateways whose host's database is migrated, in the right order and in the wrong one; and one cluster whose
databases are prepared only after it was formed.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision.model import MAX_RESTART_S
from flask_hsmx_cluster.replication.storage.migration_config import RENEW_TIMEOUT_S
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.postgres import MIN_VERSION, binaries
from sample_app.lab.privileges import NO_CAPABILITIES, WEB_UID
from sample_app.machines import APP
from tests.support.waiting import wait_until

from ..migrations import Migrations
from .hotel import Writers, connect, sell, synchronous, vouchers, writable

pytestmark = pytest.mark.skipif(
    binaries() is None, reason=f"PostgreSQL {MIN_VERSION} or newer is not installed (Debian: postgresql)"
)
SIZE = 'op.add_column("voucher", sa.Column("size", sa.Integer(), server_default="7", nullable=False))'
COLOUR = 'op.add_column("voucher", sa.Column("colour", sa.Text()))'
SHAPE = 'op.add_column("voucher", sa.Column("shape", sa.Text()))'
CONVERT = 'op.alter_column("voucher", "size", type_=sa.Text(), postgresql_using="size || \' cm\'")'
PAINT = 'op.execute("UPDATE voucher SET colour = md5(random()::text)")'
RELEASE = (SIZE, COLOUR, SHAPE, CONVERT, PAINT)
#: The host's own migration command. Its arguments are the steps.
UPGRADE = """
import os, pathlib, psycopg, sys, tempfile
from tests.migrations import Migrations
with tempfile.TemporaryDirectory() as directory:
    url = os.environ["SQLALCHEMY_DATABASE_URI"].replace("+psycopg", "")
    Migrations(pathlib.Path(directory), *sys.argv[1:]).upgrade(lambda: psycopg.connect(url))
"""


def make_tables(lab: Lab) -> None:
    """The firmware makes its tables at the first request."""
    for gateway in lab.gateways:
        gateway.open_page()


@pytest.fixture(scope="module")
def unformed() -> Iterator[Lab]:
    """The databases lie in memory, because a disk that stalls ends synchronous commits just as a bad migration does."""
    with Lab(sync="switch", backup="switch", app=APP, postgres=True, database_disk_mb=1000) as lab:
        lab.start()
        make_tables(lab)
        yield lab


@pytest.fixture(scope="module")
def migrations(tmp_path_factory: pytest.TempPathFactory) -> Migrations:
    return Migrations(tmp_path_factory.mktemp("migrations"), SIZE, COLOUR, SHAPE)


def migrate(migrations: Migrations, gateway: Gateway, revision: str) -> None:
    """Migrate as the firmware's own user."""
    migrations.upgrade(lambda: gateway.postgres_in_place().connect(user="hsmx", autocommit=False), revision)


def alarms(gateway: Gateway) -> dict[str, dict[str, Any]]:
    return {alarm["key"]: alarm for alarm in gateway.call("status")["alarms"]}


def advises(gateway: Gateway, key: str, remedy: str) -> bool:
    """Return whether a gateway shows an alarm with this remedy."""
    return key in (raised := alarms(gateway)) and remedy in raised[key]["remedy"]


def has_equal_definitions(gateway: Gateway) -> bool:
    found = gateway.call("definitions")
    return not found["obstacle"] and not found["differences"]


def described(lab: Lab) -> Callable[[], str]:
    return lambda: f"{[(gateway.call('status')['data'], alarms(gateway)) for gateway in lab.gateways]}"


def test_databases_that_are_prepared_after_forming_are_shared_without_a_restart(unformed: Lab) -> None:
    lab = unformed
    kept = {}
    for gateway in lab.gateways:
        lab.faults.stop_agent(gateway)
        path = gateway.state / "database.json"
        kept[path] = path.read_bytes(), path.stat()
        path.rename(path.with_suffix(".away"))
        gateway.start_agent()
        gateway.wait_until_ready()
    form(lab)
    assert all(gateway.call("status")["data"] is None for gateway in lab.gateways)
    with connect(lab.a) as connection:
        before = sell(connection)
    for path in kept:
        path.with_suffix(".away").rename(path)
    wait_until(lambda: synchronous(lab.a), described(lab))
    assert lab.a.role() == "active"
    wait_for_roles(lab, active=lab.a)  # PostgreSQL shows the setting before its commits obey it
    with connect(lab.a) as connection:
        after = sell(connection)
    assert {before, after} <= vouchers(lab.b)
    with connect(lab.b) as connection:
        assert not writable(connection)
    wait_for_roles(lab, active=lab.a).cli("failover")
    wait_for_roles(lab, active=lab.b)


@pytest.fixture
def active(unformed: Lab) -> Gateway:
    current_active = wait_for_roles(unformed)
    wait_until(lambda: synchronous(current_active), described(unformed))
    return current_active


def test_migrating_the_passive_gateway_first_keeps_commits_synchronous(
    unformed: Lab, active: Gateway, migrations: Migrations
) -> None:
    lab = unformed
    passive = unformed.other(active)
    newest = active.call("events", limit=1)["events"][0]["id"]
    with Writers(lab) as writers:
        wait_until(lambda: len(writers.acknowledged) > 50)
        for gateway in (passive, active):
            migrate(migrations, gateway, "1")
            count = len(writers.acknowledged)
            wait_until(lambda count=count: len(writers.acknowledged) > count + 50)
    wait_until(lambda: set(writers.acknowledged) <= vouchers(active) & vouchers(passive), described(lab))
    assert len(writers.acknowledged) == len(set(writers.acknowledged))
    kinds = {event["kind"] for event in active.call("events", limit=50)["events"] if event["id"] > newest}
    assert "degraded" not in kinds
    assert synchronous(active)
    wait_until(lambda: has_equal_definitions(active), lambda: str(active.call("definitions")))


def test_migrating_the_active_gateway_first_raises_an_alarm_and_loses_nothing(
    unformed: Lab, active: Gateway, migrations: Migrations
) -> None:
    lab = unformed
    passive = unformed.other(active)
    migrate(migrations, active, "2")
    with Writers(lab) as writers:
        for gateway, key in ((passive, "apply_stopped"), (active, "peer_apply_stopped")):
            # At first it is known only that it stands; the reason comes a moment later.
            wait_until(partial(advises, gateway, key, f"migration on {passive.node_name}"), described(lab))
            assert "colour" in alarms(gateway)[key]["text"]
    missing = set(writers.acknowledged) - vouchers(passive)
    assert missing <= vouchers(active)
    assert len(missing) > 0
    migrate(migrations, passive, "2")
    wait_until(lambda: synchronous(active), described(lab))
    assert set(writers.acknowledged) <= vouchers(passive)
    wait_until(lambda: not any("apply_stopped" in key for key in {**alarms(active), **alarms(passive)}), described(lab))


def test_truncate_reaches_the_peer_even_if_postgresql_cannot_apply_it_itself(unformed: Lab, active: Gateway) -> None:
    passive = unformed.other(active)
    for gateway in (passive, active):
        with connect(gateway) as connection:
            connection.execute("CREATE TABLE printed (voucher integer REFERENCES voucher)")
    with connect(active) as connection:
        sell(connection)
        connection.execute("TRUNCATE voucher RESTART IDENTITY CASCADE")
        after = sell(connection)
    wait_until(lambda: vouchers(passive) == {after} and synchronous(active), described(unformed))
    wait_until(lambda: "apply_stopped" not in alarms(passive), described(unformed))


def test_gateway_with_an_old_schema_does_not_replicate_and_reports_the_reason(
    unformed: Lab, active: Gateway, migrations: Migrations
) -> None:
    lab = unformed
    passive = unformed.other(active)
    lab.faults.power_off(passive)
    migrate(migrations, active, "3")
    with connect(active) as connection:
        wait_until(lambda: not synchronous(active))
        sold = {sell(connection) for _ in range(5)}
    lab.faults.power_on(passive)
    passive.wait_until_ready()
    remedy = f"migration on {passive.node_name}"
    wait_until(partial(advises, passive, "not_following", remedy), described(lab))
    assert "no column shape" in alarms(passive)["not_following"]["text"]
    migrate(migrations, passive, "3")
    wait_until(lambda: synchronous(active), described(lab))
    assert sold <= vouchers(passive)


def start_command(gateway: Gateway, *steps: str, options: tuple[str, ...] = ()) -> subprocess.Popen[str]:
    """Start ``flask cluster migrate`` as the web app's user."""
    flask = (sys.executable, "-m", "flask", "--app", gateway.app, "cluster", "migrate", "--json", *options)
    return subprocess.Popen(
        gateway._command(WEB_UID, NO_CAPABILITIES, *flask, "--", sys.executable, "-c", UPGRADE, *steps),
        cwd=gateway.directory,
        env=gateway._environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def run_command(gateway: Gateway, *steps: str, options: tuple[str, ...] = ()) -> dict[str, Any]:
    return read_result(start_command(gateway, *steps, options=options))


def read_result(process: subprocess.Popen[str]) -> dict[str, Any]:
    output, errors = process.communicate(timeout=180)
    assert output, errors
    return json.loads(output) | {"errors": errors}


def restart_slowly(gateway: Gateway) -> None:
    """When the agent ends, start the next one only after a keep-alive has run out."""
    assert gateway.agent is not None
    gateway.agent.wait(180)
    time.sleep(RENEW_TIMEOUT_S + 1)
    gateway.start_agent()


def rows(gateway: Gateway) -> list[tuple[Any, ...]]:
    with connect(gateway) as connection:
        return connection.execute("SELECT id, size, colour FROM voucher ORDER BY id").fetchall()


def test_migrate_command_applies_a_release_under_write_load_and_outlasts_a_slow_restart(
    unformed: Lab, active: Gateway
) -> None:
    lab = unformed
    passive = unformed.other(active)
    passive.call("maintenance", on=True)
    restart = (sys.executable, "-m", "flask", "--app", passive.app, "cluster", "agent", "restart")
    restart += ("--within-s", str(MAX_RESTART_S))
    with Writers(lab, count=1) as writers:
        wait_until(lambda: len(writers.acknowledged) > 10)
        command = start_command(passive, *RELEASE, options=("--then", shlex.join(restart)))
        restart_slowly(passive)
        first = read_result(command)
        assert (first.get("mode"), first.get("active")) == ("lead", True), first
        count = len(writers.acknowledged)
        wait_until(lambda: len(writers.acknowledged) > count + 10)
        second = run_command(active, *RELEASE)
        assert (second.get("mode"), second.get("revision")) == ("follow", "5"), second
    wait_until(lambda: synchronous(passive) and rows(active) == rows(passive), described(lab))
    assert set(writers.acknowledged) <= vouchers(active)
    assert rows(active)[0][1] == "7 cm"
    assert [gateway.call("quarantine")["rows"] for gateway in lab.gateways] == [[], []]
    wait_until(lambda: not alarms(active) and not alarms(passive), described(lab))
    wait_until(lambda: has_equal_definitions(active), lambda: str(active.call("definitions")))


@pytest.mark.thorough
def test_peer_keeps_serving_after_the_migrate_command_fails_or_is_killed(unformed: Lab, active: Gateway) -> None:
    lab = unformed
    passive = unformed.other(active)
    release = (*RELEASE, "op.execute(\"UPDATE voucher SET size = size || '!'\")")
    failed = run_command(passive, *release, 'op.execute("SELECT 1 / 0")')
    assert "was not changed" in failed["error"]["remedy"], failed
    with connect(active) as connection:
        assert sell(connection) in vouchers(passive)

    killed = start_command(passive, *release, options=("--then", "sleep 60"))
    try:
        wait_until(lambda: rows(passive)[0][1].endswith("!"))
    finally:
        os.killpg(killed.pid, signal.SIGKILL)
        killed.communicate()
    with Writers(lab, count=1) as writers:
        wait_until(lambda: len(writers.acknowledged) > 10)
    assert active.role() == "active"
    wait_until(partial(advises, passive, "not_following", "--in-place"), described(lab))
    assert run_command(active, *release, options=("--in-place",))["mode"] == "in_place"
    wait_until(lambda: synchronous(active) and rows(active) == rows(passive), described(lab))
    assert {size for _, size, _ in rows(passive)} <= {"7 cm!", "7!"}
    assert set(writers.acknowledged) <= vouchers(passive)
