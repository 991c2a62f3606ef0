"""Who shows that a port is still in the network where the two gateways met."""

from __future__ import annotations

from flask_hsmx_cluster.decision.evidence import KEPT, LEARNED_S, SETTLED_S, Neighbours

AWAY_S = 1.0


def mac(number: int) -> bytes:
    return b"\2\0" + number.to_bytes(4, "big")


def met_beside(*numbers: int) -> Neighbours:
    """Return a port that has long heard the other gateway, last at 10 s, and these neighbours beside it."""
    neighbours = Neighbours()
    for before_s in range(int(LEARNED_S) + 1, 0, -1):
        neighbours.met(10.0 - before_s, AWAY_S)
    for number in numbers:
        assert not neighbours.heard(mac(number), 9.4)
    neighbours.met(10.0, AWAY_S)
    return neighbours


def test_where_the_two_never_met_everybody_is_a_neighbour() -> None:
    neighbours = Neighbours()
    assert neighbours.heard(mac(1), 1.0)
    assert neighbours.heard(mac(2), 2.0)


def test_where_they_met_for_a_short_time_everybody_stays_one() -> None:
    """However long ago that was: hardly anybody was learned."""
    neighbours = Neighbours()
    for at in (1.0, 1.5, 2.0, 300.0, 300.5):
        neighbours.met(at, AWAY_S)
    assert neighbours.heard(mac(1), 301.0)
    assert neighbours.heard(mac(2), 900.0)


def test_only_who_was_there_beside_the_other_gateway_is_a_neighbour() -> None:
    neighbours = met_beside(1)
    assert not neighbours.heard(mac(2), 11.0)
    assert not neighbours.heard(mac(2), 500.0)
    assert neighbours.heard(mac(1), 12.0)


def test_a_neighbour_that_outstays_the_other_gateway_settles_it_until_that_one_is_heard_again() -> None:
    neighbours = met_beside(1)
    assert neighbours.heard(mac(1), 15.0)
    assert not neighbours.heard(mac(2), 16.0)
    assert neighbours.heard(mac(1), 10.1 + SETTLED_S)
    assert neighbours.heard(mac(3), 500.0)
    neighbours.met(600.0, AWAY_S)
    assert neighbours.heard(mac(3), 601.0)
    assert not neighbours.heard(mac(4), 601.0)


def test_who_is_read_just_before_the_other_gateways_last_message_may_have_come_after_it() -> None:
    neighbours = met_beside(1)
    neighbours.heard(mac(2), 10.0)
    neighbours.met(10.0, AWAY_S)
    assert not neighbours.heard(mac(2), 11.0)


def test_who_was_heard_while_the_other_gateway_was_not_has_to_come_again() -> None:
    """Another VLAN's people do not become neighbours by a port that is put back."""
    neighbours = met_beside(1)
    neighbours.heard(mac(2), 12.0)
    neighbours.met(15.0, AWAY_S)
    assert not neighbours.heard(mac(2), 16.0)
    assert neighbours.heard(mac(1), 17.0)


def test_nor_by_one_that_is_put_back_while_the_other_gateway_is_away() -> None:
    neighbours = met_beside(1)
    neighbours.heard(mac(2), 12.0)
    assert neighbours.heard(mac(1), 15.0)
    assert neighbours.heard(mac(1), 10.1 + SETTLED_S)
    neighbours.met(30.0, AWAY_S)
    assert not neighbours.heard(mac(2), 31.0)


def test_a_former_gateway_proves_nothing() -> None:
    neighbours = met_beside(1)
    neighbours.forget_peer()
    assert neighbours.heard(mac(2), 11.0)


def test_a_flood_does_not_fill_the_memory() -> None:
    neighbours = met_beside(1)
    for number in range(2, 2 * KEPT):
        neighbours.heard(mac(number), 12.0)
    assert len(neighbours) == KEPT + 1
    assert neighbours.latest(2) == [mac(2 * KEPT - 2), mac(2 * KEPT - 1)]
    assert neighbours.heard(mac(1), 13.0)
    neighbours.met(10.9, AWAY_S)
    for number in range(2, 2 * KEPT):
        neighbours.heard(mac(number), 11.0)
        neighbours.met(11.6, AWAY_S)
    assert len(neighbours) == KEPT
