"""A gateway that returns with rows or files that the active one lacks gets the role, if that has accepted no writes."""

import contextlib
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from sample_app.lab import CommandFailed, Gateway, Lab, form, forming
from tests.support.waiting import wait_until

from .hotel import connect, needs_postgres, put, same, sell, synchronous, vouchers, wait_for_ready_pair, writable

pytestmark = needs_postgres


@contextlib.contextmanager
def start_gateways() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch", app="sample_app.firmware.app:create_app", postgres=True) as lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[])
        lab.start()
        for gateway in lab.gateways:
            gateway.open_page()
        yield lab


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with start_gateways() as lab:
        form(lab, "--stale-wait", "never")
        yield lab


def wait_until_ready(lab: Lab) -> Gateway:
    active = wait_for_ready_pair(lab)
    for gateway in lab.gateways:
        wait_until(lambda gateway=gateway: gateway.call("status")["readiness"]["ready"])
    return active


def list_alarms(gateway: Gateway) -> list[str]:
    return [alarm["key"] for alarm in gateway.call("status")["alarms"]]


def is_answered(lab: Lab) -> bool:
    """Ask for the virtual IP as a guest does."""
    lab.client.ip("neighbour flush all")
    return (
        subprocess.run(lab.client.command("ping", "-qc1", "-W1", lab.virtual_ip), capture_output=True).returncode == 0
    )


def write_alone(gateway: Gateway, sales: int, prices: bytes) -> set[int]:
    wait_until(lambda: gateway.role() == "active" and not synchronous(gateway))
    with connect(gateway) as connection:
        wait_until(lambda: writable(connection))
        sold = {sell(connection) for _ in range(sales)}
    put(gateway.files / "portal" / "prices.html", prices)
    wait_until(lambda: "*" in (gateway.state / "files" / "digests.json").read_text())
    return sold


def assert_in_service(lab: Lab, newer: Gateway, sold: set[int], prices: bytes) -> None:
    wait_until(lambda: newer.role() == "active", lambda: newer.log("agent")[-3000:])
    assert wait_until_ready(lab) is newer
    assert sold <= vouchers(newer)
    same(newer, lab.other(newer))
    for gateway in lab.gateways:
        assert (gateway.files / "portal" / "prices.html").read_bytes() == prices
        assert gateway.call("quarantine")["rows"] == []


@pytest.mark.parametrize(
    ("first", "sales", "is_forced"),
    [
        ("passive", 5, False),
        pytest.param("active", 5, False, marks=pytest.mark.thorough),
        pytest.param("passive", 5, True, marks=pytest.mark.thorough),
        pytest.param("active", 0, True, marks=pytest.mark.thorough),
    ],
)
def test_gateway_that_failed_last_gets_the_role_although_it_boots_last(
    lab: Lab, first: str, sales: int, is_forced: bool
) -> None:
    active = wait_until_ready(lab)
    older = active if first == "active" else lab.other(active)
    newer = lab.other(older)
    prices = f"{first} {sales} {is_forced}".encode()
    lab.faults.freeze_agent(older)  # on a busy machine, it would take over between the cut of its ports and its end
    lab.faults.power_off(older)
    sold = write_alone(newer, sales, prices)
    lab.faults.power_off(newer)
    lab.faults.power_on(older)
    wait_until(lambda: is_answered(lab))
    wait_until(lambda: "stale_wait" in list_alarms(older))
    with connect(older) as connection:
        assert not writable(connection)
        if is_forced:
            older.cli("take-over", "--yes")
            wait_until(lambda: writable(connection))
    lab.faults.power_on(newer)
    assert_in_service(lab, newer if sales else older, sold, prices)  # files alone are fetched


def test_returning_gateway_catches_up_and_gets_the_role_while_no_web_worker_is_free(lab: Lab) -> None:
    busy = wait_until_ready(lab)
    returning = lab.other(busy)
    lab.faults.power_off(returning)
    sold = write_alone(busy, 5, b"busy")
    os.killpg(busy.web.pid, signal.SIGSTOP)
    try:
        lab.faults.power_on(returning)
        # If this takes too long, the app counts as dead, and the role moves without the request.
        wait_until(
            lambda: busy.role() == "passive" or (synchronous(busy) and busy.call("status")["readiness"]["ready"])
        )
        returning.cli("failover")
    except CommandFailed:
        if returning.role() != "active":
            raise
    finally:
        os.killpg(busy.web.pid, signal.SIGCONT)
    assert_in_service(lab, returning, sold, b"busy")


