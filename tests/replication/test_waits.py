"""However a wait for the peer's data ends, the quarantine holds only writes that the active gateway lacks."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.waiting import wait_until

from .gateway_database import boot_time_s
from .migrating import Form, form, quarantine
from .migrating_pair import Gateway, MigratingPair

__all__ = ["form"]

CONTENTS = (
    "SELECT id, price FROM guest ORDER BY id",
    "TABLE log ORDER BY id",
    "TABLE hsmx_cluster.incarnation ORDER BY node_id, seq",
    "TABLE hsmx_cluster.sequence_position ORDER BY name",
)
Event = Callable[[MigratingPair], None]


@pytest.fixture
def waiting(form: Form) -> MigratingPair:
    """Gateway ``b`` is active, but its writes wait: ``a`` alone has deleted guest 2 and added guest 4."""
    gateways, _ = form()
    a, b = gateways.a, gateways.b
    a.sql("INSERT INTO guest VALUES (2), (3)")
    assert gateways.caught_up()
    b.replicator.pause_subscriptions()
    await_idle_slots(a)
    a.sql("DELETE FROM guest WHERE id = 2; INSERT INTO guest VALUES (4)")
    a.ask("demote")
    gateways.active = b
    return gateways


def await_idle_slots(gateway: Gateway) -> None:
    wait_until(lambda: not gateway.sql("SELECT FROM pg_replication_slots WHERE active"))


def fetch(gateways: MigratingPair) -> None:
    b = gateways.b
    b.ask("follow", fork=gateways.a.ask("fork", is_passive=True))
    wait_until(lambda: not b.replicator.following.under_way())
    assert b.replicator.following.state()["error"] == ""
    wait_until(lambda: b.sql("SELECT FROM guest WHERE id = 4"))
    b.ask("tend_passive")


def end_wait(gateways: MigratingPair) -> None:
    gateways.b.ask("renew", term=2, until_s=boot_time_s() + 3600)
    gateways.b.sql("DELETE FROM guest WHERE id = 3; INSERT INTO guest VALUES (5)")


def reunite(gateways: MigratingPair) -> list[int]:
    """Let ``a`` follow, check that the copies are equal and trust each other, and return the guests."""
    a, b = gateways.a, gateways.b
    b.ask("tend_active")
    await_idle_slots(a)
    assert gateways.follow() == ""
    assert gateways.caught_up()
    with a.replicator._open() as own, b.replicator._open() as peer:
        assert a.replicator._flush_control._check_no_database_reverted(own, peer)
    for query in CONTENTS:
        assert a.sql(query, user="postgres") == b.sql(query, user="postgres")
    return [number for number, _ in b.sql(CONTENTS[0])]


def commits_are_told_to_wait(gateways: MigratingPair) -> None:
    for on in (True, False):
        gateways.b.ask("set_synchronous", on=on)


def failover_is_requested(gateways: MigratingPair) -> None:
    before = gateways.b.sql(CONTENTS[-1], user="postgres")
    gateways.b.ask("confirm", patience_s=0)
    assert gateways.b.sql(CONTENTS[-1], user="postgres") == before


@pytest.mark.parametrize(
    "events",
    [
        (commits_are_told_to_wait, failover_is_requested, fetch),
    ],
    ids=lambda events: "-".join(event.__name__ for event in events),
)
def test_wait_that_ends_with_a_fetch_quarantines_nothing(waiting: MigratingPair, events: tuple[Event, ...]) -> None:
    for event in events:
        event(waiting)
    end_wait(waiting)
    assert reunite(waiting) == [1, 4, 5]
    assert quarantine(waiting) == []


def test_wait_that_ends_without_a_fetch_quarantines_only_the_missing_writes(waiting: MigratingPair) -> None:
    end_wait(waiting)
    assert reunite(waiting) == [1, 2, 5]
    assert sorted(quarantine(waiting)) == [("guest", "delete"), ("guest", "insert")]
