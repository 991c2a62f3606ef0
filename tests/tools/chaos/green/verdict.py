"""Judges an episode by what was observed in it. Nothing here touches a lab."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal

Side = Literal["active", "passive"]
Wan = Literal["shared", "own"]
Stream = Literal["sale", "accounting", "file"]

#: What a gateway says besides its alarms.
NOT_READY = "(not ready)"
NO_ANSWER = "(no answer)"
#: Alarms that a busy machine causes. No kind of change loses single heartbeats.
_BUSY = ("loss_",)
#: What a machine causes that stands still for longer than the gateways wait for each other.
_STALLED = ("path_", "hold", "degraded", NOT_READY, NO_ANSWER)


class Outcome(enum.Enum):
    GREEN = "green and true"
    FAILED_OVER = "failed over"
    WARNED = "warned"
    FALSE_GREEN = "FALSE GREEN"
    FALSE_ALARM = "ALARM WITHOUT CAUSE"
    NOT_RECOVERED = "NOT GREEN AFTER THE UNDO"
    NOT_JUDGED = "NOT JUDGED"


VIOLATIONS = (Outcome.FALSE_GREEN, Outcome.FALSE_ALARM, Outcome.NOT_RECOVERED, Outcome.NOT_JUDGED)


@dataclass(frozen=True)
class Episode:
    """One change to one gateway of a green pair."""

    number: int
    kind: str
    side: Side
    wan: Wan


@dataclass
class Observation:
    """What the judge saw in an episode.

    :param green: both gateways were ready and had no alarm when the watch ended.
    :param watched_s: from the change to the end of the watch.
    :param warnings: what the gateways said when the watch ended.
    :param alarms: every alarm during the watch, except those in ``load``.
    :param load: what the loaded machine caused.
    :param unready_polls: how often a gateway was not ready during the watch.
    :param moved: the virtual IP moved during the watch.
    :param damage: what guests or data suffered, before or after the power-off.
    :param damage_after_undo: the same, when the pair was green again.
    :param unrecovered: what the gateways still said long after the undo.
    :param error: why the episode did not come to its end.
    """

    episode: Episode
    harmless: bool
    green: bool = False
    watched_s: float = 0.0
    warnings: list[str] = field(default_factory=list)
    alarms: list[str] = field(default_factory=list)
    load: list[str] = field(default_factory=list)
    unready_polls: int = 0
    moved: bool = False
    damage: list[str] = field(default_factory=list)
    damage_after_undo: list[str] = field(default_factory=list)
    unrecovered: list[str] = field(default_factory=list)
    error: str = ""
    took_s: float = 0.0


@dataclass(frozen=True)
class Write:
    """A row or file that a gateway acknowledged, at a time of the monotonic clock."""

    stream: Stream
    name: str
    gateway: str
    at: float
    mode: int = 0o664


def judge(observation: Observation) -> list[Outcome]:
    """Return an episode's violations, or else its one good outcome."""
    broken = {
        Outcome.FALSE_GREEN: (observation.green and observation.damage) or observation.damage_after_undo,
        Outcome.FALSE_ALARM: observation.harmless and (observation.alarms or observation.warnings or observation.moved),
        Outcome.NOT_RECOVERED: observation.unrecovered,
        Outcome.NOT_JUDGED: observation.error,
    }
    if violations := [outcome for outcome, evidence in broken.items() if evidence]:
        return violations
    if observation.moved:
        return [Outcome.FAILED_OVER]
    return [Outcome.GREEN if observation.green else Outcome.WARNED]


def is_violation(observation: Observation) -> bool:
    return judge(observation)[0] in VIOLATIONS


def caused_by_load(key: str, stalled: bool) -> bool:
    """Return whether the machine's load explains a warning.

    :param stalled: the machine has just stood still, or is overloaded.
    """
    key = key.removeprefix("peer_")
    return key.startswith(_BUSY) or (stalled and (key == "peer" or key.startswith(_STALLED)))


def promised(writes: Iterable[Write], moves: Sequence[float], grace_s: float) -> list[Write]:
    """Return the writes that must survive: every sale, and the other writes unless a move came within the grace.

    :param moves: when the virtual IP was seen on another gateway, or the active gateway lost power.
    """
    return [
        write
        for write in writes
        if write.stream == "sale" or not any(write.at - 1 < move < write.at + grace_s for move in moves)
    ]
