"""The node store: this gateway's persistent state. It is never replicated.

Thread-safe. The heartbeat loop must not call it: an fsync can take 100 ms.
"""

import hashlib
import logging
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated
from uuid import uuid4

from sqlalchemy import delete, func, select
from sqlalchemy.orm import Session

from ... import models as m
from ..agent_config import AgentConfig
from ..health import log as event_log
from ..health.data_freshness import JUST_JOINED, DataFreshness
from ..health.events import EventFacts, EventJson
from ..i18n.sentence import Sentence
from ..linux.clock import Moment, machine_boot_id, wall_time
from ..logs import FailureLog, sanitise_line
from ..settings.keys import Key
from ..settings.revisions import Revision, RevisionRefused, RevisionState
from ..values import PortNumber, between, max_length
from .attribution import EventUserAttribution
from .records import (
    clear_optional_table,
    events_from_rows,
    insert_into_optional_table,
    read_rows_of_optional_table,
    store_event_details,
)
from .revision_log import RevisionLog
from .sqlite import StoreError, StoreFile, damaged
from .takeovers import TakeoverCounts
from .terms import TermCounter

log = logging.getLogger(__name__)

FILE_NAME = "node.sqlite"
#: The number of old settings revisions that are kept in addition to those in use.
MAX_REVISIONS = 50
MAX_MACS = 64
MAX_RETIRED_KEYS = 8
MAX_EVIDENCE = 20
MAX_TEXT = 500

#: Tables that are cleared on leaving the cluster, in foreign-key order.
_CLUSTER_TABLES: tuple[type[m.Base], ...] = (
    m.ClusterKey,
    m.RetiredKey,
    m.RevisionHead,
    m.RevisionAncestor,
    m.SettingsRevision,
    m.Peer,
    m.PeerMac,
    m.Joining,
    m.Pairing,
    m.Maintenance,
    m.DataStanding,
    m.Guide,
)
#: Stands for the time at which a gateway without its first copy was last in step.
_NEVER_IN_STEP = "never"


@dataclass(frozen=True)
class PeerInfo:
    """The peer's latest report about itself."""

    refuses_unknown_keys = True

    node_id: Annotated[str, max_length(128)]
    name: Annotated[str, max_length(128)]
    firmware: Annotated[str, max_length(128)]
    version: Annotated[str, max_length(128)]
    protocol: Annotated[int, between(0, 65535)]
    http_port: PortNumber


@dataclass(frozen=True)
class PairingState:
    """The current one-time pairing code.

    :param code_hash: derived from the code; the code itself is never stored.
    :param expires_at_s: when the code expires, in seconds on the boot clock.
    :param joiner: the node id of the gateway that used the code. Empty while the code is unused.
    """

    code_hash: bytes
    expires_at_s: float
    joiner: str = ""


def machine_id(state_dir: Path) -> str:
    """Return the machine's id: ``machine-id`` in the state directory if there is one, else the system's, or ''."""
    for path in (state_dir / "machine-id", Path("/etc/machine-id")):
        with suppress(OSError):
            return path.read_text().strip()
    return ""


