"""A gateway leaves its cluster: normally, by force, with a full disk, or with a crash in between."""

import pytest

from flask_hsmx_cluster.core.node.api import Ping
from flask_hsmx_cluster.errors import ClusterError, PeerUnavailable, RequestRefused
from tests.unit.gateways import ENDS_OF_B, CrashAtMessage, World, deliver, full_disk, get_applied_hold_s


def test_after_the_passive_gateway_leaves_the_active_one_has_a_new_key(world: World) -> None:
    key = world.a.store.keys()[0]
    assert world.b.service.leave() == {"left": True, "peer_informed": True}
    assert world.b.heartbeat.membership is None
    assert not world.b.service.settings()["formed"]
    assert [node["name"] for node in world.a.service.settings()["settings"]["nodes"]] == ["A"]
    assert world.a.store.keys()[0].secret != key.secret
    assert world.a.heartbeat.role == "active"
    assert not world.a.service.settings()["pending"]
    assert deliver(world.a) == "no other gateway"
    code = world.a.service.pairing_code()["code"]
    ends = {
        "sync": {"port": "sync0", "address": "10.9.0.2/24"},
        "backup": {"port": "backup0", "address": "10.8.0.2/24"},
    }
    world.b.service.join("10.9.0.1", code, ends)
    assert get_applied_hold_s(world.b) == 3


def test_the_active_gateway_hands_over_before_it_leaves(world: World) -> None:
    assert world.a.service.leave()["peer_informed"]
    assert world.a.heartbeat.requests == [("failover", {})]
    assert world.b.heartbeat.role == "active"


def test_leaving_needs_force_while_the_peer_is_unreachable(world: World) -> None:
    world.cut = True
    with pytest.raises(PeerUnavailable, match="cannot be notified"):
        world.b.service.leave()
    assert world.b.service.settings()["formed"]
    assert world.b.service.leave(force=True) == {"left": True, "peer_informed": False}
    assert not world.b.store.keys()


def test_active_gateway_that_cannot_hand_over_leaves_the_cluster_only_with_force(world: World) -> None:
    world.b.heartbeat.role = "standalone"
    with pytest.raises(RequestRefused, match="cannot take over"):
        world.a.service.leave()
    assert world.a.service.settings()["formed"]
    assert world.a.service.leave(force=True)["left"]


@pytest.mark.parametrize("name", ["A", "B"])
def test_gateway_stays_in_the_cluster_if_saving_its_departure_fails(world: World, name: str) -> None:
    gateway = world.gateways[name]
    other = world.gateways["B" if name == "A" else "A"]
    with full_disk(gateway.store), pytest.raises(ClusterError, match="could not leave: The node store"):
        gateway.service.leave()
    assert get_applied_hold_s(gateway) == get_applied_hold_s(other) == 3
    assert gateway.store.keys() == other.store.keys()
    assert (gateway.heartbeat.role, other.heartbeat.role) == ("passive", "active"), (
        "an active one has handed over first"
    )
    assert gateway.service.leave()["peer_informed"]


@pytest.mark.slow
@pytest.mark.parametrize("delivered", [True, False])
@pytest.mark.parametrize("at", [1, 2])
def test_a_crash_during_a_leave_leaves_a_consistent_state(world: World, at: int, delivered: bool) -> None:
    """The gateway must not restart as a member, with the old key, after the peer has removed it."""
    world.b.service.peer_ports()  # the first request of an agent's run is sent twice
    world.tap = CrashAtMessage(at, delivered)
    with pytest.raises(CrashAtMessage.Died):
        world.b.service.leave()
    world.tap = lambda _to, _path, deliver: deliver()
    world.restart("B")
    if at == 1:
        assert get_applied_hold_s(world.b) == 3
        assert world.b.store.keys() == world.a.store.keys()
        return
    assert not world.b.service.settings()["formed"]
    assert not world.b.store.keys()
    code = world.a.service.pairing_code() if delivered else world.a.service.replace()
    world.b.service.join("10.9.0.1", code["code"], ENDS_OF_B)
    assert get_applied_hold_s(world.b) == 3


def test_requests_of_a_gateway_that_has_left_are_refused(world: World) -> None:
    old_keys = world.b.store.keys()
    revision_state = world.b.store.revision_state()
    world.b.service.leave()
    world.b.store.save_revision_state(revision_state, old_keys)  # simulate restoring B's disk from a backup
    with pytest.raises(PeerUnavailable):
        world.b.service.peer_ports()


def test_request_that_overlaps_leaving_is_refused_like_any_other(world: World) -> None:
    """A job has read the settings just before the gateway leaves."""
    former = world.b.store.revision_state()
    world.b.service.leave()
    with pytest.raises(RequestRefused, match="no cluster key"):
        world.b.agent.rpc.send(Ping(), to=world.b.agent.rpc.peer(former))
