"""The kernel removes a dead agent's address as late as it can: the other gateway waits for that, and no longer."""

import pytest

from flask_hsmx_cluster.core.decision import bounds, events
from flask_hsmx_cluster.core.decision.model import MAX_RESTART_S, ArbiterUse, Timing

from .kernel import max_expiry_delay_s
from .scenarios import form_cluster, max_per_second
from .world import World

#: The configured lease, and the extended lease of a restart that never completes, s.
LEASES = [(2, 0), (14, 0), (30, 0), (2, 15), (2, 30), (2, 60)]


def end_active_agent(world: World, restart_s: int = 0, share: float = 1.0) -> float:
    """End the active agent, and return in how many seconds its address goes.

    :param share: of the kernel's longest delay.
    """
    machine = world.machines["a"]
    if restart_s:
        machine.send_event(events.RestartRequested(restart_s))
        world.run(0.1)
        assert machine.leased_for_s == restart_s
    world.kill("a")
    machine.delay_lease_expiry(share * max_expiry_delay_s(machine.leased_for_s))
    return machine.lease_until - world.now


def test_documented_expiry_delay_covers_every_lease_on_every_kernel() -> None:
    for lease_s in range(2, MAX_RESTART_S + 1):
        assert lease_s + max_expiry_delay_s(lease_s) <= bounds.addresses_gone_after_s(Timing(lease_s=lease_s))


@pytest.mark.parametrize("share", [0.73, 0.85, 1.0])
@pytest.mark.parametrize(("lease_s", "restart_s"), LEASES)
def test_late_lease_expiry_is_detected_at_once_with_few_probes(lease_s: int, restart_s: int, share: float) -> None:
    world = World(1, Timing(lease_s=lease_s))
    world.form()
    world.reset_measurements()
    world.run(end_active_agent(world, restart_s, share) + 1)
    assert world.serving() == ["b"], world.log
    assert world.both == 0, world.log
    site = bounds.Site(world.timing)
    steps = bounds.message_transit_delay(site), bounds.probing_delay_after_lease_expiry(site)
    assert world.none_longest <= sum(step.seconds for step in steps)
    assert max_per_second(world.machines["b"].asked) <= 22, "what the guide to the network code says"


@pytest.mark.parametrize(("lease_s", "restart_s"), LEASES)
def test_required_arbiter_prevents_split_brain_despite_a_late_expiry(lease_s: int, restart_s: int) -> None:
    """The active gateway is cut off from everything. Its last renewal comes just before its proof is too old."""
    world = form_cluster(ArbiterUse.REQUIRED, timing=Timing(lease_s=lease_s))
    machine = world.machines["a"]
    timing = world.timing
    if restart_s:
        end_active_agent(world, restart_s)
    world.reaches["a"] = False
    world.isolate(carriers=False)
    if machine.core is not None:
        world.run(machine.core.arbiter.echoed_at + timing.role_confirmation_validity_s - 0.001 - world.now)
        machine.perform([events.Renew()])
    world.run(end_active_agent(world) + 2)
    assert world.serving() == ["b"], world.log
    assert world.both == 0, world.log
