"""Forming a cluster, on the gateway where the code is entered. :mod:`.invitation` describes the protocol."""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from ..agent.cluster import Cluster
from ..agent.store.store import MAX_RETIRED_KEYS
from ..core.rpc.client import read_json, result_from_dict
from ..core.settings.keys import Key
from ..errors import ChecksFailed, ClusterError, Finding, PairingFailed, PeerUnavailable, RequestRefused
from ..files.preflight import check_files
from ..interfaces.other_managers import check_managers, managers_of
from ..preflight import checks, ports
from ..preflight.checks import EchoWindow, Facts, Report
from ..preflight.cloned_image import check_image
from ..replication import preflight as replication_preflight
from ..replication.manager import ReplicationManager
from ..replication.preflight import DatabaseFacts, GatewayData
from ..sentence import Sentence
from ..settings import revisions, rules
from ..settings.model import Node, Settings, from_dict, to_dict
from ..settings.revisions import Revision, RevisionRefused, RevisionState
from ..values import Json, read, write
from . import inventory, pairing
from .http_client import PeerRoute, Post, parse_address
from .inventory import Inventory
from .invitation import Ends, with_joiner
from .own_facts import describe_self
from .rpc import PeerRPC, Recipient, peer_facts, routes_between

log = logging.getLogger(__name__)

#: One request inside the pairing channel is answered within this time, s.
ANSWER_TIMEOUT_S = 15.0
COMMIT_TRIES = 3


class _Conversation:
    """Requests inside the pairing channel, each repeated byte by byte when its answer is lost."""

    def __init__(self, joiner: pairing.Joiner, post: Post, route: PeerRoute, port: int, path: str) -> None:
        self._joiner = joiner
        self._post = post
        self.route = route
        self.port = port
        self._path = path

    def begin(self) -> None:
        """Exchange keys."""
        self._joiner.on_offer(self._send(self._joiner.hello(), 1))

    def ask(self, verb: str, tries: int = 2, **arguments: Any) -> Json:
        """Return the creator's result.

        :raises ClusterError: it refused, or cannot be reached.
        """
        sealed = self._joiner.request(json.dumps({"verb": verb, "arguments": arguments}).encode())
        answer = self._joiner.on_answer(self._send(sealed, tries))
        try:
            return result_from_dict(read_json(answer))
        except ValueError:
            raise _invalid_answer() from None

    def _send(self, data: bytes, tries: int) -> bytes:
        for left in reversed(range(tries)):
            try:
                return self._post((self.route,), self.port, self._path, data, ANSWER_TIMEOUT_S, True)
            except PeerUnavailable:
                if not left:
                    raise
        raise AssertionError("unreachable: tries is positive")


