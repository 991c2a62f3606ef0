"""Events and revisions have the name of the user who caused them, on both gateways."""

import pytest

from flask_hsmx_cluster.core.decision import reasons
from flask_hsmx_cluster.core.rpc import user
from tests.unit.gateways import Gateway, World

REQUESTED = reasons.REQUESTED


def store_event_and_read_user(gateway: Gateway, kind: str, text: str) -> str:
    """Store an event as the heartbeat loop's writer does, without a user."""
    gateway.store.store_event(kind, "info", text, [], {"reason": reasons.get_code(text)})
    return gateway.store.events()[0]["user"]


@pytest.mark.slow
def test_settings_revision_and_its_events_record_the_user_who_saved_it(world: World) -> None:
    with user.act_as("Zoë <b>"):
        world.edited("B", boot_hold_s=9)
    for gateway in (world.restart("A"), world.b):
        assert gateway.store.events()[0]["user"] == gateway.service.settings()["user"] == "Zoë <b>"
    world.edited("A", boot_hold_s=8)
    assert [revision["user"] for revision in world.b.service.revisions(limit=2)["revisions"]] == ["", "Zoë <b>"]


@pytest.mark.parametrize("requester", "AB")
def test_events_of_a_requested_failover_name_the_requesting_user_only_once(world: World, requester: str) -> None:
    with user.act_as("anna"):
        world.gateways[requester].service.failover()
    assert (
        store_event_and_read_user(world.a, "passive", REQUESTED)
        == store_event_and_read_user(world.b, "active", REQUESTED)
        == "anna"
    )
    assert store_event_and_read_user(world.b, "active", REQUESTED) == ""


def test_fault_event_after_a_users_request_is_not_attributed_to_that_user(world: World) -> None:
    with user.act_as("anna"):
        world.a.service.maintenance(True)
    assert store_event_and_read_user(world.b, "active", "Became active in term 2: 5 of 5 probes unanswered") == ""
    assert store_event_and_read_user(world.a, "maintenance", "Maintenance has begun") == "anna"


@pytest.mark.parametrize(
    ("given", "kept"),
    [
        ("a" * 1000, "a" * 64),
        ("an\nna\x1b", "an na"),
        ("\ud800x", "x"),
        (None, ""),
        (["anna"], ""),
    ],
)
def test_user_name_is_reduced_to_one_line_of_limited_length(given: object, kept: str) -> None:
    assert user.sanitise_name(given) == kept
