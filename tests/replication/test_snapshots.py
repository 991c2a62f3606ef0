"""The table of restored snapshots: each is noticed and loses no sale, and no ordinary restart is taken for one."""

import itertools
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from flask_hsmx_cluster.replication.failover import timelines
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.streams import subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import Gateway, TwoGateways

_FORK = """SELECT term, coalesce(fork_lsn, '0/0')::text, coalesce(fork_bulk_lsn, '0/0')::text,
    coalesce(own_lsn, '0/0')::text FROM hsmx_cluster.node"""
_HAS_SENT = "SELECT count(*) = 2 FROM pg_replication_slots WHERE active AND confirmed_flush_lsn >= %s::pg_lsn"


class Hotel(TwoGateways):
    """Does to the two databases what their agents would do, and remembers each sale."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair)
        self.sold: set[int] = set()
        self.active = self.a
        timelines.assign_server_run_number(self.a.connection, self.a.id)

    def other(self, gateway: Gateway) -> Gateway:
        return self.b if gateway is self.a else self.a

    def sell(self, table: str = "voucher", *, is_counted: bool = True) -> None:
        """:param is_counted: whether the agent has its turn before the next step."""
        self.sold.add(number := len(self.sold) + 1)
        self.active.execute(f"INSERT INTO {table} VALUES (%s)", number)
        if is_counted:
            timelines.count_writes(self.active.connection, self.active.id)

    def replicate(self) -> None:
        passive = self.other(self.active)
        self._flush(self.active)
        self.settle(self.active, passive)
        timelines.record_wal_position_on_peer(passive.connection, self.active.connection)

    def take_over(self, gateway: Gateway) -> None:
        self.promote(gateway, self.other(gateway))
        timelines.assign_server_run_number(gateway.connection, gateway.id)
        self.active = gateway

    def follow(self) -> list[str]:
        """Let the passive gateway rejoin, and return the reasons why it has compared all rows."""
        [fork] = self.active.execute(_FORK)
        return self.rejoin(self.other(self.active), self.active, ForkPoint(*fork))["reasons"]

    def fail_over(self) -> None:
        self.take_over(self.other(self.active))
        assert self.follow() == []

    def switch_off(self, gateway: Gateway, how: str = "power cut") -> None:
        gateway.connection.close()
        gateway.server.kill() if how == "power cut" else gateway.server.stop()

    def boot(self, gateway: Gateway, *, is_agent_late: bool = False) -> None:
        gateway.server.start()
        gateway.connection = connect(gateway.server.dsn)
        if is_agent_late:
            gateway.execute("CHECKPOINT")
        timelines.record_start_lsn(gateway.connection)

    def reboot(self, gateway: Gateway) -> None:
        self.switch_off(gateway, "reboot")
        self.boot(gateway)
        if gateway is self.active:
            self.take_over(gateway)

    def let_subscriptions_resume(self) -> None:
        """PostgreSQL starts them before the agent has looked. They may fail on another timeline's rows."""
        passive = self.other(self.active).connection
        end = self._flush(self.active)
        wait_until(
            lambda: (
                not (states := subscriptions.read_subscription_states(passive))
                or any(state.apply_errors for state in states)
                or fetch_first_value(self.active.connection, _HAS_SENT, end)
            )
        )

    def write_much(self, gateway: Gateway, segments: int) -> None:
        for _ in range(segments):
            self._flush(gateway)
            gateway.execute("SELECT pg_switch_wal()")

    def take_snapshot(self, gateway: Gateway) -> None:
        self._flush(gateway)
        gateway.server.freeze()
        subprocess.run(["cp", "-a", gateway.server.data, gateway.server.data.with_name("snapshot")], check=True)
        gateway.server.thaw()

    def restore_snapshot(self, gateway: Gateway) -> None:
        shutil.rmtree(gateway.server.data)
        gateway.server.data.with_name("snapshot").rename(gateway.server.data)

    def list_lost_sales(self) -> set[int]:
        served = {number for (number,) in self.active.execute("SELECT id FROM voucher UNION SELECT id FROM log")}
        kept = {int(row.key["id"]) for gateway in (self.a, self.b) for row in gateway.quarantine()}
        return self.sold - served - kept

    def _flush(self, gateway: Gateway) -> str:
        return str(fetch_first_value(gateway.connection, "SELECT pg_logical_emit_message(true, 'test', '')::text"))


@pytest.fixture
def hotel(pair: Pair) -> Iterator[Hotel]:
    hotel = Hotel(pair)
    hotel.sell()
    hotel.replicate()
    yield hotel
    hotel.close()
    for server in (pair.a, pair.b):
        shutil.rmtree(server.data.with_name("snapshot"), ignore_errors=True)


