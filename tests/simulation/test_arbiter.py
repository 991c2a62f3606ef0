"""The arbiter's decisions, the behaviour while it is unreachable, and its lack of effect otherwise."""

import math
import random
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import events, tables
from flask_hsmx_cluster.core.decision.model import ArbiterReply, ArbiterUse, MessageType, Role, Timing
from tests.support.repeats import SEED_SHIFT, make_seed_params

from .arbiter import ArbiterWorld
from .scenarios import form_cluster
from .world import ALL_PATHS, World, active

ASKED = ArbiterUse.ASKED
REQUIRED = ArbiterUse.REQUIRED
USES = [ASKED, REQUIRED]


def test_arbiter_table_covers_every_case() -> None:
    for word in ArbiterReply:
        for required in (False, True):
            may = word is ArbiterReply.GRANTED or (word is ArbiterReply.SILENT and not required)
            assert tables.may_serve_alone(word, required) is may


@pytest.mark.parametrize("use", USES)
def test_connected_gateways_never_ask_the_arbiter(use: ArbiterUse) -> None:
    world = form_cluster(use)
    world.reaches = {"a": False, "b": False}
    world.cut = frozenset({"sync", "backup"})
    world.run(5)
    world.cut = frozenset()
    world._send_event(world.machines["a"], events.FailoverRequested(events.HandoverReason.REQUEST))
    world.run(20)
    assert active(world) == ["b"]
    assert world.questions == 0


@pytest.mark.parametrize("carriers", [False, True])
@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("seed", range(4))
def test_active_gateway_stays_the_only_one_in_a_partition(use: ArbiterUse, carriers: bool, seed: int) -> None:
    world = form_cluster(use, seed)
    world.run(seed * 0.023)
    world.isolate(carriers)
    world.run(30)
    assert active(world) == ["a"]
    assert world.both == 0 == world.none_longest
    assert ("b", ArbiterReply.DENIED) in world.asked
    assert ("b", ArbiterReply.GRANTED) not in world.asked
    world.heal()
    world.run(10)
    assert active(world) == ["a"]
    assert world.both == 0


@pytest.mark.parametrize("use", USES)
def test_peer_takes_over_from_a_dead_gateway_when_an_arbiter_is_used(use: ArbiterUse) -> None:
    world = form_cluster(use)
    world.power_off("a")
    world.run(8)
    assert active(world) == ["b"]
    assert world.both == 0
    if use is ASKED:
        assert world.none_longest < 0.2
    else:
        assert (
            world.timing.unconfirmed_addresses_gone_after_s
            < world.none_longest + 0.2
            < world.timing.unconfirmed_addresses_gone_after_s + 0.5
        )


@pytest.mark.parametrize("interval_s", [0.2, 0.5, 1.0])
def test_takeover_using_an_earlier_arbiter_grant_is_not_mistaken_for_a_stall(interval_s: float) -> None:
    """A grant stays valid after its renewal is due, so claiming with it does not count as a stall."""
    timing = Timing(interval_s=interval_s, lease_s=max(2.0, 4 * interval_s))
    for seed in range(4):
        world = form_cluster(REQUIRED, seed, timing=timing)
        world.run(seed * interval_s / 4)
        world.power_off("a")
        world.run(timing.unconfirmed_addresses_gone_after_s + 2)
        assert active(world) == ["b"]
        assert len(world.machines["b"].terms) == 1
        assert not any(note.kind == "late" for note in world.machines["b"].notes)


def test_unreachable_optional_arbiter_only_delays_a_takeover() -> None:
    world = form_cluster(ASKED)
    world.reaches["b"] = False
    world.power_off("a")
    world.run(5)
    assert active(world) == ["b"]
    assert 1.0 < world.none_longest < 1.3


def test_nobody_takes_over_while_a_required_arbiter_is_unreachable() -> None:
    world = form_cluster(REQUIRED)
    world.reaches = {"a": False, "b": False}
    world.power_off("b")
    world.run(10)
    assert active(world) == []
    assert any("nor the arbiter confirmed" in note.text for note in world.machines["a"].notes)
    world.reaches["a"] = True
    world.run(5)
    assert active(world) == ["a"]


def test_partition_without_the_arbiter_gives_two_actives_unless_it_is_required() -> None:
    for use, left in ((ASKED, ["a", "b"]), (REQUIRED, [])):
        world = form_cluster(use)
        world.reaches = {"a": False, "b": False}
        world.isolate()
        world.run(20)
        assert active(world) == left
        world.heal()
        world.run(10)
        assert len(active(world)) == 1


@pytest.mark.parametrize("frozen", [False, True])
def test_isolated_active_gateway_releases_before_the_peer_claims(frozen: bool) -> None:
    for seed in range(4):
        world = form_cluster(REQUIRED, seed)
        world.run(seed * 0.11)
        world.reaches["a"] = False
        world.isolate()
        if frozen:
            world.freeze("a")
        world.run(12)
        assert world.serving() == ["b"]
        assert world.both == 0
        world.thaw("a")
        world.run(3)
        assert active(world) == ["b"]


