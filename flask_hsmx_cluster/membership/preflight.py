"""Runs this gateway's local checks in order."""

from ..arbiter.manager import ArbiterManager
from ..core.i18n.sentence import Sentence
from ..core.node.part import AgentCore, AgentPart
from ..core.rpc.dispatch import handles
from ..core.settings.model import Settings, from_dict
from ..core.settings.revisions import RevisionState
from ..errors import ClusterError, Finding
from ..files.preflight import check_files
from ..firewall.manager import FirewallManager
from ..interfaces.checks import check_other_network_managers
from ..interfaces.other_managers.detection import find_managers_for_settings
from ..network.manager import NetworksManager
from ..replication.in_agent.manager import ReplicationManager
from ..settings import address_conflicts, checks, rules
from ..settings.api import PreflightReport, ReportPorts, RunPreflight
from ..settings.ports import PortsByNode
from ..settings.preflight import PreflightChecks
from ..settings.sync import fill_in_ids_and_passwords
from .path_mtu import PathMtuMonitor


class LocalPreflight(AgentPart):
    """Runs this gateway's preflight checks, on request and before a cluster is created."""

    def __init__(
        self,
        core: AgentCore,
        firewall: FirewallManager,
        path_mtu: PathMtuMonitor,
        replication: ReplicationManager | None,
        arbiter: ArbiterManager | None,
        networks: NetworksManager,
    ) -> None:
        super().__init__(core)
        self._firewall = firewall
        self._path_mtu = path_mtu
        self._replication = replication
        self._arbiter = arbiter
        self._networks = networks

    @handles(RunPreflight)
    def run_preflight(self, request: RunPreflight) -> PreflightReport:
        settings = self._cluster.settings()
        peer_ports: PortsByNode = {}
        unchecked = []
        if request.settings is not None:
            settings = from_dict(
                fill_in_ids_and_passwords(request.settings, settings, self._cluster.node_id, self._config.node_name)
            )
            try:
                if peer := self._cluster.peer():
                    peer_ports = {peer.node_id: self._rpc.send(ReportPorts(), timeout_s=3.0)["ports"]}
            except ClusterError as error:
                text = Sentence("The other gateway's interfaces were not checked: %(why)s", why=error.message)
                unchecked.append(Finding(error.code, text, error.remedy, blocking=False))
        report = self.run(settings, self._cluster.revision_state(), peer_ports)
        report.findings += unchecked
        return report.as_dict()

    def run(
        self, settings: Settings | None, revision_state: RevisionState | None, peer_ports: PortsByNode
    ) -> PreflightChecks:
        """Run the preflight checks on this gateway.

        If no settings are given, the checks that need settings are skipped.
        """
        report = PreflightChecks()
        node_id = self._cluster.node_id
        ports = self._heartbeat.ports()
        report.add("disk", checks.check_disk(self._config.state_dir))
        report.add("files", check_files(self._config))
        if self._arbiter is not None:
            report.add("arbiter", self._arbiter.preflight())
        if settings is None:
            return report
        report.add(
            "settings", rules.check(settings, {node_id: ports, **peer_ports}) + rules.check_missing_passwords(settings)
        )
        if report.blocking:
            return report  # probing is pointless with invalid settings
        report.add("carrier", checks.check_carrier(settings, node_id, ports, joining=False))
        report.add(
            "managers", check_other_network_managers(find_managers_for_settings(settings), bool(settings.routes))
        )
        if (findings := self._networks.preflight(settings)) is not None:
            report.add("virtual_mac", findings)
        if revision_state is None:
            own = [str(link.ends[node_id].address.ip) for link in settings.links if node_id in link.ends]
            report.add("heartbeat_port", checks.check_heartbeat_port(own, self._config.heartbeat_port))
            if self._replication is not None:
                report.add("database", self._replication.inspection.preflight(settings))
        report.add(
            "virtual_ip",
            address_conflicts.check_virtual_ips([*enumerate(settings.virtual_ips)], self._find_address_conflicts),
        )
        self._firewall.preflight(report)
        if revision_state is not None and self._cluster.has_peer(revision_state):
            black_holes = self._path_mtu.findings()
            if black_holes or self._path_mtu.measured:
                report.add("path_mtu", black_holes, strict=True)
        return report

    def _find_address_conflicts(self, port: str, address: str, timeout_s: float) -> list[str]:
        """Return the MACs of other hosts that already use an IP address, ignoring the peer."""
        peer_mac = self._heartbeat.peer_macs().get(port)
        return [mac for mac in self._heartbeat.probe_address(port, address, timeout_s) if mac != peer_mac]
