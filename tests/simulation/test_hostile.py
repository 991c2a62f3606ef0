"""Replayed, forged and flooded heartbeats cause no failover, and do not count as a sign of life."""

import hmac
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.model import Heartbeat, MessageType, Role, Term
from flask_hsmx_cluster.core.heartbeat.datagram import Codec, DropReason, path_identifier_byte

from .wires import SOCKET_HOLDS
from .world import ALL_PATHS, PATHS, World, active

#: Paths that a guest can reach; the others are cables between the two.
OF_GUESTS = frozenset({"service", "lan0 (Ethernet)"})
#: Interval between bursts of hostile datagrams, s, and the size of a burst.
INTERVAL_S = 0.005
AT_ONCE = 5

#: Datagrams by the path and the gateway that sent them.
Recording = dict[tuple[str, str], list[bytes]]
Shot = tuple[str, str, bytes]


def record_datagrams(world: World, seconds: float, fail_over: str = "") -> Recording:
    """Return the datagrams that both gateways send during a period that includes a failover."""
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


def build_replays(recording: Recording, paths: frozenset[str] = ALL_PATHS) -> list[Shot]:
    """Return path, target and datagram of each replay: on its own path, on another, and back to its sender."""
    shots = []
    for (path, sender), datagrams in recording.items():
        victim = "b" if sender == "a" else "a"
        another = "service" if path != "service" else "lan0 (Ethernet)"
        for data in datagrams:
            shots += [(path, victim, data), (another, victim, data), (path, sender, data)]
    return [shot for shot in shots if shot[0] in paths]


def build_forgeries(world: World, recording: Recording) -> list[Shot]:
    """Return datagrams forged without the key, both from genuine datagrams and from scratch."""
    dice = world.dice
    shots = []
    for path, victim, data in build_replays(recording):
        unsigned = bytearray(data[:-32])
        # A sequence number that has not been used yet.
        unsigned[36:44] = dice.randrange(2**62, 2**63).to_bytes(8, "big")
        wrong = hmac.digest(dice.randbytes(32), bytes(unsigned), "sha256")
        for datagram in (
            bytes(unsigned) + wrong,
            bytes(unsigned) + data[-32:],
            data[: dice.randrange(1, len(data))],
            data[:4] + dice.randbytes(len(data) - 4),
            dice.randbytes(dice.randrange(1, 1400)),
            data + b"\0",
        ):
            shots.append((path, victim, datagram))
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
            shots += [
                (path.name, victim, strange.encode(beat, path_identifier_byte(path.kind), world.now)) for path in PATHS
            ]
    return shots


def send_repeatedly(world: World, shots: list[Shot], seconds: float, at_once: int = AT_ONCE) -> None:
    """Send these datagrams repeatedly for a while."""
    until = world.now + seconds
    magazine = _repeat_forever(world, shots)

    def send_batch() -> None:
        if world.now < until:
            for _ in range(at_once):
                path, victim, data = next(magazine)
                world.machines[victim].receive_datagram(path, data)
            world.at(INTERVAL_S, send_batch)

    world.at(0.0, send_batch)


def _repeat_forever(world: World, shots: list[Shot]) -> Iterator[Shot]:
    while True:
        yield from world.dice.sample(shots, len(shots))


def get_drop_counters(world: World) -> Counter[str]:
    totals: Counter[str] = Counter()
    for machine in world.machines.values():
        assert machine.runtime is not None
        totals += machine.runtime.codec.counters
    return totals


def assert_refused_without_failover(world: World, shots: list[Shot]) -> Counter[str]:
    """Send the datagrams, assert that A stays active, and return the counts of rejections."""
    terms = list(world.terms)
    before = get_drop_counters(world)
    send_repeatedly(world, shots, 10)
    world.run(12)
    assert active(world) == world.holders() == ["a"], world.log
    assert world.terms == terms, world.log
    assert world.both == world.none_longest == 0
    return get_drop_counters(world) - before