@pytest.mark.parametrize(
    "history",
    [
        "was passive",
        *(pytest.param(name, marks=pytest.mark.thorough) for name in ("was active", "lost its slot", "peer rebooted")),
    ],
)
def test_gateway_that_is_behind_fetches_rows_and_files_from_one_that_cannot_serve(lab: Lab, history: str) -> None:
    newer = wait_until_ready(lab)
    older = lab.other(newer)
    if history == "was active":
        older, newer = newer, older
        lab.faults.stop_agent(older)
    for cable in ("sync", "backup"):
        lab.faults.pull(older, cable)
    if history == "was active":
        older.start_agent()
        wait_until(lambda: older.role() == "passive" and older.call("status")["node"]["phase"] == "following")
    wait_until(lambda: not synchronous(newer))
    with connect(newer) as connection:
        sold = {sell(connection) for _ in range(5)}
    put(newer.files / "portal" / f"{history}.pdf", b"before")
    if history == "lost its slot":
        with newer.postgres.connect() as connection:
            connection.execute("SELECT pg_terminate_backend(active_pid, 10000) FROM pg_replication_slots")
            connection.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    lab.faults.pull(newer, "lan")
    wait_until(lambda: "stale_wait" in list_alarms(older))
    if history == "peer rebooted":
        lab.faults.reboot(newer)
        lab.faults.pull(newer, "lan")
    wait_until(lambda: older.holds(lab.virtual_ip))  # the alarm comes with the role, before the addresses
    with connect(older) as connection:
        assert is_answered(lab)
        assert not writable(connection)
        for cable in ("sync", "backup"):
            lab.faults.plug(older, cable)
        wait_until(lambda: writable(connection), lambda: older.log("agent")[-3000:] + newer.log("agent")[-3000:])
        assert sold <= vouchers(older)
        sell(connection)
    put(older.files / "portal" / f"{history}.png", b"after")
    lab.faults.plug(newer, "lan")
    assert wait_until_ready(lab) is older
    for portal in (gateway.files / "portal" for gateway in lab.gateways):
        wait_until((portal / f"{history}.png").exists)
        assert (portal / f"{history}.pdf").read_bytes() == b"before"
    same(older, newer)
    assert [gateway.call("quarantine")["rows"] for gateway in lab.gateways] == [[], []]


def upload_until_refused(gateway: Gateway, prefix: str, confirmed: list[str], stop: threading.Event) -> None:
    """Save files, and confirm each with a commit."""
    with contextlib.suppress(psycopg.Error), connect(gateway) as connection:
        while not stop.wait(0.02):
            name = f"{prefix}-{len(confirmed)}.pdf"
            put(gateway.files / "portal" / name, name.encode())
            sell(connection)
            confirmed.append(name)


@pytest.mark.parametrize("event", ["cable", "stop", pytest.param("stop without ssh", marks=pytest.mark.thorough)])
def test_confirmed_uploads_survive_a_handover(lab: Lab, event: str) -> None:
    former = wait_until_ready(lab)
    new = lab.other(former)
    confirmed: list[str] = []
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as undo:
        undo.callback(stop.set)
        if event == "stop without ssh":
            rules = "table ip closed { chain input { type filter hook input priority 0; tcp dport 22 reject; }; }"
            former.namespace.run("nft", "-f", "-", stdin=rules)
            undo.callback(former.namespace.run, "nft", "delete table ip closed")
        pool.submit(upload_until_refused, former, event, confirmed, stop)
        wait_until(lambda: len(confirmed) >= 10)
        if event == "cable":
            lab.faults.pull(former, "lan")
            undo.callback(lab.faults.plug, former, "lan")
        else:
            lab.faults.stop_agent(former)
            undo.callback(former.start_agent)
        with connect(new) as connection:
            wait_until(lambda: writable(connection))
            sell(connection)
    former.wait_until_ready()
    assert wait_until_ready(lab) is new
    served = {path.name for path in (new.files / "portal").glob("*.pdf") if path.read_text() == path.name}
    if missing := set(confirmed) - served:
        assert event != "cable", "only a gateway that stops has a time limit"
        wait_until(lambda: "files_unfetched_portal" in list_alarms(former))
        assert missing <= {path.name for path in (former.state / "files" / "aside").rglob("*")}
        shutil.rmtree(former.state / "files" / "aside")


