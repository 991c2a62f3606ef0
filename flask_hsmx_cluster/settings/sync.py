"""Synchronises settings between the agents: a two-phase commit, or a later delivery if the peer is away."""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any
from uuid import uuid4

from .. import user
from ..agent.cluster import Cluster
from ..agent.store.revision_log import Origin
from ..agent.store.store import PeerInfo
from ..errors import ChecksFailed, ClusterError, Finding, PeerUnavailable, Replaced, RequestRefused
from ..heartbeat import topology
from ..interfaces.own_addresses import check_new
from ..linux.clock import boot_time_s, wall_time
from ..networks.config import Alias, Network
from ..networks.rules import entries
from ..notify.rules import check_peer
from ..peer.http_client import PeerRoute
from ..peer.rpc import PeerRPC, routes_between
from ..preflight import address_conflicts, checks
from ..sentence import Sentence
from . import revisions, rules
from .addressing import own_addresses
from .credentials import with_stored_credentials
from .differences import as_they_are
from .model import Settings, from_dict, to_dict
from .revisions import Offer, OfferVerdict, Revision, RevisionRefused, RevisionState

log = logging.getLogger(__name__)
#: A change waits for the peer at most this long, s; building frames there takes most of it.
CHANGE_TIMEOUT_S = 12.0
#: A revision that the peer prepared but never applied may be overridden after this time, s.
PREPARED_LIFETIME_S = 30.0
#: Maximum interval between synchronisations, s, even if nothing has changed.
SYNC_INTERVAL_S = 30.0
#: Settings that do not arrive are an alarm after this time, s: a web app may be starting.
UNDELIVERED_S = 15.0
#: Network interfaces by node id.
Ports = Mapping[str, Sequence[Mapping[str, Any]]]


