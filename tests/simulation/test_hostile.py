"""Heartbeats that are replayed, forged and flooded: nobody's role moves, and a recording is no sign of life."""

from __future__ import annotations

import hmac
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.model import Heartbeat, MessageType, Role, Term
from flask_hsmx_cluster.core.heartbeat.datagram import Codec, DropReason, path_tag

from .wires import SOCKET_HOLDS
from .world import ALL_PATHS, PATHS, World, active

#: Paths that a guest can reach; the others are cables between the two.
OF_GUESTS = frozenset({"service", "lan0 (Ethernet)"})
#: How often somebody sends, s, and how many at a time.
INTERVAL_S = 0.005
AT_ONCE = 5

#: Datagrams by the path and the gateway that sent them.
Recording = dict[tuple[str, str], list[bytes]]
Shot = tuple[str, str, bytes]


def record(world: World, seconds: float, fail_over: str = "") -> Recording:
    """Return what both gateways send meanwhile, with a fail-over from one of them among it."""
    recording: Recording = {where: [] for where in world.wires}
    for where, wire in world.wires.items():
        wire.tap = recording[where].append
    if fail_over:
        world.fail_over(fail_over)
    world.run(seconds)
    for wire in world.wires.values():
        wire.tap = None
    assert all(recording.values())
    return recording


def replayed(recording: Recording, paths: frozenset[str] = ALL_PATHS) -> list[Shot]:
    """Return path, victim and datagram of a recording: on its own path, on another one, and thrown back."""
    shots = []
    for (path, sender), datagrams in recording.items():
        victim = "b" if sender == "a" else "a"
        another = "service" if path != "service" else "lan0 (Ethernet)"
        for data in datagrams:
            shots += [(path, victim, data), (another, victim, data), (path, sender, data)]
    return [shot for shot in shots if shot[0] in paths]


def forged(world: World, recording: Recording) -> list[Shot]:
    """Return what somebody makes who has no key, from genuine datagrams and from nothing."""
    dice = world.dice
    shots = []
    for path, victim, data in replayed(recording):
        unsigned = bytearray(data[:-32])
        unsigned[36:44] = dice.randrange(2**62, 2**63).to_bytes(8, "big")  # a counter of the future
        wrong = hmac.digest(dice.randbytes(32), bytes(unsigned), "sha256")
        for one in (
            bytes(unsigned) + wrong,
            bytes(unsigned) + data[-32:],
            data[: dice.randrange(1, len(data))],
            data[:4] + dice.randbytes(len(data) - 4),
            dice.randbytes(dice.randrange(1, 1400)),
            data + b"\0",
        ):
            shots.append((path, victim, one))
    for victim, sender in ("ab", "ba"):
        strange = Codec(
            b"simulate",
            bytes.fromhex(sender * 32),
            bytes.fromhex(victim * 32),
            {1: b"\7" * 32},
            1,
            world.draw(),
            SimpleNamespace(draw=world.draw),  # type: ignore[arg-type]
        )
        for role, kind in (
            (Role.ACTIVE, MessageType.BEAT),
            (Role.PASSIVE, MessageType.GRANT),
            (Role.PASSIVE, MessageType.BYE),
        ):
            beat = Heartbeat(kind, role, Term(2**40, sender * 32), served=True)
            shots += [(path.name, victim, strange.encode(beat, path_tag(path.kind), world.now)) for path in PATHS]
    return shots


def fire(world: World, shots: list[Shot], seconds: float, at_once: int = AT_ONCE) -> None:
    """Have somebody send these again and again for a while."""
    until = world.now + seconds
    magazine = _endless(world, shots)

    def volley() -> None:
        if world.now < until:
            for _ in range(at_once):
                path, victim, data = next(magazine)
                world.machines[victim].arrives(path, data)
            world.at(INTERVAL_S, volley)

    world.at(0.0, volley)


def _endless(world: World, shots: list[Shot]) -> Iterator[Shot]:
    while True:
        yield from world.dice.sample(shots, len(shots))


def counters(world: World) -> Counter[str]:
    totals: Counter[str] = Counter()
    for machine in world.machines.values():
        assert machine.runtime is not None
        totals += machine.runtime.codec.counters
    return totals


