"""Links change on a pair: how the agents reach each other while only one of them has the new addresses."""

from collections.abc import Callable
from typing import Any

import pytest

from flask_hsmx_cluster.core.heartbeat import topology
from flask_hsmx_cluster.core.heartbeat.transport import UdpEndpoints
from flask_hsmx_cluster.errors import ChecksFailed, PeerUnavailable
from flask_hsmx_cluster.settings import checks
from flask_hsmx_cluster.settings.sync import SettingsSync
from tests.unit.gateways import World

FORMER = ("10.9.0.{}", "10.8.0.{}")
NEW = ("10.7.0.{}", "10.6.0.{}")


@pytest.fixture
def world(world: World) -> World:
    """Both gateways, with the new link addresses already on their ports."""
    for gateway in (world.a, world.b):
        for port, address in zip(gateway.heartbeat.own_ports[1:], NEW, strict=True):
            port["addresses"].append(f"{address.format(gateway.heartbeat.number)}/24")
    return world


def change_links(world: World, name: str, addresses: tuple[str, str]) -> dict[str, Any]:
    """Put both links on other addresses."""
    service = world.gateways[name].service
    current = service.settings()
    numbers = {world.a.store.node_id: 1, world.b.store.node_id: 2}
    for link, address in zip(current["settings"]["links"], addresses, strict=True):
        for node_id, end in link["ends"].items():
            end["address"] = f"{address.format(numbers[node_id])}/24"
    return service.propose(current["settings"], current["revision"])


def read_links(world: World, name: str) -> list[str]:
    revision_state = world.gateways[name].store.revision_state()
    assert revision_state is not None
    own = world.gateways[name].store.node_id
    return [str(link.ends[own].address.ip) for link in revision_state.applied.settings.links]


def both_have_links(world: World, addresses: tuple[str, str]) -> bool:
    return all(
        read_links(world, name) == [address.format(number) for address in addresses]
        for name, number in (("A", 1), ("B", 2))
    )


@pytest.mark.slow
@pytest.mark.parametrize("author", ["A", "B"])
def test_both_links_can_be_changed_in_one_revision(world: World, author: str) -> None:
    assert change_links(world, author, NEW)["delivered"]
    assert both_have_links(world, NEW)
    assert change_links(world, author, FORMER)["delivered"]
    assert both_have_links(world, FORMER)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("author", "restarted", "initiator"),
    [("A", "", "A"), ("A", "A", "B"), ("A", "B", "A"), ("B", "", "A"), ("B", "A", "B")],
)
def test_peer_that_missed_a_link_change_is_reached_at_its_old_link_addresses(
    world: World, author: str, restarted: str, initiator: str
) -> None:
    world.cut = True
    assert not change_links(world, author, NEW)["delivered"]
    if restarted:
        gateway = world.gateways[restarted]
        gateway.store.close()
        world.start(restarted, gateway.heartbeat)
    world.cut = False
    sync = world.gateways[initiator].agent.get(SettingsSync)
    world.gateways[initiator].heartbeat.peer_revision = lambda: 99
    assert sync.deliver() in ("adopted", "same"), "same: it adopted what it was asked to"
    assert both_have_links(world, NEW)


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 2, 3, 4])
def test_settings_converge_whichever_message_is_lost(world: World, lost: int) -> None:
    count = 0

    def tap(_to: str, _path: str, deliver: Callable[[], bytes]) -> bytes:
        nonlocal count
        count += 1
        answer = deliver()
        if count == lost:  # lose the reply, after the request has been executed
            raise PeerUnavailable("lost")
        return answer

    world.tap = tap
    change_links(world, "A", NEW)
    world.tap = lambda _to, _path, deliver: deliver()
    for name in "AB":
        heartbeat = world.gateways[name].heartbeat
        heartbeat.revision_of_peer = world.gateways["B" if name == "A" else "A"].service.settings()["revision"]
        heartbeat.peer_revision = lambda heard=heartbeat.revision_of_peer: heard
    world.a.agent.get(SettingsSync).deliver()
    assert both_have_links(world, NEW)
    assert not world.a.service.settings()["pending"]


