"""Forming a cluster, on the gateway that shows the pairing code. :mod:`.join` is the counterpart.

::

    joiner                                   creator
    introduce  facts, ends         ->        facts, settings
    survey     own database        ->        its database; where both look different, `layouts` asks for more
    echo       token               ->        (both send and listen on every link)
    echo_result                    ->        which links were heard
    propose                        ->        checks itself, prepares; cluster keys and the signed settings
    (stores what was agreed)
    commit     digest              ->        puts the settings in force
    (puts the settings in force)

A preview is a conversation of its own: ``introduce``, then ``inventory``. It does not use the code up.

Before ``commit``, the only change is a prepared revision, which is dropped automatically. If the reply to ``commit`` is
lost, the joiner repeats it. It then keeps asking with the cluster key, even after a restart:
:meth:`.join.Joining.finish`.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_interface
from typing import Any

from ..agent.cluster import Cluster
from ..agent.store.store import PairingState, PeerInfo
from ..core.rpc.client import read_json
from ..errors import ChecksFailed, ClusterError, Finding, RequestRefused
from ..interfaces import config as interfaces_config
from ..linux.clock import boot_time_s, wall_time
from ..preflight import checks
from ..preflight import ports as preflight_ports
from ..preflight.checks import EchoWindow, Facts, Report
from ..replication import preflight as replication_preflight
from ..replication.manager import ReplicationManager
from ..replication.preflight import DatabaseFacts, GatewayData
from ..sentence import Sentence, with_keys
from ..settings import revisions
from ..settings.model import PREFERRED_DELAY_MIN, Link, LinkEnd, LinkKind, Node, Settings, to_dict
from ..settings.revisions import RevisionState
from ..values import Json, write
from . import inventory, pairing
from .own_facts import describe_self
from .rpc import NOT_UNDERSTOOD, PeerRPC, routes_between

log = logging.getLogger(__name__)

#: How long a pairing message waits for another one, s.
PAIRING_LOCK_S = 5.0

LINK_KINDS: tuple[LinkKind, ...] = ("sync", "backup", "service")

Ends = Mapping[LinkKind, LinkEnd]


def ends_from(data: Any) -> dict[LinkKind, LinkEnd]:
    """Return the ends of links from their dict form.

    :raises ChecksFailed: they are malformed; the finding names the field.
    """
    if not isinstance(data, dict) or not set(data) <= set(LINK_KINDS):
        raise ChecksFailed(
            [
                Finding(
                    "malformed",
                    Sentence("The links' interfaces and addresses are invalid."),
                    Sentence("Give an interface and an address for each link: sync, backup, service."),
                )
            ]
        )
    ends: dict[LinkKind, LinkEnd] = {}
    for kind in LINK_KINDS:
        end = data.get(kind)
        if end is None:
            continue
        try:
            port = end["port"]
            address = ip_interface(end["address"])
            if not isinstance(port, str) or len(port) > 64 or not isinstance(end["address"], str):
                raise ValueError("port")
        except (KeyError, TypeError, ValueError):
            raise ChecksFailed(
                [
                    Finding(
                        "address",
                        Sentence("The %(kind)s link's interface or address is invalid.", kind=kind),
                        Sentence("Enter an interface and an address with prefix length, for example 192.0.2.10/24."),
                        f"ends.{kind}.address",
                    )
                ],
            ) from None
        ends[kind] = LinkEnd(port, address)
    return ends


def with_joiner(settings: Settings, node: Node, ends: Ends) -> Settings:
    """Return settings with a second gateway and its ends of the links in them."""
    others = tuple(member for member in settings.nodes if member.node_id != node.node_id)
    links = {link.kind: {key: end for key, end in link.ends.items() if key != node.node_id} for link in settings.links}
    for kind, end in ends.items():
        links.setdefault(kind, {})[node.node_id] = end
    return replace(
        settings,
        nodes=(*others, node),
        links=tuple(Link(kind, links[kind]) for kind in LINK_KINDS if kind in links),
    )


def without(settings: Settings, node_id: str) -> Settings:
    """Return settings with a gateway, its ends of the links and its own addresses taken out."""
    return replace(
        settings,
        nodes=tuple(node for node in settings.nodes if node.node_id != node_id),
        links=tuple(
            Link(link.kind, {key: end for key, end in link.ends.items() if key != node_id}) for link in settings.links
        ),
        interfaces=interfaces_config.without(settings.interfaces, node_id),
        advanced=replace(settings.advanced, preferred="", preferred_delay_min=PREFERRED_DELAY_MIN[1]),
    )


@dataclass
class _Guest:
    """The gateway that is joining.

    :param database: None until it has reported a database, or if it shares none.
    """

    facts: Facts
    ends: Ends
    window: EchoWindow | None = None
    database: DatabaseFacts | None = None


class Creator:
    """The gateway that shows pairing codes and lets another one join.

    :param data: None if the database is never shared.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, data: ReplicationManager | None = None) -> None:
        self._cluster = cluster
        self._data = data
        self._lock = threading.Lock()
        self._offerer: pairing.Offerer | None = None
        self._guest: _Guest | None = None
        self._window: EchoWindow | None = None
        rpc.handle("joined", self._on_joined, strangers=True)

    def new_code(self) -> Json:
        """Return a new code, which invalidates the previous one.

        :raises RequestRefused: not in a cluster, or it has two gateways.
        """
        revision_state = self._cluster.require_revision_state()
        if self._cluster.has_peer(revision_state):
            raise RequestRefused(
                Sentence("The cluster already has two gateways."),
                Sentence(
                    "Let the other gateway leave first. If it has failed permanently, replace it "
                    "on the status page or with `flask cluster replace`."
                ),
            )
        code = pairing.new_code()
        state = PairingState(pairing.code_hash(code), boot_time_s() + pairing.LIFETIME_S)
        with self._lock:
            self._cluster.store.set_pairing(state)
            self._offerer = None
        return {"code": code, "expires_in_s": pairing.LIFETIME_S}

    def status(self) -> Json | None:
        """Return the state of the current code for the verb ``status``."""
        state = self._cluster.store.pairing()
        left_s = state.expires_at_s - boot_time_s() if state else 0
        if state is None or left_s <= 0 or state.joiner:
            return None
        return {"expires_in_s": int(left_s)}

    def expire(self) -> None:
        """Delete an expired code and its keys; a periodic job."""
        state = self._cluster.store.pairing()
        if state is not None and boot_time_s() >= state.expires_at_s:
            with self._lock:
                self._cluster.store.set_pairing(None)
                self._offerer = self._guest = None

    def receive(self, data: bytes) -> bytes:
        """Return the answer to a message of the public pairing endpoint."""
        if not self._lock.acquire(timeout=PAIRING_LOCK_S):
            return pairing.busy()
        try:
            offerer = self._current_offerer()
            return offerer.receive(data, boot_time_s(), self._handle) if offerer else pairing.refused()
        finally:
            self._lock.release()

    def _current_offerer(self) -> pairing.Offerer | None:
        state = self._cluster.store.pairing()
        if state is None or self._cluster.revision_state() is None:
            self._offerer = None
        elif self._offerer is None:
            self._offerer = pairing.Offerer(
                self._cluster.node_id,
                state.code_hash,
                state.expires_at_s,
                state.joiner,
                self._on_wrong_code,
            )
        return self._offerer

    def _on_wrong_code(self) -> None:
        self._cluster.store.record(
            "pairing_attempt",
            "warning",
            Sentence("A wrong pairing code was sent to this gateway."),
            [
                Sentence("the correct code is still valid"),
                Sentence("further wrong codes are not recorded until a new code is shown"),
            ],
        )

    def _handle(self, joiner: str, payload: bytes) -> bytes:
        """Answer a request of a joiner that knows the code; never raises."""
        handlers = {
            "introduce": self._introduce,
            "inventory": self._inventory,
            "survey": self._survey,
            "layouts": self._layouts,
            "echo": self._echo,
            "echo_result": self._echo_result,
            "propose": self._propose,
            "commit": self._commit,
            "abort": self._abort,
        }
        try:
            data = read_json(payload)
            result = handlers[data["verb"]](joiner, data["arguments"])
            answer: Json = {"ok": True, "result": result}
        except ClusterError as error:
            answer = {"ok": False, "error": error.as_dict()}
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            log.warning("A joining gateway sent an invalid request: %r", error)
            refused = RequestRefused(NOT_UNDERSTOOD, Sentence("Update its firmware."))
            answer = {"ok": False, "error": refused.as_dict()}
        except Exception:
            log.exception("A pairing step failed")
            refused = RequestRefused(
                Sentence("The other gateway could not complete the request."),
                Sentence("For details, run `journalctl -u hsmx-cluster-agent` on the other gateway."),
            )
            answer = {"ok": False, "error": refused.as_dict()}
        return json.dumps(with_keys(answer)).encode()

    def _introduce(self, joiner: str, arguments: Json) -> Json:
        facts = Facts.from_dict(arguments["facts"])
        if facts.node_id != joiner:
            raise ValueError("node id")
        revision_state = self._cluster.require_revision_state()
        own = describe_self(self._cluster, self._cluster.heartbeat.ports())
        if self._has_other(revision_state, joiner):
            raise ChecksFailed(list(checks.check_membership(False, own)))
        if facts.protocol < revision_state.applied.settings.protocol:  # it could not read the settings in the reply
            raise ChecksFailed(list(checks.check_versions(own, facts)))
        self._guest = _Guest(facts, ends_from(arguments["ends"]))
        member = any(node.node_id == joiner for node in revision_state.applied.settings.nodes)
        # A joiner that is already a member has lost a reply. It does not count as another gateway.
        own_facts = replace(own, in_cluster=False)
        return {"facts": own_facts.to_dict(), "settings": to_dict(revision_state.applied.settings), "member": member}

    def _inventory(self, joiner: str, _arguments: Json) -> Json:
        self._guest_of(joiner)
        return dict(write(inventory.take(self._cluster.config, self._data)))

    def _survey(self, joiner: str, arguments: Json) -> Json:
        guest = self._guest_of(joiner)
        reported = arguments["database"]
        guest.database = None if reported is None else DatabaseFacts.from_dict(reported)
        own = self._own_database(self._settings_with(guest)).database
        return {"database": None if own is None else own.to_dict()}

    def _layouts(self, joiner: str, arguments: Json) -> Json:
        self._guest_of(joiner)
        names = [str(name) for name in arguments["names"]][: replication_preflight.MAX_LAYOUTS]
        found = self._data.layouts(names) if self._data else {}
        return {"layouts": [layout.to_dict() for layout in found.values()]}

    def _own_database(self, settings: Settings) -> GatewayData:
        found = self._data.survey(settings) if self._data else None
        return GatewayData(
            self._cluster.config.node_name, replication_preflight.identified(found, self._cluster.node_id)
        )

    def _echo(self, joiner: str, arguments: Json) -> Json:
        guest = self._guest_of(joiner)
        token = bytes.fromhex(arguments["token"])
        if len(token) != 32:
            raise ValueError("token")
        own_id = self._cluster.node_id
        routes = routes_between(self._settings_with(guest), own_id, joiner)
        if self._window is not None:
            self._window.result()  # one at a time: each has threads and sockets
        guest.window = self._window = EchoWindow(routes, self._cluster.config.heartbeat_port, token)
        guest.window.open()
        guest.window.start(2 * checks.ECHO_WINDOW_S)
        return {}

    def _echo_result(self, joiner: str, _arguments: Json) -> Json:
        guest = self._guest_of(joiner)
        heard = guest.window.result() if guest.window else []
        return {"heard": heard}

    def _propose(self, joiner: str, _arguments: Json) -> Json:
        guest = self._guest_of(joiner)
        cluster = self._cluster
        settings = self._settings_with(guest)
        ports = cluster.heartbeat.ports()
        own = describe_self(cluster, ports)
        report = Report()
        report.add("settings", checks.check_settings(settings, own, guest.facts))
        report.add("carrier", list(checks.check_carrier(settings, own.node_id, ports, joining=True)))
        report.add("disk", list(checks.check_disk(cluster.config.state_dir)))
        report.add("versions", list(checks.check_versions(own, guest.facts)))
        report.add("port_names", list(checks.check_port_names(settings, own, guest.facts)))
        routes = routes_between(settings, own.node_id, joiner)
        report.add("http", list(checks.check_http(routes, guest.facts)))
        report.add("database", list(self._check_database(guest, settings)))
        if report.blocking:
            raise ChecksFailed(report.findings)
        for finding in preflight_ports.check_files(routes, own, guest.facts, cluster.config):
            cluster.store.record("preflight", "warning", finding.text, [finding.remedy])
        with cluster.change(), cluster.state_lock:
            revision_state = cluster.require_revision_state()
            if revision_state.applied.settings == settings:
                revision = revision_state.applied
                lineage = revision_state.lineage
            else:
                name = cluster.config.node_name
                key = cluster.signing_key()
                drafted = revisions.draft(revision_state, settings, own.node_id, name, wall_time(), key)
                prepared = revisions.prepare(revision_state, drafted)
                cluster.store.save_revision_state(prepared)
                revision = drafted
                lineage = (revision_state.applied.digest, *revision_state.lineage)[: revisions.MAX_LINEAGE]
        return {
            "revision": revision.to_dict(),
            "lineage": list(lineage),
            "keys": write(cluster.store.keys()),
            "retired_keys": write(cluster.store.retired_keys()),
            "facts": cluster.own_info().__dict__,
        }

    def _check_database(self, guest: _Guest, settings: Settings) -> Iterator[Finding]:
        """Repeat the joiner's database checks, and check that its database is reachable."""
        own = self._own_database(settings)
        other = GatewayData(guest.facts.name, guest.database)
        yield from replication_preflight.check_own(own)
        yield from replication_preflight.check_both(joiner=other, creator=own)
        if own.database is not None and guest.database is not None:
            routes = routes_between(settings, self._cluster.node_id, guest.facts.node_id)
            yield from replication_preflight.check_port(routes, guest.database.port, guest.facts.name)

    def _commit(self, joiner: str, arguments: Json) -> Json:
        guest = self._guest_of(joiner)
        cluster = self._cluster
        digest = str(arguments["digest"])
        facts = guest.facts
        with cluster.change(), cluster.state_lock:
            revision_state = cluster.require_revision_state()
            if revision_state.applied.digest != digest:
                former_peer = cluster.store.peer()
                applied = revisions.confirmed(revisions.apply(revision_state, digest), digest)
                cluster.store.set_peer(
                    PeerInfo(joiner, facts.name, facts.firmware, facts.version, facts.protocol, facts.http_port)
                )
                try:
                    cluster.apply_settings(applied)
                except BaseException:
                    cluster.store.set_peer(former_peer)
                    cluster.store.save_revision_state(revisions.abort(revision_state, digest))
                    raise
                cluster.store.record("joined", "info", Sentence("%(name)s has joined the cluster.", name=facts.name))
            self._use_up_code(joiner)
        return {"done": True}

    def _abort(self, joiner: str, _arguments: Json) -> Json:
        self._guest_of(joiner)
        with self._cluster.state_lock:
            revision_state = self._cluster.require_revision_state()
            self._cluster.store.save_revision_state(revisions.drop_prepared(revision_state, self._cluster.node_id))
        self._guest = None
        return {}

    def _on_joined(self, _sender: str, arguments: Json) -> Json:
        """Answer a joiner that lost the reply to its commit. A *no* is final: it drops the prepared revision."""
        digest = str(arguments.get("digest"))
        with self._cluster.state_lock:
            revision_state = self._cluster.require_revision_state()
            if revision_state.knows(digest):
                return {"member": True}
            self._cluster.store.save_revision_state(revisions.abort(revision_state, digest))
        return {"member": False}

    def _use_up_code(self, joiner: str) -> None:
        """Only this joiner may use the code from now on, to recover a lost answer."""
        state = self._cluster.store.pairing()
        if state is not None and not state.joiner:
            self._cluster.store.set_pairing(replace(state, joiner=joiner))
        if self._offerer is not None:
            self._offerer.joiner = joiner

    def _guest_of(self, joiner: str) -> _Guest:
        if self._guest is None or self._guest.facts.node_id != joiner:
            raise RequestRefused(
                Sentence("Another gateway has started to join in the meantime."),
                Sentence("Join again from the gateway that you want in the cluster."),
            )
        return self._guest

    def _settings_with(self, guest: _Guest) -> Settings:
        settings = self._cluster.require_revision_state().applied.settings
        return with_joiner(settings, Node(guest.facts.node_id, guest.facts.name), guest.ends)

    @staticmethod
    def _has_other(revision_state: RevisionState, joiner: str) -> bool:
        nodes = revision_state.applied.settings.nodes
        return len(nodes) == 2 and all(node.node_id != joiner for node in nodes)
