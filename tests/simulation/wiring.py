"""The switches and cables of the guests' network, and which of them pass frames."""

from dataclasses import dataclass, field
from enum import IntEnum


class Place(IntEnum):
    """Three switches in a row, and the cables between them. A switch may be a hypervisor's bridge."""

    LEFT = 0
    LEFT_CABLE = 1
    MIDDLE = 2
    RIGHT_CABLE = 3
    RIGHT = 4


@dataclass
class Wiring:
    """Where the gateways are plugged in, and what has fallen silent. By default, both share the middle switch."""

    gateways: dict[str, Place] = field(default_factory=lambda: {"a": Place.MIDDLE, "b": Place.MIDDLE})
    silent_rightwards: set[Place] = field(default_factory=set)
    silent_leftwards: set[Place] = field(default_factory=set)

    def silence(self, place: Place) -> None:
        self.silent_rightwards.add(place)
        self.silent_leftwards.add(place)

    def repair(self) -> None:
        self.silent_rightwards.clear()
        self.silent_leftwards.clear()

    def passes(self, source: Place, target: Place) -> bool:
        """Return whether a frame gets from one switch to another, or through a single one."""
        if source <= target:
            return not self.silent_rightwards or self.silent_rightwards.isdisjoint(range(source, target + 1))
        return not self.silent_leftwards or self.silent_leftwards.isdisjoint(range(target, source + 1))