class NodeStore:
    """Identity, keys, settings revisions and events of this gateway.

    :param path: the database file.
    :param node_name: this gateway's name, which is recorded with each event.
    :raises StoreError: the file is damaged, has a newer schema, or cannot be opened.
    """

    def __init__(self, path: Path, node_name: str = "") -> None:
        self.path = path
        self.file = StoreFile(path)
        self.revisions = RevisionLog(self.file)
        self.terms = TermCounter(self.file)
        self.node_name = node_name
        self._stored_peer: PeerInfo | None = None
        self.attribution = EventUserAttribution()
        self.takeovers = TakeoverCounts(self.file.session)
        self.recorded = 0  # Counts the events since the agent started, so that pollers need not read the disk.
        self._trouble = FailureLog(log, "The node store can be written again", logging.WARNING)

    @classmethod
    def open(cls, config: AgentConfig) -> NodeStore:
        """Open the node store in the configured state directory."""
        return cls(Path(config.state_dir) / FILE_NAME, config.node_name)

    def close(self) -> None:
        self.file.close()

    def check_integrity(self) -> None:
        """Read all stored data that the cluster membership depends on, to detect damage early.

        :raises StoreError: a part is unreadable or invalid.
        """
        self.file.check_column_types()
        with self.file.session() as session:
            known = session.get(m.Identity, 1) is not None
            session.scalars(select(m.IdentityMac.mac)).all()
        _ = (
            self.node_id if known else "",
            self.keys(),
            self.retired_keys(),
            self.revision_state(),
            self.peer(),
            self.pairing(),
            self.terms.highest_reserved(),
            self.data_freshness(),
            self.joining(),
            self.maintenance_until(),
            self.peer_macs(),
            self.takeovers.counts(),
        )
        if (revision_state := self.revision_state()) is not None:
            try:  # Verify the stored key, because a corrupt key would make this gateway refuse the peer's messages.
                revision_state.applied.verify(self.keys())
            except RevisionRefused:
                raise damaged(self.path, Sentence("the cluster's key does not fit its settings")) from None
        elif not self.keys():  # Deleted keys may remain in the write-ahead log if the agent was killed while leaving.
            self.file.truncate_wal()

    # -- identity ---------------------------------------------------------------------------------------------

    def identify(self, machine: str, macs: Mapping[str, str]) -> bool:
        """Return whether the store was written on this machine.

        False means that the disk was cloned or moved: the machine id differs, or none of the known network cards is
        present. An empty list of cards is accepted, because drivers may not be loaded yet. If new cards cannot be
        stored now, a later call stores them.

        :param machine: the machine id, '' if there is none.
        :param macs: MACs of this machine's network cards, by port name.
        """
        with self.file.open_cache_clearing_session() as session:
            identity = session.get(m.Identity, 1)
            if identity is None:
                self._create_identity(session, uuid4().hex, machine, macs)
                return True
            if identity.machine_digest != _hash_machine_id(machine):
                return False
            known = set(session.scalars(select(m.IdentityMac.mac)))
            if known and macs and not known & {mac.lower() for mac in macs.values()}:
                return False
        try:
            with self.file.session() as session:
                self._remember_macs(session, macs, MAX_MACS - len(known))
        except StoreError as error:
            self._trouble.failed(f"New network cards are not noted yet: {error.message}")
        return True

    def reset_identity(self, machine: str, macs: Mapping[str, str]) -> None:
        """Give this machine a new node id, and forget its cluster."""
        self.forget_cluster()
        self.bind_identity(uuid4().hex, machine, macs)

    def bind_identity(self, node_id: str, machine: str, macs: Mapping[str, str]) -> None:
        """Give this machine a node id, and forget the machine on which the store was written."""
        with self.file.open_cache_clearing_session() as session:
            session.execute(delete(m.Identity))
            session.execute(delete(m.IdentityMac))
            self._create_identity(session, node_id, machine, macs)

    @staticmethod
    def _create_identity(session: Session, node_id: str, machine: str, macs: Mapping[str, str]) -> None:
        session.add(m.Identity(node_id=node_id, machine_digest=_hash_machine_id(machine)))
        NodeStore._remember_macs(session, macs, MAX_MACS)

    @staticmethod
    def _remember_macs(session: Session, macs: Mapping[str, str], limit: int) -> None:
        for port, mac in list(macs.items())[: max(limit, 0)]:
            session.merge(m.IdentityMac(mac=mac.lower(), port=port[:32]))

    @property
    def node_id(self) -> str:
        """This gateway's id, as 32 hex digits. Call :meth:`identify` first."""

        def read(session: Session) -> str:
            identity = session.get(m.Identity, 1)
            if identity is None:
                raise StoreError(Sentence("This gateway has no identity yet."), Sentence("Start the agent."))
            if re.fullmatch("[0-9a-f]{32}", identity.node_id) is None:
                raise damaged(self.path, Sentence("its node id cannot be read"))
            return identity.node_id

        return self.file.cached("node_id", read)

    # -- cluster ----------------------------------------------------------------------------------------------

    def keys(self) -> tuple[Key, ...]:
        """Return the cluster's keys. The first key signs messages."""

        return self.file.cached("keys", partial(_read_keys, m.ClusterKey))

    def retired_keys(self) -> tuple[Key, ...]:
        """Return the cluster's former keys, newest first. Replaced gateways still use them."""
        return self.file.cached("retired_keys", partial(_read_keys, m.RetiredKey))

    def retire_own_keys(self) -> None:
        """Mark this gateway's cluster keys as retired, because the gateway was replaced.

        If the write fails, the keys stay retired in the cache until the next change.
        """
        with self.file.lock:
            retired = (*self.keys(), *self.retired_keys())
            try:
                with self.file.open_cache_clearing_session() as session:
                    self._write_retired_keys(session, retired)
            except StoreError as error:
                log.warning("That this gateway was replaced is not stored yet: %s", error.message)
                self.file.cache["retired_keys"] = retired

    def revision_state(self) -> RevisionState | None:
        """Return the settings revisions of this gateway, or None outside of a cluster."""

        def read(session: Session) -> RevisionState | None:
            head = session.get(m.RevisionHead, 1)
            if head is None or head.applied is None:
                return None
            lineage = session.scalars(select(m.RevisionAncestor.digest).order_by(m.RevisionAncestor.position))
            return RevisionState(
                self.revisions.read(session, head.applied),
                tuple(lineage),
                self.revisions.read(session, head.prepared) if head.prepared else None,
                self.revisions.read(session, head.conflict) if head.conflict else None,
                head.peer_digest,
                self._read_peer_revision(session, head),
            )

        return self.file.cached("heads", read)

    def save_revision_state(self, revision_state: RevisionState, keys: Sequence[Key] | None = None) -> None:
        """Store the settings revisions, and the keys if given, in one transaction."""
        with self.file.open_cache_clearing_session() as session:
            self._write_revision_state(session, revision_state)
            if keys is not None:
                self._write_keys(session, keys)
            self._forget_old_revisions(session)

    @staticmethod
    def _write_revision_state(session: Session, revision_state: RevisionState) -> None:
        for revision in (
            revision_state.applied,
            revision_state.prepared,
            revision_state.conflict,
            revision_state.there,
        ):
            if revision is not None and session.get(m.SettingsRevision, revision.digest) is None:
                RevisionLog.add(session, revision)
                RevisionLog.store_current_user_as_author(session, revision)
        session.flush()
        session.merge(
            m.RevisionHead(
                id=1,
                applied=revision_state.applied.digest,
                prepared=revision_state.prepared.digest if revision_state.prepared else None,
                conflict=revision_state.conflict.digest if revision_state.conflict else None,
                peer_digest=revision_state.peer_digest,
            )
        )
        session.execute(delete(m.RevisionAncestor))
        session.add_all(m.RevisionAncestor(position=at, digest=item) for at, item in enumerate(revision_state.lineage))

    @staticmethod
    def _write_keys(session: Session, keys: Sequence[Key]) -> None:
        """Store the cluster keys, and mark the previous keys as retired in the same transaction."""
        former = [key for key in _read_keys(m.ClusterKey, session) if key not in keys]
        NodeStore._write_retired_keys(session, (*former, *_read_keys(m.RetiredKey, session)))
        session.execute(delete(m.ClusterKey))
        session.flush()
        session.add_all(m.ClusterKey(key_id=key.key_id, position=at, secret=key.secret) for at, key in enumerate(keys))

    @staticmethod
    def _write_retired_keys(session: Session, keys: Sequence[Key]) -> None:
        session.execute(delete(m.RetiredKey))
        kept = list(dict.fromkeys(keys))[:MAX_RETIRED_KEYS]
        session.add_all(m.RetiredKey(position=at, key_id=key.key_id, secret=key.secret) for at, key in enumerate(kept))

    def forget_cluster(self) -> None:
        """Leave the cluster: its keys, settings and codes are gone. The node id and the events stay."""
        with self.file.open_cache_clearing_session() as session:
            for table in _CLUSTER_TABLES:
                session.execute(delete(table))
            clear_optional_table(session, m.SETTINGS_TRIAL)
            self.terms.reset_if_exhausted(session)
            self.takeovers.forget(session)
            clear_optional_table(session, m.PORTS_WITH_GUESTS)
        self.file.truncate_wal()

    def joining(self) -> tuple[Revision, str, int] | None:
        """Return the revision of an unfinished join, with the peer's address and port."""

        def read(session: Session) -> tuple[Revision, str, int] | None:
            row = session.get(m.Joining, 1)
            head = session.get(m.RevisionHead, 1)
            if row is None or head is None or head.prepared is None:
                return None
            return self.revisions.read(session, head.prepared), row.address, self._read_http_port(row)

        return self.file.cached("joining", read)

    def begin_joining(
        self,
        revision: Revision,
        keys: Sequence[Key],
        retired: Sequence[Key],
        peer: PeerInfo,
        address: str,
        http_port: int,
    ) -> None:
        """Store the join that both gateways have agreed on, before the final confirmation is sent to the peer."""
        self.forget_cluster()
        with self.file.open_cache_clearing_session() as session:
            RevisionLog.add(session, revision)
            session.add(m.RevisionHead(id=1, applied=None, prepared=revision.digest, conflict=None))
            session.add(m.Joining(id=1, address=address, http_port=http_port))
            self._write_data_freshness(session, JUST_JOINED)
            self._write_keys(session, keys)
            self._write_retired_keys(session, retired)
            session.add(m.Peer(id=1, **vars(peer)))

    def finish_joining(self, revision_state: RevisionState) -> None:
        """Complete the join by storing the agreed settings as the applied settings."""
        with self.file.open_cache_clearing_session() as session:
            self._write_revision_state(session, revision_state)
            session.execute(delete(m.Joining))
            self.revisions.store_current_user_as_author(session, revision_state.applied)

    def peer(self) -> PeerInfo | None:
        """Return the peer's latest report about itself."""
        return self.file.cached("peer", self._read_peer)

    def _read_peer(self, session: Session) -> PeerInfo | None:
        row = session.get(m.Peer, 1)
        if row is None:
            return None
        return PeerInfo(row.node_id, row.name, row.firmware, row.version, row.protocol, self._read_http_port(row))

    def set_peer(self, peer: PeerInfo | None) -> None:
        """Store the peer's information if it has changed."""
        with self.file.session() as session:
            self.file.cache.pop("peer", None)
            if self._read_peer(session) == peer:
                return
            session.execute(delete(m.Peer))
            if peer is not None:
                session.add(m.Peer(id=1, **vars(peer)))

    def store_or_cache_peer_info(self, peer: PeerInfo) -> None:
        """Store the self-description that the peer sends with each request.

        If the write fails, the description is cached and written next time.
        """
        with self.file.lock:
            if self.file.cache.get("peer") == peer == self._stored_peer:
                return  # skip the write, or each request would write to the disk
            try:
                self._stored_peer = None
                self.set_peer(peer)
                self.file.cache["peer"] = self._stored_peer = peer
            except StoreError as error:
                self._trouble.failed(f"What {peer.name} tells about itself is not stored yet: {error.message}")
                self.file.cache["peer"] = peer

    def peer_macs(self) -> dict[str, str]:
        """Return the MAC addresses of the peer's ports that carry virtual IPs, by port name."""
        with self.file.session() as session:
            macs = {row.port: row.mac for row in session.scalars(select(m.PeerMac))}
        if not all(re.fullmatch("[0-9a-f]{2}(:[0-9a-f]{2}){5}", mac, re.ASCII) for mac in macs.values()):
            raise damaged(self.path, Sentence("the other gateway's MAC cannot be read"))
        return macs

    def remember_peer_macs(self, macs: Mapping[str, str]) -> None:
        """Store the peer's authenticated MAC addresses, so that its ARP replies are recognised after a restart."""
        with self.file.session() as session:
            session.execute(delete(m.PeerMac))
            session.add_all(m.PeerMac(port=port[:32], mac=mac) for port, mac in macs.items())

    def _read_http_port(self, row: m.Peer | m.Joining) -> int:
        if not 0 < row.http_port < 65536:
            raise damaged(self.path, Sentence("the other gateway's TCP port is invalid"))
        return row.http_port

    def _read_peer_revision(self, session: Session, head: m.RevisionHead) -> Revision | None:
        """Return the peer's applied revision, if it is known and differs from ours."""
        if head.peer_digest == head.applied or session.get(m.SettingsRevision, head.peer_digest) is None:
            return None
        return self.revisions.read(session, head.peer_digest)

    @staticmethod
    def _forget_old_revisions(session: Session) -> None:
        head = session.get_one(m.RevisionHead, 1)
        used = [digest for digest in (head.applied, head.prepared, head.conflict, head.peer_digest) if digest]
        newest = select(m.SettingsRevision.digest).order_by(m.SettingsRevision.number.desc()).limit(MAX_REVISIONS)
        session.execute(
            delete(m.SettingsRevision).where(
                m.SettingsRevision.digest.not_in(used), m.SettingsRevision.digest.not_in(newest)
            )
        )

    # -- pairing ----------------------------------------------------------------------------------------------

    def pairing(self) -> PairingState | None:
        """Return the current pairing code. A code from an earlier boot is invalid, because its age is unknown."""

        def read(session: Session) -> PairingState | None:
            row = session.get(m.Pairing, 1)
            if row is None or row.boot_id != machine_boot_id():
                return None
            return PairingState(row.code_hash, row.expires_at_s, row.joiner)

        return self.file.cached("pairing", read)

    def set_pairing(self, state: PairingState | None) -> None:
        """Store the pairing code's state, or forget it."""
        with self.file.open_cache_clearing_session() as session:
            session.execute(delete(m.Pairing))
            if state is not None:
                session.add(m.Pairing(boot_id=machine_boot_id(), **vars(state)))

    # -- data freshness ---------------------------------------------------------------------------------------

    def data_freshness(self) -> DataFreshness:
        """Return the stored record of how up to date this gateway's data is, compared with the peer's."""
        with self.file.session() as session:
            row = session.get(m.DataStanding, 1)
            if row is None:
                return DataFreshness()
            if row.in_step_at == _NEVER_IN_STEP and row.followed:
                return JUST_JOINED
            awaits_reboot = bool(read_rows_of_optional_table(session, m.AWAITED_REBOOT))
            return DataFreshness(row.followed, row.behind, row.in_step_at, row.degraded_at, awaits_reboot=awaits_reboot)

    def save_data_freshness(self, data_freshness: DataFreshness) -> None:
        """Store how fresh this gateway's data is, compared with the peer's."""
        with self.file.session() as session:
            self._write_data_freshness(session, data_freshness)

    @staticmethod
    def _write_data_freshness(session: Session, known: DataFreshness) -> None:
        at = _NEVER_IN_STEP if known.lacks_copy else known.in_step_at
        row = m.DataStanding(followed=known.followed, behind=known.behind, in_step_at=at, degraded_at=known.degraded_at)
        row.id = 1
        session.merge(row)
        clear_optional_table(session, m.AWAITED_REBOOT)
        if known.awaits_reboot:
            insert_into_optional_table(session, m.AWAITED_REBOOT, awaited=True)

    # -- maintenance and events -------------------------------------------------------------------------------

    def maintenance_until(self) -> Moment | None:
        """Return until when this gateway is in maintenance, or None."""

        def read(session: Session) -> Moment | None:
            row = session.get(m.Maintenance, 1)
            return Moment(row.boot_id, row.boot_s, row.wall) if row else None

        return self.file.cached("maintenance", read)

    def set_maintenance_until(self, until: Moment | None) -> None:
        """Store until when this gateway is in maintenance."""
        with self.file.open_cache_clearing_session() as session:
            session.execute(delete(m.Maintenance))
            if until is not None:
                session.add(m.Maintenance(id=1, **vars(until)))

    def count_takeover(self) -> None:
        """Count a takeover by this gateway."""
        self.takeovers.add(self.node_id)

    def ports_with_guests(self) -> frozenset[str]:
        with self.file.session() as session:
            return frozenset(port for (port,) in read_rows_of_optional_table(session, m.PORTS_WITH_GUESTS))

    def add_ports_with_guests(self, ports: frozenset[str]) -> None:
        with self.file.session() as session:
            for port in ports:
                insert_into_optional_table(session, m.PORTS_WITH_GUESTS, port=port)

    def has_failed_takeover(self) -> bool:
        """Return whether this gateway has returned the role, and no failover to it has worked since."""
        with self.file.session() as session:
            return bool(read_rows_of_optional_table(session, m.FAILED_TAKEOVER))

    def set_failed_takeover(self, failed: bool) -> None:
        with self.file.session() as session:
            insert_into_optional_table(session, m.FAILED_TAKEOVER, failed=True)
            if not failed:
                session.execute(delete(m.FAILED_TAKEOVER))

    def record(
        self,
        kind: str,
        severity: str,
        text: str,
        evidence: Sequence[str] = (),
        facts: EventFacts | None = None,
        at: str = "",
    ) -> None:
        """Write an event to the log, and store it."""
        event_log.log_event(kind, severity, text, evidence, facts)
        self.store_event(kind, severity, text, evidence, facts, at)

    def store_event(
        self,
        kind: str,
        severity: str,
        text: str,
        evidence: Sequence[str],
        facts: EventFacts | None = None,
        at: str = "",
    ) -> None:
        """Store an event; the oldest beyond :data:`~flask_hsmx_cluster.models.MAX_EVENTS` are forgotten.

        A failed write, as on a full disk, raises nothing. The event is then only in the agent's log.

        :param at: when the event happened; empty for now.
        """
        name = self.attribution.find_user(kind, facts or {})
        facts = self.attribution.mark_upgrade(kind, facts)
        text = sanitise_line(text)
        evidence = [sanitise_line(item) for item in evidence]
        row = m.Event(
            at=at or wall_time(), kind=kind[:64], severity=severity[:16], text=text[:MAX_TEXT], node=self.node_name
        )
        row.evidence = [
            m.EventEvidence(position=position, text=item[:MAX_TEXT])
            for position, item in enumerate(evidence[:MAX_EVIDENCE])
        ]
        try:
            with self.file.session() as session:
                session.add(row)
                session.flush()
                store_event_details(session, row.id, [row.text, *(item.text for item in row.evidence)], name, facts)
                session.execute(delete(m.Event).where(m.Event.id <= row.id - m.MAX_EVENTS))
            self.recorded += 1
        except StoreError as error:
            self._trouble.failed(f"Events are in this log only: {error.message}")
        else:
            self._trouble.over()

    def events(self, limit: int = 100, before: int | None = None) -> list[EventJson]:
        """Return the stored events in their JSON form, newest first."""
        query = select(m.Event).order_by(m.Event.id.desc()).limit(limit)
        if before is not None:
            query = query.where(m.Event.id < before)
        with self.file.session() as session:
            return events_from_rows(session, session.scalars(query).all())

    def open_alarms(self) -> list[EventJson]:
        """Return the event that began each alarm whose end is not recorded."""
        latest = select(func.max(m.Event.id)).where(m.Event.kind.startswith("alarm_")).group_by(m.Event.kind)
        query = select(m.Event).where(m.Event.id.in_(latest), m.Event.severity != "info").order_by(m.Event.id.desc())
        with self.file.session() as session:
            return events_from_rows(session, session.scalars(query).all())


def _read_keys(table: type[m.ClusterKey | m.RetiredKey], session: Session) -> tuple[Key, ...]:
    return tuple(Key(*row) for row in session.execute(select(table.key_id, table.secret).order_by(table.position)))


def _hash_machine_id(machine: str) -> str:
    return hashlib.sha256(b"hsmx-cluster machine\0" + machine.encode()).hexdigest() if machine else ""
