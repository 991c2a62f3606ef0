"""The alarms of a gateway's membership, and how old alarms are; those of its parts are raised where they are seen."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from typing import Any

from ..errors import ClusterError, Replaced
from ..settings.revisions import Heads

#: Key, severity, text, remedy.
Alarm = tuple[str, str, str, str]


def of_membership(
    heads: Heads | None, not_in_force: ClusterError | None, unfit: ClusterError | None, foreign: bool, joining: bool
) -> Iterator[Alarm]:
    """Yield what keeps this gateway from being a whole member of its cluster.

    :param not_in_force: why its settings are not in force, if they are not.
    :param unfit: why one of the two cannot take over the other one's settings.
    :param foreign: the node store is another machine's.
    :param joining: it has asked to join, and waits for the last answer.
    """
    if isinstance(not_in_force, Replaced):
        yield "replaced", "critical", not_in_force.message, not_in_force.remedy
    elif not_in_force is not None:
        yield (
            "settings_not_in_force", "critical",
            f"The cluster settings are not in force on this gateway: {not_in_force.message}",
            f"{not_in_force.remedy} It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip
    if unfit is not None:
        yield (
            "settings_unfit", "critical",
            f"The two gateways have different settings, since the latest do not fit one of them. {unfit.message}",
            f"{unfit.remedy} Or change the settings. It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip
    if foreign:
        yield (
            "foreign_machine", "critical",
            "The node store was written on another machine: this gateway stays out of the cluster.",
            "A copied disk? Join the cluster anew on the copy; the original is not concerned. If only this machine's "
            "network cards are late, it takes its place as soon as one is there.",
        )  # fmt: skip
    if heads is not None and heads.conflict is not None:
        yield (
            "settings_conflict", "warning",
            "Both gateways were edited while they could not reach each other.",
            "Choose one of the two settings on the settings page, or see `flask cluster settings`.",
        )  # fmt: skip
    if joining:
        yield (
            "joining", "warning",
            "The other gateway's last answer is missing: it is not sure whether this one has joined.",
            "It is asked again by itself; see whether it can be reached. If it is gone for good, give up: `flask "
            "cluster leave --force`, or on the settings page.",
        )  # fmt: skip


def of_delivery(undelivered: ClusterError | None) -> Iterator[Alarm]:
    """Yield that the latest settings do not reach one of the two gateways, and why."""
    if undelivered is not None:
        yield (
            "settings_undelivered", "critical", undelivered.message,
            f"{undelivered.remedy} It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip


class Ages:
    """Knows since when alarms last whose sources only say what is wrong at present. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._since: dict[str, float] = {}

    def shown(self, found: Sequence[Alarm], now: float) -> list[dict[str, Any]]:
        """Take all such alarms that there are, and return them as the verb ``status`` shows them.

        :param now: boot time, s.
        """
        with self._lock:
            self._since = {key: self._since.get(key, now) for key, *_ in found}
            return [as_dict(alarm, self.of(alarm[0], now)) for alarm in found]

    def of(self, key: str, now: float) -> float:
        """Return for how long an alarm has been there, s; 0 if it is new."""
        return max(0.0, now - self._since.get(key, now))


def as_dict(alarm: Alarm, since_s: float) -> dict[str, Any]:
    """Return an alarm as the verb ``status`` shows it."""
    return {**dict(zip(("key", "severity", "text", "remedy"), alarm, strict=True)), "since_s": round(since_s, 1)}
