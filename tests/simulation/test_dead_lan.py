"""Detection of a dead or receive-dead LAN port, and how silence on such a port is judged."""

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, Timing

from .world import ALL_PATHS, World, active


@pytest.mark.parametrize("seed", range(8))
def test_passive_gateway_does_not_take_over_when_its_lan_recovers(seed: int) -> None:
    """The passive gateway reports the address as unseen until it has probed again."""
    world = World(seed, data=bool(seed % 2))
    world.form()
    world.run(seed * 0.037)
    world.lan_up["b"] = False
    world.run(2.6 + seed * 0.05)
    world.lan_up["b"] = True
    world.run(5)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("deaf_s", [2.4, 9.4, 15.0])
def test_passive_gateway_whose_port_receives_nothing_reports_no_peer_fault(world: World, deaf_s: float) -> None:
    world.lan.deaf = {"b"}
    world.run(deaf_s)
    world.lan.deaf = set()
    world.run(5)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 1, world.log


@pytest.mark.parametrize("seed", range(4))
def test_role_does_not_return_to_a_gateway_whose_port_receives_nothing(seed: int) -> None:
    world = World(seed)
    world.form()
    world.run(30)  # this gateway heard guests throughout, and no host answers for its own address
    world.lan.deaf = {"a"}
    world.run(0.3)
    world.fail_over("a")
    world.run(20)
    assert active(world) == ["b"], world.log
    assert len(world.terms) == 2, world.log


@pytest.mark.parametrize("after_s", [30, 4, 0])
def test_role_comes_back_if_the_lan_of_the_new_active_gateway_dies(world: World, after_s: float) -> None:
    world.fail_over("a")
    world.run(after_s)
    world.reset_measurements()
    world.lan_up["b"] = False
    world.run(30)
    assert active(world) == ["a"], world.log
    assert len(world.terms) == 3, world.log
    assert world.none_longest < 3, world.log


def test_failed_check_does_not_move_the_role_to_a_gateway_with_a_blocked_port(world: World) -> None:
    """The passive gateway cannot detect the fault itself, because its carrier is up."""
    world.lan_up["b"] = False
    world.run(3)
    world._send_event(world.machines["a"], events.HealthReport(Cause(CauseKind.SERVICE, 0), True))
    world.run(3)
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log
    world.lan_up["b"] = True
    world.run(5)
    assert active(world) == ["b"], world.log
    assert world.none_longest < 0.05, world.log


def test_passive_gateway_behind_a_blocking_port_does_not_displace_the_active(world: World) -> None:
    """Hard case ``blind_port``: spanning tree blocks the passive's port while all cables are cut."""
    world.set_carrier("b", "lan0", False)
    world.run(1)
    world.cut = {"sync", "backup"}
    world.lan_up["b"] = False
    world.set_carrier("b", "lan0", True)
    world.run(1.5)
    assert active(world) == ["a"], world.log
    assert world.machines["b"].core is not None
    assert world.machines["b"].core.phase.name == "WAITING"


def test_dead_lan_with_carrier_causes_a_failover(world: World) -> None:
    """Hard case ``dead_lan``: the active's switch port forwards nothing, its carrier stays."""
    world.lan_up["a"] = False
    world.run(4)
    assert active(world) == ["b"], world.log
    world.run(30)
    assert active(world) == ["b"]


@pytest.mark.parametrize("interval_s", [0.1, 0.2, 1.0])
def test_dead_lan_port_on_the_passive_gateway_causes_no_failover(interval_s: float) -> None:
    """The passive gateway stops hearing other hosts, while the active one still does (``dead_lan``)."""
    world = World(1, Timing(interval_s=interval_s, lease_s=max(2.0, 4 * interval_s)))
    world.form()
    world.reset_measurements()
    world.lan_up["b"] = False
    world.run(70)
    assert active(world) == ["a"], world.log
    assert world.none_longest == 0, world.log
    world.lan_up["b"] = True
    world.run(5)
    world.lan_up["a"] = False
    world.run(3 + 12 * interval_s)
    assert active(world) == ["b"], world.log


def test_dead_lan_without_other_hosts_causes_a_failover(world: World) -> None:
    """Neither gateway hears other hosts now. The passive one is trusted, because it heard them before."""
    world.strangers = False
    world.lan_up["a"] = False
    world.run(6)
    assert active(world) == ["b"], world.log


@pytest.mark.parametrize("name", ["lan_up", "deaf"])
def test_address_that_was_already_silent_does_not_prove_peer_failure(world: World, name: str) -> None:
    """The passive gateway's own port passes nothing, and then the cables fail, too."""
    if name == "lan_up":
        world.lan_up.update(b=False)
    else:
        world.lan.deaf.add("b")
    world.run(2)
    world.cut = ALL_PATHS
    world.run(world.timing.lease_s)
    assert active(world) == ["a"], world.log


def test_a_dead_active_gateway_whose_port_was_dead_before_is_replaced(world: World) -> None:
    """The passive gateway hears other hosts, so its own port is not the broken one."""
    world.lan_up.update(a=False)
    world.run(1.4)
    world.power_off("a", switched=True)
    world.run(0.3)
    assert active(world) == ["b"], world.log