def assert_installer_changes_nothing(spare: Gateway, active: Gateway) -> None:
    """Write a firmware's default pages on the passive gateway, and see them go to its archive."""
    for name in ("logo.png", "sample.html"):
        put(spare.files / "portal" / name, b"the installer's")
    archive = spare.state / "files" / "aside"
    wait_until(lambda: {"logo.png", "sample.html"} <= {path.name for path in archive.rglob("*")})
    assert (active.files / "portal" / "logo.png").read_bytes() == b"the hotel's"
    assert not (active.files / "portal" / "sample.html").exists()
    assert "files_unfetched_portal" not in list_alarms(spare)
    shutil.rmtree(archive)


def test_a_fetch_leaves_the_file_that_another_users_server_has_just_opened(lab: Lab) -> None:
    former = wait_until_ready(lab)
    new = lab.other(former)
    leases = new.files / "portal" / "leases"
    put(former.files / "portal" / "leases", b"one")
    wait_until(lambda: leases.exists() and leases.read_bytes() == b"one")
    os.chown(leases, 0, -1)
    wait_until_ready(lab)
    former.cli("failover")
    assert wait_until_ready(lab) is new
    with leases.open("ab") as opened:
        put(former.files / "portal" / "leases", b"one, two")
        wait_until(lambda: (former.files / "portal" / "leases").read_bytes() == leases.read_bytes())
        assert os.path.samestat(os.fstat(opened.fileno()), leases.stat())
    assert "files_unfetched_portal" not in list_alarms(former)


def test_installer_in_maintenance_leaves_the_hotels_files_alone(lab: Lab) -> None:
    former = wait_until_ready(lab)
    new = lab.other(former)
    served = new.files / "portal" / "logo.png"
    put(former.files / "portal" / "logo.png", b"the hotel's")
    wait_until(served.exists)
    wait_until_ready(lab)
    confirmed: list[str] = []
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as undo:
        undo.callback(stop.set)
        pool.submit(upload_until_refused, former, "maintenance", confirmed, stop)
        wait_until(lambda: len(confirmed) >= 10)
        former.call("maintenance", on=True)
    assert all((new.files / "portal" / name).exists() for name in confirmed), "the request waits for the fetch"
    assert_installer_changes_nothing(former, new)
    former.call("maintenance", on=False)


@pytest.mark.thorough
@pytest.mark.parametrize("moment", ["before its copy", "during its copy"])
def test_gateway_that_takes_over_just_after_its_join_does_not_replace_the_hotels_data(moment: str) -> None:
    with start_gateways() as lab, ThreadPoolExecutor(1) as pool:
        with connect(lab.a) as connection:
            sold = {sell(connection) for _ in range(20)}
        put(lab.a.files / "portal" / "prices.html", b"prices")
        created = forming.create(lab.a, "--virtual-ip", f"{lab.virtual_ip}/24@lan0", *forming.ends(lab, lab.a))
        pool.submit(forming.join, lab, lab.b, created["code"])
        wait_until(lambda: lab.b.role() == "passive" and lab.a.call("status")["peer"])
        if moment == "during its copy":
            with connect(lab.b) as connection:
                query = "SELECT copying OR joined_system IS NOT NULL FROM hsmx_cluster.node"
                wait_until(lambda: connection.execute("SELECT to_regclass('hsmx_cluster.node')").fetchone()[0])
                wait_until(lambda: connection.execute(query).fetchone() == (True,))
        lab.faults.power_off(lab.a)
        wait_until(lambda: is_answered(lab))
        lab.faults.power_on(lab.a)
        active = wait_until_ready(lab)
        assert sold <= vouchers(active)
        assert (active.files / "portal" / "prices.html").read_bytes() == b"prices"
