"""Runs this gateway's local checks in order."""

from __future__ import annotations

from ..agent.cluster import Cluster
from ..arbiter.manager import ArbiterManager
from ..files.preflight import check_files
from ..firewall.manager import FirewallManager
from ..interfaces.other_managers import check_managers, managers_of
from ..networks.manager import NetworksManager
from ..peer.path_mtu import PathMtu
from ..replication.manager import ReplicationManager
from ..settings import rules
from ..settings.model import Settings
from ..settings.revisions import RevisionState
from . import address_conflicts, checks
from .checks import Report


class LocalPreflight:
    """The checks behind the verbs ``preflight`` and ``create``."""

    def __init__(
        self,
        cluster: Cluster,
        firewall: FirewallManager,
        mtu: PathMtu,
        data: ReplicationManager | None,
        arbiter: ArbiterManager | None,
        networks: NetworksManager,
    ) -> None:
        self._cluster = cluster
        self._firewall = firewall
        self._path_mtu = mtu
        self._data = data
        self._arbiter = arbiter
        self._networks = networks

    def run(self, settings: Settings | None, revision_state: RevisionState | None) -> Report:
        """Check settings on this gateway. Without settings, run only the checks that need none."""
        config = self._cluster.config
        report = Report()
        node_id = self._cluster.node_id
        ports = self._cluster.heartbeat.ports()
        report.add("disk", list(checks.check_disk(config.state_dir)))
        report.add("files", list(check_files(config)))
        if self._arbiter is not None:
            report.add("arbiter", list(self._arbiter.preflight()))
        if settings is None:
            return report
        report.add("settings", rules.check(settings, {node_id: ports}) + rules.missing(settings))
        if report.blocking:
            return report  # probing is pointless with invalid settings
        report.add("carrier", list(checks.check_carrier(settings, node_id, ports, joining=False)))
        report.add("managers", list(check_managers(managers_of(settings), bool(settings.routes))))
        if (findings := self._networks.preflight(settings)) is not None:
            report.add("virtual_mac", findings)
        if revision_state is None:
            own = [str(link.ends[node_id].address.ip) for link in settings.links if node_id in link.ends]
            report.add("heartbeat_port", list(checks.check_heartbeat_port(own, config.heartbeat_port)))
            if self._data is not None:
                report.add("database", self._data.preflight(settings))
        report.add(
            "virtual_ip",
            list(address_conflicts.check_virtual_ips([*enumerate(settings.virtual_ips)], self._probe_strangers)),
        )
        self._firewall.preflight(report)
        if revision_state is not None and self._cluster.has_peer(revision_state):
            holes = self._path_mtu.findings()
            if holes or self._path_mtu.measured:
                report.add("path_mtu", holes)
                report.checked["path_mtu"] = not holes
        return report

    def _probe_strangers(self, port: str, address: str, timeout_s: float) -> list[str]:
        """Return the MACs that answer for an address, except the peer's."""
        ours = self._cluster.heartbeat.peer_macs().get(port)
        return [mac for mac in self._cluster.heartbeat.probe_address(port, address, timeout_s) if mac != ours]
