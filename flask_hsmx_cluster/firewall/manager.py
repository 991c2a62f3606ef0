"""The firewall in the agent: lists the required rules and probes the ports between the gateways."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm
from ..core.rpc.dispatch import handles
from ..errors import ClusterError, Finding, RequestRefused
from ..files.config import declared_files
from ..linux import nftables
from ..peer.rpc import PeerRPC, routes_between
from ..preflight import ports
from ..preflight.checks import Report
from ..sentence import Sentence
from ..services.participant_config import tracks_connections
from ..settings.revisions import RevisionState
from . import api
from . import rules as firewall_rules
from .check import allowed, check, closes
from .nft_table import NftTable, sources_of
from .rules import MOST_PEERS, Peer, Service, Use, peers_of, rules

#: How often our table is checked, s: if it is enabled, and otherwise, to remove a leftover.
TABLE_INTERVAL_S = 5.0
TABLE_OFF_INTERVAL_S = 3600.0
#: The other gateway tries ports for a second; it has this long to answer, s.
TRY_TIMEOUT_S = 6.0


class FirewallManager(Manager):
    """Lists and probes the ports that must be open.

    :param shared: whether the database is shared, so that its port is used.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, shared: Callable[[], bool]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._shared = shared
        self.table = NftTable(cluster.config.firewall == "table", cluster.store.record)
        rpc.handle("ports", self._tell_ports)
        rpc.handle("try_ports", self._try_ports)

    def periodic_jobs(self) -> Periodic:
        period_s = TABLE_INTERVAL_S if self.table.wanted else TABLE_OFF_INTERVAL_S
        return {"own packet rules": (period_s, self.keep_table)}

    def alarms(self) -> list[Alarm]:
        return self.table.alarms()

    def follow_settings(self, coming: RevisionState | None) -> None:
        if self.table.wanted:
            self.keep_table(coming)

    def expect_addresses(self, addresses: Sequence[str]) -> None:
        if self.table.wanted:
            self.table.expect(addresses)
            self.keep_table()

    def _firmwares(self) -> list[str]:
        """Return the firmware versions of both gateways, as far as they are known; this one's first."""
        revision_state = self._cluster.revision_state()
        facts = self._cluster.store.peer()
        known = (
            revision_state is not None
            and facts is not None
            and revision_state.applied.settings.peer_of(self._cluster.node_id) is not None
        )
        return [self._cluster.config.firmware_version, *([facts.firmware] if known and facts else [])]

    def _own_services(self, connections: bool = False) -> tuple[Service, ...]:
        """Return the ports of this gateway that the other one uses."""
        config = self._cluster.config
        return firewall_rules.services(
            self._firmwares(),
            config.http_port,
            config.database_port,
            config.heartbeat_port,
            connections,
            ssh=declared_files(config.files).ssh_port,
            rsync=declared_files(config.files).rsync_port,
        )

    def keep_table(self, coming: RevisionState | None = None) -> str:
        """Bring our own packet rules in line with the settings in force, and those that are about to be."""
        if not self.table.wanted:
            return self.table.keep((), ())
        revisions = [
            revision
            for revision_state in (self._cluster.revision_state(), coming)
            if revision_state is not None
            for revision in (revision_state.applied, revision_state.prepared, revision_state.there)
        ]
        return self.table.keep(self._own_services(), sources_of(self._cluster.node_id, revisions))

    # -- the verb ---------------------------------------------------------------------------------------------

    @handles(api.GetFirewall)
    def describe(self, request: api.GetFirewall) -> dict[str, Any]:
        """Return the rules that this gateway needs, and what its kernel lets in beyond them.

        Without addresses in the request, it takes those of the settings in force.
        """
        services = self._services()
        peers = _named(request.peers or ()) or self._peers()
        found = rules(services, peers)
        findings, closing = self._look(services, peers)
        firmwares = self._firmwares()
        return {
            "rules": [rule.as_dict() for rule in found],
            "services": [service.as_dict() for service in services],
            "nftables": firewall_rules.nftables(found),
            "iptables": firewall_rules.iptables(found),
            "firmware": firmwares[0],
            "peer_firmware": firmwares[1] if len(firmwares) > 1 else "",
            "findings": [finding.as_dict() for finding in findings],
            "closes": closing,
            "table": "off" if not self.table.wanted else "kept" if self.table.kept else "waits",
        }

    def preflight(self, report: Report) -> None:
        """Add what the kernel lets in, and in a cluster of two what came of trying the ports in both directions."""
        services = self._services()
        peers = self._peers()
        report.add("firewall", self._look(services, peers)[0])
        if peers:
            closed = list(self._check_ports())
            report.add("ports", closed)
            report.checked["ports"] = not closed

    def _services(self) -> tuple[Service, ...]:
        return self._own_services(tracks_connections(self._cluster))

    def _peers(self) -> list[Peer]:
        revision_state = self._cluster.revision_state()
        return list(peers_of(revision_state.applied.settings, self._cluster.node_id)) if revision_state else []

    def _look(self, services: Sequence[Service], peers: Sequence[Peer]) -> tuple[list[Finding], bool | None]:
        """Return what the kernel's rules let in, and whether they close anything; None: they cannot be read.

        Guests use the web app's port, too: nothing is wrong with that one being open.
        """
        try:
            listing = nftables.ruleset()
        except ClusterError:
            return [], None
        table = self.table.kept
        judged = [
            service
            for service in services
            if service.use is not Use.SETTINGS and not (table and firewall_rules.closes(service))
        ]
        return list(check(allowed(listing, but=[firewall_rules.TABLE]), judged, peers)), closes(listing)

    # -- trying the ports -------------------------------------------------------------------------------------

    def _tried(self) -> list[Service]:
        """Return the ports of this gateway that should answer."""
        return [
            service
            for service in self._own_services()
            if service.protocol == "tcp" and (service.use is not Use.DATABASE or self._shared())
        ]

    def _heard(self) -> list[str]:
        return [str(path["kind"]) for path in self._cluster.heartbeat.snapshot()["paths"] if path["state"] == "up"]

    def _check_ports(self) -> Iterator[Finding]:
        """Try each other's ports over every link."""
        cluster = self._cluster
        settings = cluster.require_revision_state().applied.settings
        own_id = cluster.node_id
        peer = settings.peer_of(own_id)
        assert peer is not None
        own = cluster.config.node_name
        port = cluster.config.heartbeat_port
        there = routes_between(settings, own_id, peer.node_id)
        here = routes_between(settings, peer.node_id, own_id)
        theirs = self._tried()
        heard = None
        try:
            reply = self._rpc.ask("try_ports", TRY_TIMEOUT_S, services=[service.as_dict() for service in theirs])
            yield from ports.check_tried(ports.trials_from(reply["tried"]), here, peer.name, own, cluster.config)
            theirs = ports.services_from(reply["services"])
            heard = [str(kind) for kind in reply["heard"]]
        except (ClusterError, KeyError, TypeError, ValueError) as error:
            why = error.message if isinstance(error, ClusterError) else Sentence("its answer cannot be read.")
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
        yield from ports.check_tried(ports.try_ports(there, theirs), there, own, peer.name, cluster.config)
        yield from ports.check_heard(self._heard(), here, port, peer.name, own)
        if heard is not None:
            yield from ports.check_heard(heard, there, port, own, peer.name)

    def _try_ports(self, sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """Try the other gateway's ports at its link addresses, for it."""
        try:
            wanted = ports.services_from(arguments.get("services"))
        except ValueError:
            raise RequestRefused(
                Sentence("The list of TCP ports cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        settings = self._cluster.require_revision_state().applied.settings
        found = ports.try_ports(routes_between(settings, self._cluster.node_id, sender), wanted)
        return {
            "tried": [vars(trial) for trial in found],
            "services": [service.as_dict() for service in self._tried()],
            "heard": self._heard(),
        }

    def _tell_ports(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return this gateway's network ports, and admit the new addresses from which the peer will probe."""
        if arguments.get("expect"):
            self.table.expect(arguments["expect"])
            self.keep_table()
        return {"ports": self._cluster.heartbeat.ports()}


def _named(texts: Sequence[str]) -> list[Peer]:
    """Parse addresses that an operator has entered.

    :raises RequestRefused: an address is invalid.
    """
    found = []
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
        found.append(Peer(address))
    return found