def test_gateway_that_loses_the_arbiter_is_replaced_when_its_grant_expires() -> None:
    for use, left in ((ASKED, ["a", "b"]), (REQUIRED, ["b"])):
        world = form_cluster(use)
        world.isolate()
        world.run(20)
        world.reaches["a"] = False
        world.run(15)
        assert active(world) == left
        if use is REQUIRED:
            assert world.both == 0
        world.reaches["a"] = True
        world.run(2)
        assert active(world) == ["b"]


@pytest.mark.parametrize("use", USES)
def test_gateway_that_dies_in_a_partition_is_replaced_when_its_grant_expires(use: ArbiterUse) -> None:
    world = form_cluster(use)
    world.isolate()
    world.run(10)
    world.power_off("a")
    world.run(9)
    assert active(world) == ["b"]
    assert world.both == 0
    assert world.none_longest < math.ceil(world.timing.unconfirmed_addresses_gone_after_s) + 2 + 2


@pytest.mark.parametrize("use", USES)
def test_lossy_network_causes_no_failover_and_leaves_no_arbiter_grant_behind(use: ArbiterUse) -> None:
    world = form_cluster(use)
    world.loss = 0.3
    world.run(30)
    assert active(world) == ["a"]
    assert world.both == 0 == world.none_longest
    world.loss = 0.0
    world.run(1)
    assert not world.owner  # a gateway that dies now leaves no grant to wait for


def test_late_denial_by_the_arbiter_makes_the_gateway_release_its_addresses_at_once() -> None:
    world = form_cluster(ASKED)
    world.reaches["a"] = False  # the first request to the arbiter is lost
    world.isolate()
    world.run(0.4)
    assert active(world) == ["a", "b"]
    world.reaches["a"] = True
    world.run(1.5)
    assert active(world) == ["b"]
    assert world.both < 1.3


@pytest.mark.parametrize("deaf", ["a", "b"])
@pytest.mark.parametrize("use", USES)
def test_one_way_cut_leaves_one_active_gateway(use: ArbiterUse, deaf: str) -> None:
    world = form_cluster(use)
    talker = "b" if deaf == "a" else "a"
    world.cut = frozenset(f"{path}:{talker}" for path in ALL_PATHS)
    if deaf == "b":
        world.lan.connects_gateways = lambda: False  # type: ignore[method-assign]
        world.cut = frozenset({*world.cut, "service", "lan0 (Ethernet)"})
    world.run(15)
    assert active(world) == ["a"]
    assert world.both == 0 == world.none_longest


def test_arbiter_grant_is_given_back_when_the_peer_is_heard_again() -> None:
    world = form_cluster(ASKED)
    world.delay_s = 0.05
    world.isolate(carriers=False)
    world.reaches["a"] = False
    while ("b", ArbiterReply.GRANTED) not in world.asked:
        world.run(0.001)
    world.heal()  # the arbiter's reply is in transit
    world.reaches["a"] = True
    world.run(1)
    assert active(world) == ["a"]
    assert world.owner != "b"
    world.isolate(carriers=False)
    world.run(5)
    assert active(world) == ["a"]
    assert world.both == 0


def test_reply_to_an_earlier_request_is_ignored() -> None:
    world = form_cluster(ASKED)
    core = world.machines["b"].core
    assert core is not None
    world._send_event(world.machines["b"], events.ArbiterAnswered(0, ArbiterReply.GRANTED, world.now))
    assert core.arbiter.verdict() is None
    assert core.role is Role.PASSIVE


def test_boot_in_a_partition_leaves_one_active_gateway() -> None:
    for use in USES:
        for seed in range(6):
            world = ArbiterWorld(use, seed)
            world.isolate()
            world.start("a")
            world.run(seed * 0.01)
            world.start("b")
            world.run(15)
            assert len(active(world)) == 1
            assert world.both == 0


def test_with_a_required_arbiter_a_restarted_agent_resumes_only_if_its_role_is_confirmed() -> None:
    world = form_cluster(REQUIRED)
    world.kill("a")
    world.run(0.3)
    world.start("a", machine_boot=False)
    world.run(3)
    assert active(world) == ["a"]  # the peer echoes our heartbeats
    world.reaches["a"] = False
    world.isolate()
    world.kill("a")
    world.run(0.3)
    world.start("a", machine_boot=False)
    world.run(10)
    assert active(world) == ["b"]
    assert world.both == 0


@pytest.mark.parametrize("silent_s", [1.01, 1.3, 1.65])
@pytest.mark.parametrize("data", [False, True])
def test_unconfirmed_restart_extends_no_lease_if_the_arbiter_is_required(silent_s: float, data: bool) -> None:
    """The last confirmation lets the gateway renew its usual lease for another second."""
    world = form_cluster(REQUIRED, data=data)
    world.reaches["a"] = False
    world.isolate(carriers=False)
    machine = world.machines["a"]
    world.run(silent_s)
    until = machine.lease_until
    world._send_event(machine, events.RestartRequested(15.0))
    world.run(0.4)
    assert machine.lease_until <= until, world.log
    assert not machine.handovers[-1].ok, world.log
    world.run(15)
    assert active(world) == ["b"], world.log
    assert world.both == 0, world.log