def make_table(*columns: tuple[str, ...], always: list[tuple[str, ...]]) -> list[Any]:
    cells = itertools.product(*columns)
    return [pytest.param(*cell, marks=() if cell in always else pytest.mark.thorough) for cell in cells]


def bring_back(
    hotel: Hotel, gateway: Gateway, other: str, since: str = "few", is_agent_late: bool = False
) -> list[str]:
    """Start a gateway that is off, beside the other one or before it. Return why the rejoin has compared all rows."""
    survivor = hotel.other(gateway)
    if other != "off":
        if hotel.active is not survivor:
            hotel.take_over(survivor)
        hotel.sell()
    if other != "on":
        hotel.switch_off(survivor)
    hotel.boot(gateway, is_agent_late=is_agent_late)
    if other != "on":
        hotel.take_over(gateway)
        hotel.sell()
    if since == "many":
        hotel.write_much(gateway, 3)
        hotel.reboot(gateway)
        hotel.sell()
    if other != "on":
        hotel.boot(survivor)
        hotel.let_subscriptions_resume()
    return hotel.follow()


def assert_noticed(hotel: Hotel, reasons: list[str]) -> None:
    assert not hotel.list_lost_sales()
    assert any("went back in time" in reason for reason in reasons)
    assert hotel.follow() == [], "once is enough"
    hotel.replicate()
    assert hotel.verify(hotel.active, hotel.other(hotel.active)).equal


OTHER = ("on", "off", "served, then off")


@pytest.mark.parametrize(
    ("role", "other", "age", "since"),
    make_table(
        ("active", "passive", "active, then passive", "passive, then active"),
        OTHER,
        ("seconds", "a day"),
        ("few", "many"),
        always=[
            ("active", "served, then off", "seconds", "many"),
            ("active", "off", "seconds", "few"),
            ("passive, then active", "on", "seconds", "many"),
        ],
    ),
)
def test_restored_snapshot_is_noticed_and_loses_no_sale(
    hotel: Hotel, role: str, other: str, age: str, since: str
) -> None:
    restored = hotel.a if role.startswith("active") else hotel.b
    hotel.take_snapshot(restored)
    hotel.sell()
    hotel.replicate()
    if "then" in role:
        hotel.fail_over()
    if age == "a day":
        hotel.write_much(restored, 1)
        hotel.reboot(restored)
    hotel.sell()
    hotel.replicate()
    hotel.switch_off(restored)
    hotel.restore_snapshot(restored)
    assert_noticed(hotel, bring_back(hotel, restored, other, since))


@pytest.mark.parametrize(
    ("lost", "other"),
    [
        ("its last second", "served, then off"),
        pytest.param("its last second", "on", marks=pytest.mark.thorough),
        pytest.param("bulk rows", "off", marks=pytest.mark.thorough),
    ],
)
def test_snapshot_that_lacks_little_is_noticed_by_a_late_agent(hotel: Hotel, lost: str, other: str) -> None:
    hotel.take_snapshot(hotel.a)
    hotel.sell("log") if lost == "bulk rows" else hotel.sell(is_counted=False)
    hotel.replicate()
    hotel.switch_off(hotel.a)
    hotel.restore_snapshot(hotel.a)
    assert_noticed(hotel, bring_back(hotel, hotel.a, other, "many", is_agent_late=True))


@pytest.mark.parametrize(
    ("role", "other", "how", "since"),
    make_table(
        ("active", "passive"),
        OTHER,
        ("reboot", "power cut"),
        ("few", "many"),
        always=[("active", "served, then off", "power cut", "many"), ("passive", "off", "reboot", "few")],
    ),
)
def test_restart_is_not_taken_for_a_snapshot(hotel: Hotel, role: str, other: str, how: str, since: str) -> None:
    gateway = hotel.a if role == "active" else hotel.b
    hotel.switch_off(gateway, how)
    assert bring_back(hotel, gateway, other, since, is_agent_late=role == "active" and since == "many") == []
    assert hotel.follow() == []
    assert not hotel.list_lost_sales()


def test_gateway_that_fails_before_its_number_has_arrived_is_not_taken_for_a_snapshot(hotel: Hotel) -> None:
    """The peer then has only the position of the promotion, which lies beyond the beginning of the server's run."""
    hotel.reboot(hotel.b)
    hotel.take_over(hotel.b)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subscriptions, "alter", lambda *_: None)  # the streams never start
        assert hotel.follow() == []
    hotel.switch_off(hotel.b)
    assert bring_back(hotel, hotel.b, "on") == []