def test_heartbeats_use_the_old_link_addresses_until_the_peer_applies_the_new_ones(world: World) -> None:
    world.cut = True
    change_links(world, "A", NEW)
    membership = world.a.heartbeat.membership
    assert membership is not None
    paths = {path.name: (path.ends, path.former) for path in topology.udp_paths(membership, 5405)}
    assert paths["sync"] == (
        UdpEndpoints("sync0", "10.7.0.1", "10.7.0.2", 5405),
        UdpEndpoints("sync0", "10.9.0.1", "10.9.0.2", 5405),
    )
    world.cut = False
    world.b.heartbeat.peer_revision = lambda: 99
    world.b.agent.get(SettingsSync).deliver()
    membership = world.b.heartbeat.membership
    assert membership is not None
    assert [path.former for path in topology.udp_paths(membership, 5405)] == [None, None]


def test_change_to_a_link_that_cannot_reach_the_peer_is_refused(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "reachable", lambda route, _port: "no" if route.remote == "10.6.0.2" else "")
    with pytest.raises(ChecksFailed) as failed:
        change_links(world, "A", NEW)
    assert [finding.key for finding in failed.value.findings] == ["http_unreachable"]
    assert both_have_links(world, FORMER)


def test_moving_a_virtual_ip_reports_no_address_conflict_with_the_gateways_own_mac(world: World) -> None:
    for gateway in (world.a, world.b):
        mac = f"02:00:00:00:03:0{gateway.heartbeat.number}"
        gateway.heartbeat.own_ports.append({**gateway.heartbeat.own_ports[0], "name": "lan1", "mac": mac})
    settings = world.b.service.settings()
    settings["settings"]["virtual_ips"][0] |= {"port": "lan1", "off_subnet": True}
    world.b.heartbeat.stranger = world.a.heartbeat.mac
    assert world.b.service.propose(settings["settings"], settings["revision"])["delivered"]
    world.b.heartbeat.stranger = "02:00:00:00:0f:01"
    settings["settings"]["virtual_ips"][0]["address"] = "10.0.0.111/24"
    with pytest.raises(ChecksFailed, match="Another machine"):
        world.b.service.propose(settings["settings"], settings["revision"] + 1)


def test_a_virtual_ip_does_not_move_to_a_port_without_a_carrier(world: World) -> None:
    for gateway in (world.a, world.b):
        dead = gateway is world.b
        gateway.heartbeat.own_ports.append({**gateway.heartbeat.own_ports[0], "name": "lan1", "carrier": not dead})
    settings = world.a.service.settings()
    settings["settings"]["virtual_ips"][0] |= {"port": "lan1", "off_subnet": True}
    with pytest.raises(ChecksFailed, match="Interface lan1 of B has no carrier") as failed:
        world.a.service.propose(settings["settings"], settings["revision"])
    assert failed.value.findings[0].field == "virtual_ips.0.port"
    world.b.heartbeat.own_ports[-1]["carrier"] = True
    assert world.a.service.propose(settings["settings"], settings["revision"])["delivered"]


def rename(world: World, gateway: str) -> Callable[[], object]:
    """Give a gateway another host name, and return the job that follows it."""
    agent = world.gateways[gateway].agent
    object.__setattr__(agent.config, "node_name", "lobby")
    agent.store.node_name = "lobby"
    return world.gateways[gateway].jobs()["name"][1]


def list_names(world: World) -> list[set[str]]:
    return [{node["name"] for node in each.service.settings()["settings"]["nodes"]} for each in (world.a, world.b)]


@pytest.mark.slow
@pytest.mark.parametrize("renamed", "AB")
def test_both_gateways_learn_a_new_host_name(world: World, renamed: str) -> None:
    follow_name = rename(world, renamed)
    assert [follow_name(), follow_name()] == ["saved", "unchanged"]
    assert list_names(world) == 2 * [{"A", "B", "lobby"} - {renamed}]


def test_a_name_that_was_chosen_in_the_settings_stays(world: World) -> None:
    current = world.a.service.settings()
    for node in current["settings"]["nodes"]:
        node["name"] = f"rack {node['name']}"
    world.a.service.propose(current["settings"], current["revision"])
    world.a.jobs()["name"][1]()
    rename(world, "B")()
    assert list_names(world) == 2 * [{"rack A", "rack B"}]


def test_a_new_host_name_waits_until_the_other_gateway_answers(world: World) -> None:
    follow_name = rename(world, "A")
    world.cut = True
    follow_name()
    assert list_names(world) == 2 * [{"A", "B"}]
