"""Keeps this gateway's own addresses in place, and warns of other programs that configure its ports."""

from __future__ import annotations

from ..core.health.alarms import Alarm, merge_findings
from ..core.node.cluster import Cluster
from ..core.node.manager import Manager
from ..core.node.scheduler import Periodic
from .other_managers import check_forwarding, check_other_network_managers, describe_manager, find_managers_for_settings

#: Intervals of this module's periodic jobs, in seconds.
RESTORE_INTERVAL_S = 5.0
WATCH_INTERVAL_S = 60.0


class InterfaceManager(Manager):
    """Periodically restores the own addresses, and raises alarms about other programs that configure the ports."""

    IS_LISTED_FIRST = True

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._alarms: list[Alarm] = []

    def periodic_jobs(self) -> Periodic:
        return {
            "own addresses": (RESTORE_INTERVAL_S, self._cluster.restore_own_addresses),
            "network managers": (WATCH_INTERVAL_S, self.watch),
        }

    def alarms(self) -> list[Alarm]:
        return self._alarms

    def watch(self) -> str:
        """Look for other programs that configure the ports, update the alarms, and return a description."""
        if (settings := self._cluster.settings()) is None:
            self._alarms = []
            return "not in a cluster"
        managers = find_managers_for_settings(settings)
        findings = (*check_other_network_managers(managers, bool(settings.routes)), *check_forwarding(settings))
        self._alarms = list(merge_findings(finding.as_dict() for finding in findings))
        return "; ".join(map(describe_manager, managers)) or "nothing else configures the network"