class SettingsSync:
    """Changes settings on both gateways, and brings them together after an absence."""

    def __init__(self, cluster: Cluster, rpc: PeerRPC) -> None:
        self._cluster = cluster
        self._rpc = rpc
        #: Each checks what must be reachable over changed links. It takes their routes by kind, and the peer's name.
        self.link_checks: list[Callable[[Mapping[str, PeerRoute], str], Iterator[Finding]]] = []
        self._prepared_at = float("-inf")
        self._synced_at = float("-inf")
        self._peer_differs = False
        self._refused_before = ""
        #: Why a gateway cannot apply its peer's settings; None if no reason is known.
        self.unfit: ChecksFailed | None = None
        #: A lasting failure to deliver the settings while both gateways were up, or None.
        self.undelivered: ClusterError | None = None
        self._failing_since: float | None = None
        #: Whether a revision is the way back of a trial, which either gateway may bring.
        self.is_way_back: Callable[[Revision], bool] = lambda _revision: False
        rpc.handle("prepare", self._on_prepare)
        rpc.handle("apply", self._on_apply)
        rpc.handle("abort", self._on_abort)
        rpc.handle("sync", self._on_sync)

    # -- changing ---------------------------------------------------------------------------------------------

    def propose(
        self, settings: Settings, base_revision: int, drafted: Callable[[Revision, Settings], None] | None = None
    ) -> dict[str, Any]:
        """Put new settings in force on both gateways, or here alone while the other is absent.

        :param base_revision: number of the revision that they were edited from.
        :param drafted: called before the new revision applies anywhere, with it and with the settings that undo it.
        """
        with self._cluster.change():
            revision_state = self._cluster.require_revision_state()
            present = revision_state.applied.settings
            ports = self.demand_valid(revision_state, settings, base_revision)
            if settings == present:
                return {
                    "revision": revision_state.applied.number,
                    "delivered": not self.pending(revision_state),
                    "unprobed": 0,
                }
            left = address_conflicts.unprobed(_new_entries(settings, present))
            revision = self._draft(revision_state, settings)
            if drafted:
                drafted(revision, from_dict(as_they_are(to_dict(present), to_dict(settings), ports)))
            return {**self._change_to(revision), "unprobed": left}

    def demand_valid(
        self, revision_state: RevisionState, settings: Settings, base_revision: int, probe: bool = True
    ) -> Ports:
        """Raise unless the settings can follow those in force. Return the ports that they were checked against.

        :param probe: also ask the peer, and try new addresses and links.
        """
        present = revision_state.applied.settings
        if revision_state.applied.number != base_revision:
            raise RequestRefused(
                Sentence(
                    "The settings were changed meanwhile: revision %(number)s is in force.",
                    number=revision_state.applied.number,
                ),
                Sentence("Reload the settings, and repeat the change."),
            )
        if revision_state.conflict is not None:
            raise RequestRefused(
                Sentence("Both gateways were edited while they could not reach each other."),
                Sentence(
                    "First choose which settings to keep: on the settings page, or with "
                    "`flask cluster settings --keep mine` (or `theirs`)."
                ),
            )
        if settings == present:
            return {}
        if settings.cluster_id != present.cluster_id or _ids(settings) != _ids(present):
            raise ChecksFailed(
                [
                    Finding(
                        "membership",
                        Sentence("Gateways cannot be added or removed by editing the settings."),
                        Sentence("Leave the gateways unchanged here. Join or leave on the cluster page."),
                    )
                ]
            )
        return self._check(settings, present, probe)

    def take_way_back(self, revision: Revision, alone: bool) -> None:
        """Put the way back of a trial in force. It is not checked, and the peer cannot refuse it.

        :param alone: the peer does not answer; it reverts on its own.
        """
        cluster = self._cluster
        with cluster.change():
            if not alone and cluster.require_revision_state().applied.digest == revision.parent:
                with suppress(ClusterError):
                    self._change_to(revision)
            with cluster.state_lock:
                revision_state = self._without_stale(cluster.require_revision_state())
                # The peer may be saving a later revision at this moment, which ends the trial.
                if revision_state.applied.digest == revision.parent and revision_state.prepared in (None, revision):
                    reverted = revisions.apply(replace(revision_state, prepared=revision), revision.digest)
                    cluster.apply_settings(replace(reverted, conflict=revision_state.conflict))

    def resolve(self, keep: str) -> dict[str, Any]:
        """End a conflict.

        :param keep: ``mine`` for what was entered on this gateway, ``theirs`` for the other's.
        """
        with self._cluster.change():
            revision_state = self._cluster.require_revision_state()
            settings = revisions.chosen(revision_state, keep, self._cluster.node_id)
            self._check(settings, revision_state.applied.settings)
            return self._change_to(self._draft(revision_state, settings, overrules=revision_state.conflict))

    def pending(self, revision_state: RevisionState) -> bool:
        """Whether the peer has yet to take over the settings in force here."""
        return self._cluster.has_peer(revision_state) and revision_state.pending

    def _draft(self, revision_state: RevisionState, settings: Settings, overrules: Revision | None = None) -> Revision:
        cluster = self._cluster
        name = cluster.config.node_name
        return revisions.draft(
            revision_state, settings, cluster.node_id, name, wall_time(), cluster.signing_key(), overrules
        )

    def _check(self, settings: Settings, present: Settings, probe: bool = True) -> Ports:
        """Raise :class:`ChecksFailed` if anything speaks against new settings, on either gateway."""
        cluster = self._cluster
        other = cluster.store.peer()
        if settings.peer_of(cluster.node_id) and other is not None and other.protocol < settings.protocol:
            # The peer would drop the unknown fields, and then refuse the signature.
            text = Sentence("%(name)s has an older version that does not know all of these settings.", name=other.name)
            raise ChecksFailed(
                check_peer(settings, other.name, other.protocol)
                or [Finding("protocol_incompatible", text, Sentence("Update %(name)s first.", name=other.name))]
            )
        ports = {cluster.node_id: cluster.heartbeat.ports()}
        peer = settings.peer_of(cluster.node_id)
        there = False
        if peer is not None and probe:
            self._let_in(_addresses(settings, peer.node_id))
            try:
                reply = self._rpc.ask("ports", timeout_s=3.0, expect=_addresses(settings, cluster.node_id))
                ports[peer.node_id] = [dict(port) for port in checks.ports_from(reply["ports"])]
                there = True
            except (PeerUnavailable, ValueError, KeyError):
                pass  # it checks for itself when the settings reach it
        findings = rules.check(settings, ports) + rules.missing(settings)
        if probe and not any(finding.blocking for finding in findings):
            findings += self._try_out(settings, present, ports, other if there else None)
        if any(finding.blocking for finding in findings):
            raise ChecksFailed(findings)
        return ports

    def _let_in(self, addresses: list[str]) -> None:
        """Admit the peer's future addresses in our packet filter."""
        for listener in self._cluster.address_listeners:
            listener.expect_addresses(addresses)

    def _try_out(
        self,
        settings: Settings,
        present: Settings,
        ports: Ports,
        peer: PeerInfo | None,
    ) -> Iterator[Finding]:
        """Probe new ports, links and addresses.

        :param ports: the gateways' ports as far as they are known, by node id.
        :param peer: the peer, if it answers now.
        """
        own = self._cluster.node_id
        yield from address_conflicts.check_new_ports(settings, present, ports)
        if peer is not None:
            former = routes_between(present, own, peer.node_id)
            routes = routes_between(settings, own, peer.node_id)
            there = {
                str(address.ip) for of_node in ports.values() for port in of_node for address in own_addresses(port)
            }
            # An own address that these very settings bring is not there yet, and cannot be tried.
            changed = {
                kind: route
                for kind, route in routes.items()
                if former.get(kind) != route and {route.local, route.remote} <= there
            }
            yield from checks.check_http(changed, peer)
            for check in self.link_checks:
                yield from check(changed, peer.name)
        known = {(vip.address.ip, vip.port) for vip in present.virtual_ips}
        new = [(at, vip) for at, vip in enumerate(settings.virtual_ips) if (vip.address.ip, vip.port) not in known]
        macs = {str(port["mac"]) for found in ports.values() for port in found}
        macs |= {topology.virtual_mac_of(present, port) for port in topology.ports_of(present)}

        def probe(port: str, address: str, timeout_s: float) -> list[str]:
            """Ignore the gateways' own MACs: an address that moves to another port is still in use by one of them."""
            return [mac for mac in self._cluster.heartbeat.probe_address(port, address, timeout_s) if mac not in macs]

        def probe_many(wanted: Mapping[str, Sequence[str]]) -> dict[tuple[str, str], list[str]]:
            found = self._cluster.heartbeat.probe_addresses(wanted)
            return {place: [mac for mac in answered if mac not in macs] for place, answered in found.items()}

        yield from address_conflicts.check_virtual_ips(new, probe)
        other = self._cluster.require_revision_state().there
        yield from check_new(settings, present, other.settings if other else present, ports, probe)
        yield from address_conflicts.check_shared(_new_entries(settings, present), probe_many)

    def _change_to(self, revision: Revision) -> dict[str, Any]:
        cluster = self._cluster
        digest = revision.digest
        with cluster.state_lock:
            revision_state = self._without_stale(cluster.require_revision_state())
            cluster.store.save_revision_state(revisions.prepare(revision_state, revision))
        try:
            reached = cluster.has_peer(revision_state) and self._prepare_on_peer(revision)
            with cluster.state_lock:
                cluster.apply_settings(revisions.apply(cluster.require_revision_state(), digest))
        except BaseException:
            self._abort(digest)
            raise
        cluster.store.record(
            "settings",
            "info",
            Sentence(
                "Settings revision %(number)s is in force, entered on %(author_name)s.",
                number=revision.number,
                author_name=revision.author_name,
            ),
        )
        delivered = (reached and self._apply_on_peer(digest)) or not cluster.has_peer(revision_state)
        return {"revision": revision.number, "delivered": delivered}

    def _prepare_on_peer(self, revision: Revision) -> bool:
        """Prepare on the peer; False if it is absent."""
        try:
            self._rpc.ask("prepare", CHANGE_TIMEOUT_S, revision=revision.to_dict())
        except PeerUnavailable as error:
            log.info("The other gateway is absent, it gets the settings later: %s", error.message)
            return False
        return True

    def _apply_on_peer(self, digest: str) -> bool:
        try:
            self._rpc.ask("apply", CHANGE_TIMEOUT_S, digest=digest)
        except ClusterError as error:
            self._cluster.store.record(
                "settings_pending",
                "warning",
                Sentence("The other gateway has not applied the settings yet."),
                [error.message],
            )
            return False
        with self._cluster.state_lock:
            revision_state = self._cluster.require_revision_state()
            self._cluster.store.save_revision_state(revisions.confirmed(revision_state, digest))
        return True

    def _abort(self, digest: str) -> None:
        with self._cluster.state_lock:
            revision_state = self._cluster.revision_state()
            if revision_state is None:
                return
            self._cluster.store.save_revision_state(revisions.abort(revision_state, digest))
            if not self._cluster.has_peer(revision_state):
                return
        try:
            self._rpc.ask("abort", timeout_s=2.0, digest=digest)
        except ClusterError as error:
            log.info("The other gateway was not told that a change was dropped: %s", error.message)

    def _without_stale(self, revision_state: RevisionState) -> RevisionState:
        """Drop a prepared revision that has expired, or that dates from before this agent started."""
        stale = boot_time_s() - self._prepared_at > PREPARED_LIFETIME_S
        return revisions.drop_prepared(revision_state) if stale else revision_state

    # -- answering --------------------------------------------------------------------------------------------

    def _on_prepare(self, sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        cluster = self._cluster
        revision = Revision.from_dict(arguments.get("revision"))
        revision.verify(cluster.store.keys())
        if revision.author != sender and not self.is_way_back(revision):
            raise RevisionRefused(
                "malformed", Sentence("A new settings revision must come from the gateway that made it.")
            )
        with cluster.state_lock:
            prepared = revisions.prepare(self._without_stale(cluster.require_revision_state()), revision)
            self._check_here(revision.settings)
            cluster.store.save_revision_state(prepared)
            self._let_in([])
            self._prepared_at = boot_time_s()
        cluster.heartbeat.expect_settings()
        return {"prepared": True}

    def _on_apply(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        cluster = self._cluster
        digest = str(arguments.get("digest"))
        with cluster.state_lock:
            revision_state = cluster.require_revision_state()
            applied = revisions.confirmed(revisions.apply(revision_state, digest), digest)
            if applied.applied is revision_state.applied:
                cluster.store.save_revision_state(applied)
                return {"applied": True}
            cluster.apply_settings(applied)
        self._note_arrival(applied.applied)
        return {"applied": True}

    def _on_abort(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        with self._cluster.state_lock:
            revision_state = self._cluster.require_revision_state()
            self._cluster.store.save_revision_state(revisions.abort(revision_state, str(arguments.get("digest"))))
        return {"aborted": True}

    def _on_sync(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        self._merge(arguments)
        if self.unfit is None:  # the exchange goes both ways, so this gateway need not begin another
            self._synced_at = boot_time_s()
        return self._offer()

    # -- delivering -------------------------------------------------------------------------------------------

    def on_peer_revision(self, revision: int, digest: str = "") -> None:
        """Record the settings revision in the peer's heartbeat.

        :param digest: hex, may be cut short.
        """
        revision_state = self._cluster.revision_state()
        if revision_state is None:
            return
        mine = revision_state.applied
        self._peer_differs = revision != mine.number or not mine.digest.startswith(digest)

    def deliver(self) -> str:
        """Bring the peer's settings and ours together; a periodic job. Returns its result in words."""
        try:
            result = self._deliver()
        except ClusterError as error:
            self._note_failure(error)
            outcome = "the other gateway is absent" if isinstance(error, PeerUnavailable) else "refused"
            return f"{outcome}: {error.message}"
        self.undelivered = self._failing_since = None
        return result

    def _note_failure(self, error: ClusterError) -> None:
        """Record a failed delivery, unless the peer is simply down and will get the settings when it returns."""
        revision_state = self._cluster.revision_state()
        peer = self._cluster.heartbeat.snapshot()["peer"]
        now = boot_time_s()
        lack = self._lack(revision_state, peer) if revision_state and peer and not self.unfit else None
        if lack is None:
            self.undelivered = self._failing_since = None
            return
        text, timeout_s = lack
        if self._failing_since is None:
            self._failing_since = now
        lasts = now - self._failing_since >= timeout_s
        self.undelivered = (
            ClusterError(Sentence("%(text)s %(why)s", text=text, why=error.message), error.remedy) if lasts else None
        )

    def _lack(self, revision_state: RevisionState, peer: Mapping[str, Any]) -> tuple[str, float] | None:
        """Return the alarm's text and delay, s, if the peer's last heartbeat shows that a gateway lacks settings."""
        mine = revision_state.applied.number
        theirs = peer["revision"]
        heard = peer["role"] != "unknown"
        if theirs > mine or (heard and theirs < mine):
            name = self._cluster.config.node_name if theirs > mine else peer["name"]
            old, new = sorted((mine, theirs))
            return Sentence(
                "The settings of revision %(new)s have not reached %(name)s: it has revision %(old)s.",
                new=new,
                name=name,
                old=old,
            ), UNDELIVERED_S
        if heard and revision_state.pending:  # both were edited; or it has fetched them, and says so at its next turn
            return Sentence(
                "%(name)s has not confirmed the settings of revision %(mine)s.", name=peer["name"], mine=mine
            ), 3 * SYNC_INTERVAL_S
        return None

    def _deliver(self) -> str:
        revision_state = self._cluster.revision_state()
        if revision_state is None or not self._cluster.has_peer(revision_state):
            self.unfit = None
            return "no other gateway"
        if self._cluster.replaced:
            self.unfit = None
            return "this gateway was replaced"
        now = boot_time_s()
        if self._cluster.heartbeat.peer_revision() not in (None, revision_state.applied.number):
            self._peer_differs = True
        if not (revision_state.pending or self._peer_differs or now - self._synced_at > SYNC_INTERVAL_S):
            return "nothing to deliver"
        try:
            answer = self._rpc.ask("sync", CHANGE_TIMEOUT_S, **self._offer())
            verdict = self._merge(answer)
        except Replaced:
            self._cluster.withdraw()
            return "this gateway was replaced"
        except ClusterError as error:
            if not isinstance(error, PeerUnavailable):
                self.unfit = error if isinstance(error, ChecksFailed) else None
            raise
        self._synced_at = now
        self._peer_differs = False
        self.unfit = None
        return verdict.value

    def _offer(self) -> dict[str, Any]:
        cluster = self._cluster
        revision_state = self._cluster.require_revision_state()
        origin = vars(cluster.store.revisions.origin(revision_state.applied.digest))
        return {"offer": revisions.offer(revision_state).to_dict(), "role": cluster.role(), "origin": origin}

    def _merge(self, message: Mapping[str, Any]) -> OfferVerdict:
        cluster = self._cluster
        peer_role = message.get("role")
        origin = _origin(message.get("origin"))
        theirs = Offer.from_dict(
            message.get("offer"), cluster.store.keys(), known=cluster.require_revision_state().applied
        )
        if cluster.node_id not in _ids(theirs.applied.settings):
            raise RevisionRefused("malformed", Sentence("The other gateway's settings do not include this gateway."))
        own_role = cluster.role()
        leading = None
        if (own_role == "active") != (peer_role == "active"):
            leading = own_role == "active"
        with cluster.state_lock:
            revision_state = cluster.require_revision_state()
            merged, verdict = revisions.merge(revision_state, theirs, leading)
            if merged.applied != revision_state.applied:
                self._check_here(merged.applied.settings)
                cluster.apply_settings(merged)
            elif merged != revision_state:
                cluster.store.save_revision_state(merged)
        with suppress(ClusterError):  # a full disk must not fail the exchange; the next one brings the name again
            cluster.store.revisions.note_origin(theirs.applied.digest, origin)
        if merged.applied != revision_state.applied:
            with user.acting(origin.user):
                self._note_arrival(merged.applied)
        if merged.conflict is not None and revision_state.conflict is None:
            self._note_conflict(merged)
        return verdict

    def _check_here(self, settings: Settings) -> None:
        """Raise :class:`ChecksFailed` if settings cannot work on this gateway. Noted once for each reason."""
        cluster = self._cluster
        findings = [
            item for item in rules.check(settings, {cluster.node_id: cluster.heartbeat.ports()}) if item.blocking
        ]
        text = findings[0].text if findings else ""
        if findings and text != self._refused_before:
            cluster.store.record(
                "settings_refused",
                "warning",
                Sentence("New settings do not fit this gateway."),
                [item.text for item in findings],
            )
        self._refused_before = text
        if findings:
            raise ChecksFailed(
                findings, Sentence("On %(node_name)s: %(text)s", node_name=cluster.config.node_name, text=text)
            )

    def _note_arrival(self, revision: Revision) -> None:
        self._cluster.store.record(
            "settings",
            "info",
            Sentence(
                "Settings revision %(number)s of %(author_name)s is in force here too.",
                number=revision.number,
                author_name=revision.author_name,
            ),
        )

    def _note_conflict(self, revision_state: RevisionState) -> None:
        other = revision_state.conflict or revision_state.applied
        self._cluster.store.record(
            "settings_conflict",
            "warning",
            Sentence("Both gateways were edited while they could not reach each other. Choose which settings to keep."),
            [
                Sentence(
                    "in force: revision %(number)s of %(author_name)s",
                    number=revision_state.applied.number,
                    author_name=revision_state.applied.author_name,
                ),
                Sentence(
                    "conflicting: revision %(number)s of %(author_name)s",
                    number=other.number,
                    author_name=other.author_name,
                ),
            ],
        )


def _origin(data: object) -> Origin:
    """Return who made the peer's revision. Version 0.1 does not say."""
    return Origin(user.cleaned(data.get("user")), data.get("automatic") is True) if isinstance(data, dict) else Origin()


def _new_entries(settings: Settings, present: Settings) -> list[tuple[str, Network | Alias]]:
    """Return networks and aliases whose address is not shared yet on their port, each with its place."""
    known = {(entry.address.ip, entry.port) for entry in topology.shared_of(present)}
    return [(where, entry) for where, entry in entries(settings) if (entry.address.ip, entry.port) not in known]


def _addresses(settings: Settings, node_id: str) -> list[str]:
    """Return a gateway's own addresses on the links."""
    return [str(link.ends[node_id].address.ip) for link in settings.links if node_id in link.ends]


def _ids(settings: Settings) -> set[str]:
    return {node.node_id for node in settings.nodes}


def filled(
    data: dict[str, Any], present: Settings | None, node_id: str, name: str, former_id: str = "self"
) -> dict[str, Any]:
    """Return settings in dict form with ids, this gateway's name and stored passwords filled in.

    :param present: those in force.
    :param node_id: this gateway's id; it is meant by ``self`` and by an empty one.
    :param former_id: the id that it had when the caller asked for it; it means this gateway, too.
    :raises ChecksFailed: they are malformed.
    """
    own = {"": node_id, "self": node_id, former_id: node_id}
    found = with_stored_credentials(copy.deepcopy(data), present)
    try:
        found["cluster_id"] = found.get("cluster_id") or (present.cluster_id if present else uuid4().hex)
        for node in found["nodes"]:
            node["node_id"] = own.get(node["node_id"], node["node_id"])
            if node["node_id"] == node_id:
                node["name"] = node.get("name") or name
        for link in found["links"]:
            link["ends"] = {own.get(key, key): end for key, end in link["ends"].items()}
        advanced = found.get("advanced", {})
        if preferred := advanced.get("preferred"):
            advanced["preferred"] = own.get(preferred, preferred)
        for entry in found.get("interfaces", []):
            entry["addresses"] = {own.get(node, node): addresses for node, addresses in entry["addresses"].items()}
    except (KeyError, TypeError, AttributeError):
        raise ChecksFailed(
            [
                Finding(
                    "malformed",
                    Sentence("The settings cannot be read: a part is missing or has the wrong type."),
                    Sentence("Send them in the format that `flask cluster settings --json` shows."),
                )
            ]
        ) from None
    return found