def test_lease_renewal_is_undone_if_the_required_arbiter_confirmation_has_expired() -> None:
    """The agent stalls between deciding to renew and telling the kernel, and again after that turn."""
    world = form_cluster(REQUIRED)
    machine = world.machines["a"]
    leases = machine.lease_address
    world.run(machine.leased_at + world.timing.renew_s + 0.05 - world.now)
    world.reaches["a"] = False
    world.isolate(carriers=False)

    def late(address: str, lease_s: float) -> None:
        machine.stand_still(1.45)
        leases(address, lease_s)
        world.freeze("a")

    machine.lease_address = late  # type: ignore[method-assign]
    world.run(12)
    assert machine.frozen
    assert world.serving() == ["b"]
    assert world.both == 0


def test_commits_stay_synchronous_until_the_arbiter_allows_serving_alone() -> None:
    world = form_cluster(ASKED, data=True)
    database = world.machines["a"].database
    world.follow("a", True)
    world.run(0.2)
    assert database.synchronous
    world.reaches["a"] = False
    world.isolate(carriers=False)
    world.run(0.8)  # without an arbiter, commits continue after 0.4 s
    assert database.synchronous
    world.run(1)
    assert not database.synchronous


@pytest.mark.parametrize("seed", make_seed_params(4, range(12)))
def test_required_arbiter_prevents_split_brain_under_random_faults(seed: int) -> None:
    world = form_cluster(REQUIRED, seed)
    dice = random.Random(seed + SEED_SHIFT)
    for _ in range(25):
        _inject_fault(world, dice)
        world.run(dice.choice([0.05, 0.3, 1.0, 4.0]))
    assert world.both <= 0.01, world.log[-20:]
    _repair_fault(world)
    world.run(40)
    assert len(active(world)) == 1


def _inject_fault(world: ArbiterWorld, dice: random.Random) -> None:
    name = dice.choice("ab")
    machine = world.machines[name]
    match dice.randrange(9):
        case 0:
            world.isolate(dice.random() < 0.5)
        case 1:
            world.heal()
        case 2 | 3:
            world.reaches[name] = not world.reaches[name]
        case 4 if machine.core is not None:
            world.kill(name)
        case 5 if machine.powered and machine.core is None:
            world.start(name, machine_boot=False)
        case 6:
            world.freeze(name)
        case 7:
            world.thaw(name)
        case 8:
            world.power_off(name) if machine.powered else world.power_on(name)


def _repair_fault(world: ArbiterWorld) -> None:
    world.heal()
    world.reaches = {"a": True, "b": True}
    for name, machine in world.machines.items():
        world.thaw(name)
        if not machine.powered:
            world.power_on(name)
        elif machine.core is None:
            world.start(name, machine_boot=False)


class NullArbiter:
    """A replacement for the core's arbiter logic that does nothing."""

    use = ArbiterUse.NONE
    word = None

    def __init__(self, *_: Any) -> None:
        pass

    def deadline(self) -> float:
        return float("inf")

    def may_serve(self) -> bool:
        return True

    is_role_secure = is_role_confirmed = may_serve

    def is_renewal_too_late(self) -> bool:
        return False

    def earliest_claim_at(self) -> float:
        return float("-inf")

    def describe_reply(self) -> tuple[str, ...]:
        return ()

    def nothing(self, *_: Any) -> None:
        pass

    step = leave = on_heartbeat = on_carrier_lost = forget_peer = on_settings_applied = nothing


@pytest.mark.parametrize("seed", range(3))
def test_arbiter_code_has_no_effect_without_an_arbiter(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def trace() -> list[str]:
        lines: list[str] = []

        class Traced(ArbiterWorld):
            def record_effects(self, machine: Any, effects: list[events.Effect]) -> None:
                lines.extend(f"{self.now:.6f} {machine.name} {effect}" for effect in effects)
                super().record_effects(machine, effects)

        world = Traced(ArbiterUse.NONE, seed)
        dice = random.Random(seed + SEED_SHIFT)
        world.form()
        for _ in range(20):
            _inject_fault(world, dice)
            world.run(dice.choice([0.05, 0.3, 2.0]))
        return lines

    with_code = trace()
    monkeypatch.setattr("flask_hsmx_cluster.core.decision.core.Arbiter", NullArbiter)
    assert with_code == trace()
    assert any("Claim(" in line for line in with_code)


def test_heartbeats_report_the_arbiter_mode() -> None:
    for use in ArbiterUse:
        world: World = ArbiterWorld(use)
        world.form()
        peer = world.machines["a"].core.peer  # type: ignore[union-attr]
        assert peer is not None
        assert (peer.kind, peer.arbiter) == (MessageType.BEAT, use)
