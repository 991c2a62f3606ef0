"""The alarms of a gateway's membership, and how old alarms are; those of its parts are raised where they are seen."""

from __future__ import annotations

from collections.abc import Iterator

from ..alarms import Alarm
from ..errors import ClusterError, Replaced
from ..settings.revisions import Heads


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
        yield Alarm("replaced", "critical", not_in_force.message, not_in_force.remedy)
    elif not_in_force is not None:
        yield Alarm(
            "settings_not_in_force", "critical",
            f"The cluster settings are not in force on this gateway: {not_in_force.message}",
            f"{not_in_force.remedy} It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip
    if unfit is not None:
        yield Alarm(
            "settings_unfit", "critical",
            f"The two gateways have different settings, since the latest do not fit one of them. {unfit.message}",
            f"{unfit.remedy} Or change the settings. It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip
    if foreign:
        yield Alarm(
            "foreign_machine", "critical",
            "The node store was written on another machine: this gateway stays out of the cluster.",
            "A copied disk? Join the cluster anew on the copy; the original is not concerned. If only this machine's "
            "network cards are late, it takes its place as soon as one is there.",
        )  # fmt: skip
    if heads is not None and heads.conflict is not None:
        yield Alarm(
            "settings_conflict", "warning",
            "Both gateways were edited while they could not reach each other.",
            "Choose one of the two settings on the settings page, or see `flask cluster settings`.",
        )  # fmt: skip
    if joining:
        yield Alarm(
            "joining", "warning",
            "The other gateway's last answer is missing: it is not sure whether this one has joined.",
            "It is asked again by itself; see whether it can be reached. If it is gone for good, give up: `flask "
            "cluster leave --force`, or on the settings page.",
        )  # fmt: skip


def of_delivery(undelivered: ClusterError | None) -> Iterator[Alarm]:
    """Yield that the latest settings do not reach one of the two gateways, and why."""
    if undelivered is not None:
        yield Alarm(
            "settings_undelivered", "critical", undelivered.message,
            f"{undelivered.remedy} It is tried again every few seconds by itself.".strip(),
        )  # fmt: skip