def test_replayed_heartbeats_of_an_earlier_term_cause_no_failover(world: World) -> None:
    """The replayed messages are correctly signed, and come from a real handover from A to B."""
    shots = build_replays(record_datagrams(world, 2, fail_over="a"))
    assert active(world) == ["b"]
    world.fail_over("b")
    world.run(2)
    assert active(world) == ["a"]
    world.reset_measurements()
    refused = assert_refused_without_failover(world, shots)
    assert refused[DropReason.REPLAY.value] > 1000
    assert refused[DropReason.STRANGER.value] > 1000


@pytest.mark.parametrize("paths", [OF_GUESTS, ALL_PATHS], ids=["guests", "all"])
def test_replayed_heartbeats_of_earlier_agent_runs_do_not_prevent_peer_contact(
    world: World, paths: frozenset[str]
) -> None:
    """Both agents have restarted since the recording, and each challenges unknown senders."""
    shots = build_replays(record_datagrams(world, 2), paths)
    world.fail_over("a")
    world.run(2)
    for name in "ab":
        world.power_off(name)
        world.run(1)
    for name in "ab":
        world.power_on(name)
    world.reset_measurements()
    send_repeatedly(world, shots, 10)
    world.run(10)
    assert len(active(world)) == 1, world.log
    assert world.holders() == active(world), world.log
    assert world.both == 0, world.log
    assert get_drop_counters(world)[DropReason.UNPROVEN.value] > 100
    terms = list(world.terms)
    world.run(5)
    assert world.terms == terms
    assert world.both == 0


def test_replayed_heartbeats_of_the_dead_active_gateway_do_not_delay_the_takeover(world: World) -> None:
    heard = record_datagrams(world, 2)
    shots = [shot for shot in build_replays(heard) if shot[1] == "b"]
    world.power_off("a", switched=True)
    send_repeatedly(world, shots, 5)
    world.run(0.4)
    assert active(world) == world.holders() == ["b"], world.log
    assert world.none_longest < 0.3, world.log
    world.run(5)
    assert active(world) == ["b"]
    assert world.both == 0


@pytest.mark.parametrize("elicits", [False, True])
def test_delayed_heartbeats_of_a_dead_gateway_do_not_delay_the_takeover(world: World, elicits: bool) -> None:
    """A guest intercepts heartbeats, and delivers them after their sender has died.

    :param elicits: the guest also replays an old datagram of the peer, which the active gateway answers each time.
    """
    old = []
    if elicits:
        old = record_datagrams(world, 1)["service", "b"]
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
            world.machines["a"].receive_datagram("service", old[0])
        world.run(0.0025 if elicits else 5)
    wire.tap = None
    world.reset_measurements()
    world.power_off("a", switched=True)
    assert len(kept) > (400 if elicits else 20)
    for datagram in kept:
        world.machines["b"].receive_datagram("service", datagram)
        world.run(0.09)
        if world.holders():
            break
    assert active(world) == world.holders() == ["b"], world.log
    assert world.none_longest < (1.5 if elicits else 0.4), world.log


def test_forged_datagrams_cause_no_failover(world: World) -> None:
    shots = build_forgeries(world, record_datagrams(world, 0.5))
    refused = assert_refused_without_failover(world, shots)
    assert refused[DropReason.BAD_SIGNATURE.value] > 1000
    assert refused[DropReason.MALFORMED.value] > 1000


def test_flood_on_the_guest_network_causes_no_failover(world: World) -> None:
    """The flood overflows the sockets, so heartbeats on that network are lost. The direct cables suffice."""
    heard = record_datagrams(world, 1)
    shots = [shot for shot in build_replays(heard) + build_forgeries(world, heard) if shot[0] in OF_GUESTS]
    terms = list(world.terms)
    send_repeatedly(world, shots, 0.4, at_once=6 * SOCKET_HOLDS)
    world.run(3)
    assert active(world) == world.holders() == ["a"], world.log
    assert world.terms == terms, world.log
    assert world.both == world.none_longest == 0