def refused_without_a_move(world: World, shots: list[Shot]) -> Counter[str]:
    """Fire at a pair whose active gateway is A, see that nothing moves, and return what was refused."""
    terms = list(world.terms)
    before = counters(world)
    fire(world, shots, 10)
    world.run(12)
    assert active(world) == world.holders() == ["a"], world.log
    assert world.terms == terms, world.log
    assert world.both == world.none_longest == 0
    return counters(world) - before


def test_replay_of_an_earlier_term_causes_no_failover(world: World) -> None:
    """Signed by both, and true once: A handed over to B then, and let go of the address."""
    shots = replayed(record(world, 2, fail_over="a"))
    assert active(world) == ["b"]
    world.fail_over("b")
    world.run(2)
    assert active(world) == ["a"]
    world.reset_measurements()
    refused = refused_without_a_move(world, shots)
    assert refused[DropReason.REPLAY.value] > 1000
    assert refused[DropReason.STRANGER.value] > 1000


@pytest.mark.parametrize("paths", [OF_GUESTS, ALL_PATHS], ids=["guests", "all"])
def test_replay_of_earlier_agents_does_not_prevent_contact(world: World, paths: frozenset[str]) -> None:
    """Both agents have started anew since; each asks who is unknown to answer a number that it drew itself."""
    shots = replayed(record(world, 2), paths)
    world.fail_over("a")
    world.run(2)
    for name in "ab":
        world.power_off(name)
        world.run(1)
    for name in "ab":
        world.power_on(name)
    world.reset_measurements()
    fire(world, shots, 10)
    world.run(10)
    assert len(active(world)) == 1, world.log
    assert world.holders() == active(world), world.log
    assert world.both == 0, world.log
    assert counters(world)[DropReason.UNPROVEN.value] > 100
    terms = list(world.terms)
    world.run(5)
    assert world.terms == terms
    assert world.both == 0


def test_replay_of_the_dead_active_does_not_delay_the_takeover(world: World) -> None:
    heard = record(world, 2)
    shots = [shot for shot in replayed(heard) if shot[1] == "b"]
    world.power_off("a", switched=True)
    fire(world, shots, 5)
    world.run(0.4)
    assert active(world) == world.holders() == ["b"], world.log
    assert world.none_longest < 0.3, world.log
    world.run(5)
    assert active(world) == ["b"]
    assert world.both == 0


@pytest.mark.parametrize("elicits", [False, True])
def test_withheld_heartbeats_of_the_dead_active_delay_no_take_over(world: World, elicits: bool) -> None:
    """A guest who had them pass through his machine kept them, and hands them out once their sender is dead.

    :param elicits: he has an old datagram of the other gateway's, which the active one answers each time.
    """
    old = []
    if elicits:
        old = record(world, 1)["service", "b"]
        world.kill("b")
        world.run(1)
        world.start("b", machine_boot=False)
        world.run(6)
    kept: list[bytes] = []
    wire = world.wires["service", "a"]
    wire.tap = kept.append
    wire.cut = True
    for _ in range(2000 if elicits else 1):
        if elicits:
            world.machines["a"].arrives("service", old[0])
        world.run(0.0025 if elicits else 5)
    wire.tap = None
    world.reset_measurements()
    world.power_off("a", switched=True)
    assert len(kept) > (400 if elicits else 20)
    for datagram in kept:
        world.machines["b"].arrives("service", datagram)
        world.run(0.09)
        if world.holders():
            break
    assert active(world) == world.holders() == ["b"], world.log
    assert world.none_longest < (1.5 if elicits else 0.4), world.log


def test_forged_datagrams_cause_no_failover(world: World) -> None:
    shots = forged(world, record(world, 0.5))
    refused = refused_without_a_move(world, shots)
    assert refused[DropReason.BAD_SIGNATURE.value] > 1000
    assert refused[DropReason.MALFORMED.value] > 1000


def test_flood_on_the_guest_network_causes_no_failover(world: World) -> None:
    """More at once than a socket keeps: what the gateways say to each other there is lost, and the cables suffice."""
    heard = record(world, 1)
    shots = [shot for shot in replayed(heard) + forged(world, heard) if shot[0] in OF_GUESTS]
    terms = list(world.terms)
    fire(world, shots, 0.4, at_once=6 * SOCKET_HOLDS)
    world.run(3)
    assert active(world) == world.holders() == ["a"], world.log
    assert world.terms == terms, world.log
    assert world.both == world.none_longest == 0
