"""The firewall in the agent: lists the required rules and probes the ports between the gateways."""

from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from ..core.health.alarms import Alarm
from ..core.i18n.sentence import Sentence
from ..core.linux import nftables
from ..core.node.manager import Manager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.peer import UnreadableReply, list_peer_routes
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import handles
from ..core.settings.revisions import RevisionState
from ..errors import ClusterError, Finding, RequestRefused
from ..files.config import read_files_config
from ..services.planner import find_conntrackd
from ..settings.api import PortReport, ReportPorts
from ..settings.preflight import PreflightChecks
from . import api, check, port_probes, rules
from .nft_table import NftTable
from .peer_api import ProbePorts, ProbeReport
from .rules import MOST_PEERS, Peer, Service, Use, peers_of

#: Seconds between checks of the agent's nftables table: while it is enabled, and while it is disabled.
TABLE_INTERVAL_S = 5.0
TABLE_OFF_INTERVAL_S = 3600.0


class _KernelRules(NamedTuple):
    """What the kernel's rules do to the cluster's ports."""

    findings: list[Finding]
    blocks_anything: bool | None  #: None if the rules cannot be read
    blocks_strangers: bool  #: a sender that no rule admits is kept out


class FirewallManager(AgentPart, Manager):
    """Lists and probes the ports that must be open.

    :param shared: tells whether the database is replicated, in which case its port must be open.
    """

    def __init__(self, core: AgentCore, shared: Callable[[], bool]) -> None:
        super().__init__(core)
        self._shared = shared
        self.table = NftTable(core.config.firewall == "table", core.store.record)

    def periodic_jobs(self) -> Periodic:
        period_s = TABLE_INTERVAL_S if self.table.wanted else TABLE_OFF_INTERVAL_S
        return {"own packet rules": (period_s, self.maintain_nftables_table)}

    def alarms(self) -> list[Alarm]:
        return self.table.alarms()

    def follow_settings(self, coming: RevisionState | None) -> None:
        if self.table.wanted:
            self.maintain_nftables_table(coming)

    def expect_addresses(self, addresses: Sequence[str]) -> None:
        if self.table.wanted:
            self.table.expect(addresses)
            self.maintain_nftables_table()

    def _list_firmware_versions(self) -> list[str]:
        """Return the known firmware versions of both gateways, with this gateway's version first."""
        peer_info = self._store.peer() if self._cluster.peer() else None
        return [self._config.firmware_version, *([peer_info.firmware] if peer_info else [])]

    def _list_own_services(self, connections: bool = False) -> tuple[Service, ...]:
        """Return this gateway's TCP and UDP ports that the peer connects to."""
        config = self._config
        return rules.services(
            self._list_firmware_versions(),
            config.http_port,
            config.database_port,
            config.heartbeat_port,
            connections,
            ssh=read_files_config(config.files).ssh_port,
            rsync=read_files_config(config.files).rsync_port,
            uses_daemon=read_files_config(config.files).uses_daemon,
        )

    def maintain_nftables_table(self, coming: RevisionState | None = None) -> str:
        """Update the agent's table for the settings in force, and for those that are about to be applied."""
        if not self.table.wanted:
            return self.table.apply((), ())
        revisions = [
            revision
            for revision_state in (self._cluster.revision_state(), coming)
            if revision_state is not None
            for revision in (revision_state.applied, revision_state.prepared, revision_state.there)
            if revision is not None
        ]
        peers = [peer.address for revision in revisions for peer in peers_of(revision.settings, self._cluster.node_id)]
        return self.table.apply(self._list_own_services(), peers)

    # -- the verb ---------------------------------------------------------------------------------------------

    @handles(api.GetFirewall)
    def get_firewall(self, request: api.GetFirewall) -> api.FirewallReport:
        """Return the firewall rules that this gateway needs, and findings about kernel rules that allow more.

        If the request has no peer addresses, the addresses from the current settings are used.
        """
        services = self._list_services()
        peers = _parse_peer_addresses(request.peers or ()) or self._list_peers()
        needed_rules = rules.list_needed_rules(services, peers)
        kernel = self._check_kernel_rules(services, peers)
        firmwares = self._list_firmware_versions()
        return {
            "rules": [rule.as_dict() for rule in needed_rules],
            "services": [service.as_dict() for service in services],
            "nftables": rules.nftables(needed_rules),
            "iptables": rules.iptables(needed_rules),
            "firmware": firmwares[0],
            "peer_firmware": firmwares[1] if len(firmwares) > 1 else "",
            "findings": [finding.as_dict() for finding in kernel.findings],
            "closes": kernel.blocks_anything,
            "table": "off" if not self.table.wanted else "kept" if self.table.is_applied else "waits",
        }

    def preflight(self, report: PreflightChecks) -> None:
        """Add findings about the kernel's rules and, if there is a peer, about the ports in both directions."""
        services = self._list_services()
        peers = self._list_peers()
        kernel = self._check_kernel_rules(services, peers)
        if kernel.findings or kernel.blocks_strangers:  # without a firewall, nothing was seen that deserves a tick
            report.add("firewall", kernel.findings, strict=True)
        if peers:
            report.add("ports", self._check_ports(), strict=True)

    def _list_services(self) -> tuple[Service, ...]:
        return self._list_own_services(bool(find_conntrackd(self._config)))

    def _list_peers(self) -> list[Peer]:
        settings = self._cluster.settings()
        return list(peers_of(settings, self._cluster.node_id)) if settings else []

    def _check_kernel_rules(self, services: Sequence[Service], peers: Sequence[Peer]) -> _KernelRules:
        """Check the ports that only the host's rules protect. The web app's port is open on purpose, for guests."""
        try:
            listing = nftables.ruleset()
            accept_rules = check.allowed(listing)
        except ClusterError:
            return _KernelRules([], blocks_anything=None, blocks_strangers=False)
        left_to_host = [
            service
            for service in services
            if service.use is not Use.SETTINGS and not (self.table.is_applied and rules.is_in_own_table(service))
        ]
        return _KernelRules(
            list(check.check_allowed(accept_rules, left_to_host, peers)),
            blocks_anything=check.closes(listing),
            blocks_strangers=not left_to_host or check.drops_by_default(listing),
        )

    # -- trying the ports -------------------------------------------------------------------------------------

    def _list_services_to_probe(self) -> list[Service]:
        """Return the ports of this gateway that should answer."""
        return [
            service
            for service in self._list_own_services()
            if service.protocol == "tcp" and (service.use is not Use.DATABASE or self._shared())
        ]

    def _list_working_links(self) -> list[str]:
        return [str(path["kind"]) for path in self._heartbeat.snapshot()["paths"] if path["state"] == "up"]

    def _check_ports(self) -> Iterator[Finding]:
        """Probe the ports in both directions over every link."""
        settings = self._cluster.require_settings()
        peer = settings.peer_of(self._cluster.node_id)
        assert peer is not None
        own = self._config.node_name
        port = self._config.heartbeat_port
        routes_to_peer = list_peer_routes(settings, self._cluster.node_id, peer.node_id)
        routes_from_peer = list_peer_routes(settings, peer.node_id, self._cluster.node_id)
        peer_services = self._list_services_to_probe()
        heard = None
        try:
            reply = self._rpc.send(ProbePorts(services=peer_services))
            yield from port_probes.check_probe_results(reply.tried, routes_from_peer, peer.name, own, self._config)
            peer_services = reply.services
            heard = reply.heard
        except ClusterError as error:
            why = Sentence("its answer cannot be read.") if isinstance(error, UnreadableReply) else error.message
            yield Finding(
                "ports_untried",
                Sentence(
                    "%(name)s could not be asked to test the TCP ports of %(own)s: %(why)s",
                    name=peer.name,
                    own=own,
                    why=why,
                ),
                Sentence(
                    "First open the ports that are closed in the other direction. Both gateways must be up to date."
                ),
                blocking=False,
            )
        yield from port_probes.check_probe_results(
            port_probes.probe_ports(routes_to_peer, peer_services), routes_to_peer, own, peer.name, self._config
        )
        yield from port_probes.check_heartbeats(self._list_working_links(), routes_from_peer, port, peer.name, own)
        if heard is not None:
            yield from port_probes.check_heartbeats(heard, routes_to_peer, port, own, peer.name)

    @handles(ProbePorts)
    def probe_ports(self, request: ProbePorts) -> ProbeReport:
        routes = list_peer_routes(self._cluster.require_settings(), self._cluster.node_id, request.sender)
        return ProbeReport(
            port_probes.probe_ports(routes, request.services),
            self._list_services_to_probe(),
            self._list_working_links(),
        )

    @handles(ReportPorts)
    def report_ports(self, request: ReportPorts) -> PortReport:
        if request.expect:
            self.expect_addresses(request.expect)
        return {"ports": self._heartbeat.ports()}


def _parse_peer_addresses(texts: Sequence[str]) -> list[Peer]:
    """Parse addresses that an operator has entered.

    :raises RequestRefused: an address is invalid.
    """
    peers = []
    for text in texts[:MOST_PEERS]:
        try:
            address = ip_address(text.strip())
            if "%" in text or address.is_multicast or address.is_unspecified or address.is_loopback:
                raise ValueError
        except ValueError:
            raise RequestRefused(
                Sentence("%(text)s is not a valid gateway address.", text=repr(text[:60])),
                Sentence("Enter single addresses, such as 192.168.254.2."),
            ) from None
        peers.append(Peer(address))
    return peers