class Joining:
    """Joins another gateway's cluster.

    :param post: sends bytes to the peer.
    :param data: None if the database is never shared.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, post: Post, data: ReplicationManager | None = None) -> None:
        self._cluster = cluster
        self._data = data
        self._rpc = rpc
        self._post = post

    def join(self, address: str, code: str, ends: Ends) -> Json:
        """Join the cluster of the gateway at an address. A refusal changes neither gateway."""
        cluster = self._cluster
        with cluster.change():
            channel = self._connect(address, code, ends)
            own = describe_self(cluster, cluster.heartbeat.ports())
            creator, settings, member = _introduce(channel, own, ends)
            report = self._preflight(channel, own, creator, settings, member)
            if report.blocking:
                with suppress(ClusterError):
                    channel.ask("abort", tries=1)
                raise ChecksFailed(report.findings)
            if self._data is not None:
                self._data.renew_secrets()
            self._agree(channel, settings, channel.route.remote, channel.port)
            for finding in report.findings:  # only warnings are left
                cluster.store.record("preflight", "warning", finding.text, [finding.remedy])
            warnings = [finding.as_dict() for finding in report.findings]
            return {"settings": rules.masked(to_dict(settings)), "peer": creator.name, "findings": warnings}

    def preview(self, address: str, code: str, ends: Ends) -> Json:
        """Return how much shared data both gateways hold. The code stays valid for the join."""
        cluster = self._cluster
        with cluster.change():
            channel = self._connect(address, code, ends)
            facts = describe_self(cluster, cluster.heartbeat.ports())
            creator, settings, _member = _introduce(channel, facts, ends)
            own = inventory.take(cluster.config, self._data)
            try:
                peer = _ask_inventory(channel)
            except (KeyError, ValueError):
                raise _invalid_answer() from None
            if peer.database_bytes is not None and self._data is not None:
                own = replace(own, database_bytes=_size_of(self._data.survey(settings)))
            return {
                "own": own.summary(facts.name),
                "peer": peer.summary(creator.name),
                "findings": [finding.as_dict() for finding in inventory.check_direction(own, peer, creator.name)],
            }

    def _connect(self, address: str, code: str, ends: Ends) -> _Conversation:
        """Check the request and this gateway, and open the pairing channel."""
        cluster = self._cluster
        cluster.require_unformed()
        host, port = parse_address(address, cluster.config.http_port)
        secret = pairing.code_hash(code)
        cluster.become_own_machine()
        self._check_ends(describe_self(cluster, cluster.heartbeat.ports()), ends)
        return self._begin(PeerRoute(_source_for(host, ends), host), port, secret)

    def _begin(self, route: PeerRoute, port: int, secret: bytes) -> _Conversation:
        """Exchange keys, and take a new node id if both gateways have the same one from a cloned image.

        The reply cannot come from this gateway itself, which offers no pairing outside a cluster.
        """
        cluster = self._cluster

        def begin() -> _Conversation:
            joiner = pairing.Joiner(cluster.node_id, secret)
            channel = _Conversation(joiner, self._post, route, port, cluster.config.pair_path)
            channel.begin()
            return channel

        try:
            return begin()
        except pairing.SameIdentity:
            cluster.renew_identity()
            return begin()

    def finish(self) -> str:
        """Find out whether an agreed join is in force on the peer, and follow; a periodic job."""
        if self._cluster.foreign or self._cluster.store.joining() is None:
            return "nothing to finish"
        try:
            with self._cluster.change():
                joining = self._cluster.store.joining()
                return self._settle(*joining) if joining else "nothing to finish"
        except (PeerUnavailable, RequestRefused) as error:
            return f"not yet: {error.message}"

    def _check_ends(self, own: Facts, ends: Ends) -> None:
        """Check what can be checked without the peer."""
        state_dir = self._cluster.config.state_dir
        addresses = [str(end.address.ip) for end in ends.values()]
        findings = [
            *checks.check_disk(state_dir),
            *(finding for kind, end in ends.items() for finding in rules.check_end(own.ports, own.name, kind, end)),
            *checks.check_heartbeat_port(addresses, own.heartbeat_port),
        ]
        if "sync" not in ends:
            findings.append(
                Finding(
                    "sync_missing",
                    Sentence("There is no sync link."),
                    Sentence("Choose this gateway's interface for the sync link."),
                    "ends.sync.port",
                )
            )
        if any(finding.blocking for finding in findings):
            raise ChecksFailed(findings)

    def _preflight(
        self, channel: _Conversation, own: Facts, creator: Facts, settings: Settings, member: bool
    ) -> Report:
        report = Report()
        probe = self._cluster.heartbeat.probe_address
        report.add("membership", list(checks.check_membership(False, creator)))
        report.add("versions", list(checks.check_versions(own, creator)))
        report.add("clock", list(checks.check_clock(own.wall_s, creator)))
        report.add("image", list(check_image(own, creator)))
        report.add("port_names", list(checks.check_port_names(settings, own, creator)))
        report.add("settings", checks.check_settings(settings, own, creator))
        report.add("carrier", list(checks.check_carrier(settings, own.node_id, own.ports, joining=True)))
        report.add("managers", list(check_managers(managers_of(settings), bool(settings.routes))))
        if report.blocking:
            return report  # the remaining checks would report the same problem
        report.add("same_network", list(checks.check_same_network(settings, creator, probe)))
        routes = routes_between(settings, own.node_id, creator.node_id)
        report.add("http", list(checks.check_http(routes, creator)))
        config = self._cluster.config
        report.add("files", list(check_files(config)))
        if not report.blocking:
            report.add("ports", list(ports.check_files(routes, own, creator, config)))
        report.add("database", list(self._check_database(channel, own, creator, settings)))
        if not member:  # a member's heartbeat port is in use, and was tried before
            heard, peer_heard = self._echo(channel, routes, own.heartbeat_port)
            found = checks.check_heartbeats(routes, own.heartbeat_port, own.name, creator, heard, peer_heard)
            report.add("heartbeats", list(found))
        return report

    def _check_database(
        self, channel: _Conversation, own: Facts, creator: Facts, settings: Settings
    ) -> Iterator[Finding]:
        """Exchange database facts with the peer, and yield the obstacles to replication."""
        here = replication_preflight.identified(self._data.survey(settings) if self._data else None, own.node_id)
        answer = channel.ask("survey", database=None if here is None else here.to_dict())
        try:
            reported = answer["database"]
            there = None if reported is None else DatabaseFacts.from_dict(reported)
            joiner = GatewayData(own.name, here)
            other = GatewayData(creator.name, there)
            yield from replication_preflight.check_own(joiner)
            yield from replication_preflight.check_own(other)
            yield from replication_preflight.check_both(joiner, other)
            if self._data is None or here is None or there is None:
                return
            if names := replication_preflight.tables_that_differ(here, there):
                theirs = replication_preflight.layouts_from(channel.ask("layouts", names=names)["layouts"])
                yield from replication_preflight.check_layouts(
                    own.name, self._data.layouts(names), creator.name, theirs
                )
        except (KeyError, ValueError):
            raise _invalid_answer() from None
        yield from replication_preflight.check_port(
            routes_between(settings, own.node_id, creator.node_id), there.port, creator.name
        )

    @staticmethod
    def _echo(channel: _Conversation, routes: Mapping[str, PeerRoute], port: int) -> tuple[list[str], list[str]]:
        token = os.urandom(32)
        window = EchoWindow(routes, port, token)
        window.open()
        try:
            channel.ask("echo", token=token.hex())
            window.start()
        finally:
            heard = window.result()
        peer_heard = channel.ask("echo_result").get("heard", [])
        if not isinstance(peer_heard, list):
            raise _invalid_answer()
        return heard, [str(kind) for kind in peer_heard]

    def _agree(self, channel: _Conversation, settings: Settings, host: str, port: int) -> None:
        granted = channel.ask("propose")
        try:
            revision = Revision.from_dict(granted["revision"])
            keys = tuple(_key(key) for key in granted["keys"][:8])
            retired = tuple(_key(key) for key in granted.get("retired_keys", [])[:MAX_RETIRED_KEYS])
            facts = peer_facts(granted["facts"])
            lineage = tuple(str(digest)[:64] for digest in granted["lineage"][: revisions.MAX_LINEAGE])
            revision.verify(keys)
        except (KeyError, TypeError, ValueError, AttributeError, RevisionRefused):
            facts = None
        if facts is None or revision.settings != settings:
            with suppress(ClusterError):
                channel.ask("abort", tries=1)
            raise PairingFailed(
                Sentence("The other gateway's settings changed in the meantime."), Sentence("Join again.")
            )
        digest = revision.digest
        self._cluster.store.begin_joining(revision, keys, retired, facts, host, port)
        try:
            channel.ask("commit", COMMIT_TRIES, digest=digest)
        except ClusterError as error:
            # Perhaps it was carried out and only the answer is lost: only the peer knows.
            log.warning("The answer to the commit is missing: %s", error.message)
            if self._settle(revision, host, port) != "joined":
                raise
            return
        self._come_into_force(RevisionState(revision, lineage, peer_digest=digest))

    def _settle(self, revision: Revision, host: str, port: int) -> str:
        cluster = self._cluster
        facts = cluster.store.peer()
        if facts is None:
            cluster.store.forget_cluster()
            return "given up: the other gateway is unknown"
        between = routes_between(revision.settings, cluster.node_id, facts.node_id)
        routes = (PeerRoute("", host), *between.values())
        target = Recipient(facts.node_id, port, routes, cluster.store.keys())
        try:
            answer = self._rpc.ask("joined", timeout_s=4.0, target=target, digest=revision.digest)
        except PeerUnavailable as error:
            raise PeerUnavailable(
                Sentence(
                    "Both gateways agreed, but the other gateway's final confirmation is missing: %(why)s",
                    why=error.message,
                ),
                Sentence("This gateway keeps asking and joins automatically. You can also join again."),
            ) from None
        if answer.get("member") is not True:
            cluster.store.forget_cluster()
            return "given up: the other gateway has not applied the join"
        self._come_into_force(RevisionState(revision, peer_digest=revision.digest))
        return "joined"

    def _come_into_force(self, revision_state: RevisionState) -> None:
        cluster = self._cluster
        with cluster.state_lock:
            try:
                cluster.heartbeat.apply(cluster.membership(revision_state))
            except ClusterError:
                # The peer has applied settings that fail here. Leave, so that it does not wait for us.
                cluster.heartbeat.apply(None)
                other = self._rpc.peer(revision_state)
                cluster.store.forget_cluster()
                with suppress(ClusterError):
                    self._rpc.ask("left", timeout_s=4.0, target=other)
                raise
            cluster.store.finish_joining(revision_state)
        peer = cluster.store.peer()
        cluster.store.record(
            "joined",
            "info",
            Sentence("This gateway has joined %(name)s.", name=peer.name)
            if peer
            else Sentence("This gateway has joined a cluster."),
        )


def _introduce(channel: _Conversation, own: Facts, ends: Ends) -> tuple[Facts, Settings, bool]:
    """Return the creator's facts, its settings with this gateway in them, and whether this one is a member already."""
    reply = channel.ask("introduce", facts=own.to_dict(), ends=write(ends))
    try:
        creator = Facts.from_dict(reply["facts"])
        settings = with_joiner(from_dict(reply["settings"]), Node(own.node_id, own.name), ends)
        return creator, settings, reply["member"] is True
    except (KeyError, ValueError):
        raise _invalid_answer() from None


def _ask_inventory(channel: _Conversation) -> Inventory:
    """Return the creator's inventory. Versions 0.1.0 and 0.2.0 have none, but their survey has the tables' size."""
    with suppress(RequestRefused):
        return read(Inventory, channel.ask("inventory"))
    reported = channel.ask("survey", database=None)["database"]
    return Inventory(database_bytes=None if reported is None else _size_of(DatabaseFacts.from_dict(reported)))


def _size_of(database: DatabaseFacts | None) -> int | None:
    """Return the size of the shared tables; None if they could not be inspected."""
    return database.shared_bytes if database and database.tables else None


def _invalid_answer() -> PairingFailed:
    return PairingFailed(
        Sentence("The other gateway's answer is invalid."), Sentence("Check that both gateways run current firmware.")
    )


def _key(data: Any) -> Key:
    key = read(Key, data)
    if not 1 <= key.key_id <= 255 or len(key.secret) != 32:
        raise ValueError("key")
    return key


def _source_for(host: str, ends: Ends) -> str:
    """Return the own address whose network an address is in, or '' for whichever the kernel takes."""
    address = ip_address(host)
    return next((str(end.address.ip) for end in ends.values() if address in end.address.network), "")
