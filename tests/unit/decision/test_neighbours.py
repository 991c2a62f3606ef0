"""Which hosts prove that a port is still in the guests' network."""

from __future__ import annotations

from flask_hsmx_cluster.core.decision.evidence import LEARNING_PERIOD_S, MAX_NEIGHBOURS, PEER_FAULT_DELAY_S, Neighbours

AWAY_S = 1.0


def make_mac(number: int) -> bytes:
    return b"\2\0" + number.to_bytes(4, "big")


def create_port_with_neighbours(*numbers: int) -> Neighbours:
    """Return a port that has learned these neighbours, and last heard the peer at 10 s."""
    neighbours = Neighbours()
    for before_s in range(int(LEARNING_PERIOD_S) + 1, 0, -1):
        neighbours.record_peer(10.0 - before_s, AWAY_S)
    for number in numbers:
        assert not neighbours.record_host(make_mac(number), 9.4)
    neighbours.record_peer(10.0, AWAY_S)
    return neighbours


def test_every_host_is_a_neighbour_if_the_peer_was_never_heard() -> None:
    neighbours = Neighbours()
    assert neighbours.record_host(make_mac(1), 1.0)
    assert neighbours.record_host(make_mac(2), 2.0)


def test_every_host_is_a_neighbour_during_the_learning_period() -> None:
    """The contact with the peer was too short to learn the neighbours, however long ago it was."""
    neighbours = Neighbours()
    for at in (1.0, 1.5, 2.0, 300.0, 300.5):
        neighbours.record_peer(at, AWAY_S)
    assert neighbours.record_host(make_mac(1), 301.0)
    assert neighbours.record_host(make_mac(2), 900.0)


def test_only_hosts_heard_during_peer_contact_are_neighbours() -> None:
    neighbours = create_port_with_neighbours(1)
    assert not neighbours.record_host(make_mac(2), 11.0)
    assert not neighbours.record_host(make_mac(2), 500.0)
    assert neighbours.record_host(make_mac(1), 12.0)


def test_all_hosts_count_as_neighbours_while_only_the_peer_is_silent() -> None:
    neighbours = create_port_with_neighbours(1)
    assert neighbours.record_host(make_mac(1), 15.0)
    assert not neighbours.record_host(make_mac(2), 16.0)
    assert neighbours.record_host(make_mac(1), 10.1 + PEER_FAULT_DELAY_S)
    assert neighbours.record_host(make_mac(3), 500.0)
    neighbours.record_peer(600.0, AWAY_S)
    assert neighbours.record_host(make_mac(3), 601.0)
    assert not neighbours.record_host(make_mac(4), 601.0)


def test_host_heard_just_before_the_peers_last_message_does_not_become_a_neighbour() -> None:
    neighbours = create_port_with_neighbours(1)
    neighbours.record_host(make_mac(2), 10.0)
    neighbours.record_peer(10.0, AWAY_S)
    assert not neighbours.record_host(make_mac(2), 11.0)


def test_host_heard_while_the_peer_was_away_becomes_a_neighbour_only_if_heard_again() -> None:
    """Hosts of another VLAN do not become neighbours when the port returns to its own VLAN."""
    neighbours = create_port_with_neighbours(1)
    neighbours.record_host(make_mac(2), 12.0)
    neighbours.record_peer(15.0, AWAY_S)
    assert not neighbours.record_host(make_mac(2), 16.0)
    assert neighbours.record_host(make_mac(1), 17.0)


def test_hosts_of_another_vlan_are_not_learned_while_the_peer_is_away() -> None:
    neighbours = create_port_with_neighbours(1)
    neighbours.record_host(make_mac(2), 12.0)
    assert neighbours.record_host(make_mac(1), 15.0)
    assert neighbours.record_host(make_mac(1), 10.1 + PEER_FAULT_DELAY_S)
    neighbours.record_peer(30.0, AWAY_S)
    assert not neighbours.record_host(make_mac(2), 31.0)


def test_change_of_peer_restarts_the_learning_of_neighbours() -> None:
    neighbours = create_port_with_neighbours(1)
    neighbours.forget_peer()
    assert neighbours.record_host(make_mac(2), 11.0)


def test_neighbour_table_is_bounded_under_a_flood() -> None:
    neighbours = create_port_with_neighbours(1)
    for number in range(2, 2 * MAX_NEIGHBOURS):
        neighbours.record_host(make_mac(number), 12.0)
    assert len(neighbours) == MAX_NEIGHBOURS + 1
    assert neighbours.latest(2) == [make_mac(2 * MAX_NEIGHBOURS - 2), make_mac(2 * MAX_NEIGHBOURS - 1)]
    assert neighbours.record_host(make_mac(1), 13.0)
    neighbours.record_peer(10.9, AWAY_S)
    for number in range(2, 2 * MAX_NEIGHBOURS):
        neighbours.record_host(make_mac(number), 11.0)
        neighbours.record_peer(11.6, AWAY_S)
    assert len(neighbours) == MAX_NEIGHBOURS
