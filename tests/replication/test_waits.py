"""However a wait for the peer's data ends, the quarantine holds only writes that the active gateway lacks."""

import threading
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.resync.row_resync import RowReplacement
from flask_hsmx_cluster.replication.streams import slots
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
    b.replicator.follower.pause_subscriptions()
    await_idle_slots(a)
    a.sql("DELETE FROM guest WHERE id = 2; INSERT INTO guest VALUES (4)")
    a.ask("demote")
    gateways.active = b
    return gateways


def await_idle_slots(gateway: Gateway) -> None:
    wait_until(lambda: not gateway.sql("SELECT 1 FROM pg_replication_slots WHERE active"))


def begin_fetch(gateways: MigratingPair) -> None:
    gateways.b.ask("follow", fork=gateways.a.ask("fork", is_passive=True))


def await_resync(gateway: Gateway) -> str:
    """Return the error of the resync."""
    wait_until(lambda: not gateway.replicator.follower.task.under_way())
    return gateway.replicator.follower.task.state()["error"]


def fetch(gateways: MigratingPair) -> None:
    b = gateways.b
    begin_fetch(gateways)
    assert await_resync(b) == ""
    wait_until(lambda: b.sql("SELECT 1 FROM guest WHERE id = 4"))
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
    with a.replicator.databases.open() as own, b.replicator.databases.open() as peer:
        assert a.replicator.follower._flush_control._check_no_database_reverted(own, peer)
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


def restart(gateway: Gateway) -> None:
    gateway.stop()
    gateway.server.kill()
    gateway.server.start()
    gateway.start()


def long_wait_after_a_restart(gateways: MigratingPair) -> None:
    b = gateways.b
    gateways.a.sql("UPDATE hsmx_cluster.life SET follower_lsn = greatest(follower_lsn, '0/1')", user="postgres")
    restart(b)
    b.replicator.follower.pause_subscriptions()
    with b.server.connect() as connection:
        connection.execute("CHECKPOINT")


def peer_restarts(gateways: MigratingPair) -> None:
    """Its stream resumes, and reports a position after the restart."""
    a, b = gateways.a, gateways.b
    restart(a)
    a.ask("tend_passive")
    [(began,)] = a.sql("SELECT began_lsn FROM hsmx_cluster.life", user="postgres")
    wait_until(lambda: b.sql(f"SELECT 1 FROM pg_stat_subscription WHERE latest_end_lsn > '{began}'", user="postgres"))


def term_was_promoted_before(gateways: MigratingPair) -> None:
    """An agent that restarts may resume its term with a wait."""
    gateways.b.ask("promote", term=2, until_s=boot_time_s() + 3600)
    gateways.b.ask("demote")


def fetch_without_a_slot_is_interrupted(gateways: MigratingPair) -> None:
    slots.drop_all_slots(gateways.a.replicator.databases.connection())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RowReplacement, "apply", Mock(side_effect=DatabaseFailure("The cable is pulled.")))
        begin_fetch(gateways)
        assert await_resync(gateways.b) == "The cable is pulled."


@pytest.mark.parametrize(
    "events",
    [
        (commits_are_told_to_wait, failover_is_requested, fetch),
        (long_wait_after_a_restart, fetch, peer_restarts),
        pytest.param((term_was_promoted_before, fetch), marks=pytest.mark.thorough),
        pytest.param((fetch_without_a_slot_is_interrupted, fetch), marks=pytest.mark.thorough),
    ],
    ids=lambda events: "-".join(event.__name__ for event in events),
)
def test_wait_that_ends_with_a_fetch_quarantines_nothing(waiting: MigratingPair, events: tuple[Event, ...]) -> None:
    for event in events:
        event(waiting)
    end_wait(waiting)
    assert reunite(waiting) == [1, 4, 5]
    assert quarantine(waiting) == []


def test_fetch_that_begins_as_the_wait_is_overruled_replaces_no_sale(
    waiting: MigratingPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = waiting.b.replicator.follower.task
    promoted, open_session = threading.Event(), task._open
    monkeypatch.setattr(task, "_open", lambda: promoted.wait(60) and open_session())
    begin_fetch(waiting)
    end_wait(waiting)
    promoted.set()
    assert await_resync(waiting.b) == "This gateway has become active."
    assert reunite(waiting) == [1, 2, 5]
    assert sorted(quarantine(waiting)) == [("guest", "delete"), ("guest", "insert")]


def test_comparison_does_not_offer_to_insert_a_row_that_the_active_gateway_has_deleted(waiting: MigratingPair) -> None:
    fetch_without_a_slot_is_interrupted(waiting)
    end_wait(waiting)
    assert reunite(waiting) == [1, 2, 5]
    kept = waiting.a.sql("SELECT key ->> 'id', operation FROM hsmx_cluster.quarantine WHERE table_name = 'guest'")
    assert dict(kept) == {"2": "delete", "3": "update", "4": "insert"}


def test_database_yields_to_newer_data_only_until_its_first_sale(waiting: MigratingPair) -> None:
    b = waiting.b
    b.ask("renew", term=2, until_s=boot_time_s() + 3600)
    b.ask("tend_active")

    def yields() -> bool:
        try:
            return b.ask("yield", patience_s=5, within_s=0, search=True)["confirmed"]
        except RequestRefused:
            return False

    wait_until(yields)  # a search that runs out of time refuses
    end_wait(waiting)
    assert not yields()
