"""Keeps this gateway's own addresses in place, and warns of other programs that configure its ports."""

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import join_sentences
from ..core.node.cluster import Cluster
from ..core.node.manager import Manager
from ..core.node.scheduler import Periodic
from .checks import check_forwarding, check_other_network_managers, describe_manager
from .other_managers.detection import find_managers_for_settings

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
        kinds = {finding.key: [each for each in findings if each.key == finding.key] for finding in findings}
        self._alarms = [
            Alarm(key, "warning", join_sentences(one.text for one in same), join_sentences(one.remedy for one in same))
            for key, same in kinds.items()
        ]
        return "; ".join(map(describe_manager, managers)) or "nothing else configures the network"
