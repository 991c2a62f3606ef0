"""This gateway's membership. Keeps the node store and the heartbeat loop consistent."""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Protocol

from ...errors import ClusterError, Replaced, RequestRefused
from ...version import PROTOCOL, __version__
from ..agent_config import AgentConfig
from ..health.status import PathStatus
from ..heartbeat import topology
from ..heartbeat.interface import HeartbeatService
from ..heartbeat.topology import Membership
from ..i18n.sentence import Sentence
from ..settings import interfaces as interfaces_config
from ..settings.keys import Key
from ..settings.model import Node, Settings
from ..settings.revisions import RevisionState, drop_prepared
from ..store.sqlite import StoreError
from ..store.store import NodeStore, PeerInfo, machine_id
from .own_addresses import Addresses, AddressSetter, OwnAddresses

log = logging.getLogger(__name__)

#: How long a change waits for another one to end, s.
CHANGE_TIMEOUT_S = 2.0

#: The kind of port whose MAC identifies the machine. Virtual devices have random MACs, or the same on both gateways.
_CARD = "ethernet"


class PeerAddressListener(Protocol):
    """Learns from which addresses the other gateway will send, before its packets arrive."""

    def follow_settings(self, coming: RevisionState | None) -> None:
        """The settings in force have changed, or these are about to be applied."""

    def expect_addresses(self, addresses: Sequence[str]) -> None:
        """The other gateway is about to probe from addresses that are in no settings yet."""


class Cluster:
    """This gateway's identity and membership.

    :param setter: sets own addresses; replaced in tests.
    """

    def __init__(
        self, config: AgentConfig, store: NodeStore, heartbeat: HeartbeatService, setter: AddressSetter | None = None
    ) -> None:
        self._config = config
        self._store = store
        self._heartbeat = heartbeat
        #: Held while heads are read, changed and stored; never while the other gateway is asked.
        self.state_lock = threading.RLock()
        self._change_lock = threading.Lock()
        self._own = OwnAddresses(config.state_dir, store.record, config.own_addresses == "host", setter)
        self.address_listeners: list[PeerAddressListener] = []
        #: True on a machine that is not the one on which the store was written: it stays out of the cluster.
        self.foreign = False
        self._copied = False  # like ``foreign``, but also outside of a cluster
        #: Kinds of links that drop large packets while another one carries them.
        self.avoided: frozenset[str] = frozenset()

    # -- identity ---------------------------------------------------------------------------------------------

    def identify(self) -> None:
        """Find out whether this machine is the one that the node store belongs to."""
        former = self.foreign
        self._copied = not self._store.identify(self.machine_id(), self._macs())
        # An agent may have run in the firmware image. That matters only for a cluster member.
        member = self._store.revision_state() is not None or self._store.joining() is not None
        self.foreign = self._copied and member
        if self.foreign and not former:
            self._store.record(
                "foreign_machine",
                "critical",
                Sentence("This gateway's node store was written on another machine: it stays out of the cluster."),
                [Sentence("the machine id or the network cards differ from those in the node store")],
            )

    def become_own_machine(self) -> None:
        """Give a cloned gateway an identity of its own, before it creates or joins a cluster."""
        if self._copied:
            self.renew_identity()

    def renew_identity(self) -> None:
        """Give this gateway another node id; it is in no cluster."""
        self._store.reset_identity(self.machine_id(), self._macs())
        self.foreign = self._copied = False

    def machine_id(self) -> str:
        return machine_id(Path(self._config.state_dir))

    def _macs(self) -> dict[str, str]:
        return {
            str(port["name"]): str(port["mac"])
            for port in self._heartbeat.ports()
            if port["mac"] and port["kind"] == _CARD
        }

    @property
    def node_id(self) -> str:
        return self._store.node_id

    # -- state ------------------------------------------------------------------------------------------------

    def revision_state(self) -> RevisionState | None:
        """Return the settings revisions, or None outside of a cluster."""
        return None if self.foreign else self._store.revision_state()

    def require_revision_state(self) -> RevisionState:
        """Return the settings revisions.

        :raises RequestRefused: this gateway is not in a cluster.
        """
        revision_state = self.revision_state()
        if revision_state is None:
            raise RequestRefused(
                Sentence("This gateway is not in a cluster."), Sentence("Create a cluster, or join one.")
            )
        return revision_state

    def settings(self) -> Settings | None:
        """Return the settings in force, or None outside of a cluster."""
        revision_state = self.revision_state()
        return revision_state.applied.settings if revision_state else None

    def require_settings(self) -> Settings:
        """Return the settings in force.

        :raises RequestRefused: this gateway is not in a cluster.
        """
        return self.require_revision_state().applied.settings

    def peer(self) -> Node | None:
        """Return the other gateway as the settings in force name it; None if there is none."""
        settings = self.settings()
        return settings.peer_of(self.node_id) if settings else None

    def require_unformed(self) -> None:
        """Raise :class:`RequestRefused` if this gateway is in a cluster."""
        if self.revision_state() is not None:
            raise RequestRefused(
                Sentence("This gateway is in a cluster already."), Sentence("Leave that cluster first.")
            )

    def has_peer(self, revision_state: RevisionState) -> bool:
        """Whether there is another gateway in the cluster."""
        return revision_state.applied.settings.peer_of(self.node_id) is not None

    def is_peer_address(self, address: str, loopback: bool = True) -> bool:
        """Return whether requests of the other gateway may come from here: its link addresses in the settings in
        force, here or there, or in those that are being agreed. A web server on this machine that hands requests on
        counts too, unless ``loopback`` is False.
        """
        try:
            asker = ip_address(address)
        except ValueError:
            return False
        asker = getattr(asker, "ipv4_mapped", None) or asker
        if asker.is_loopback:
            return loopback
        revision_state = self.revision_state()
        joining = self._store.joining()
        revisions = [revision_state.applied, revision_state.prepared, revision_state.there] if revision_state else []
        revisions += [joining[0]] if joining else []
        return any(
            end.address.ip == asker
            for revision in revisions
            if revision is not None
            for link in revision.settings.links
            for node_id, end in link.ends.items()
            if node_id != self.node_id
        )

    def best_first(self, kinds: Iterable[str], paths: Iterable[PathStatus]) -> list[str]:
        """Return kinds of links in the order in which to try them: sound ones, MTU black holes, silent ones.

        :param paths: the heartbeat's, as its snapshot has them.
        """
        living = {path["kind"] for path in paths if path["state"] == "up"}
        return sorted(kinds, key=lambda kind: (kind not in living, kind in self.avoided))

    def role(self) -> str:
        """Return ``standalone``, ``passive`` or ``active``."""
        return self._heartbeat.role

    def signing_key(self) -> Key:
        """Return the key that signs."""
        keys = self._store.keys()
        if not keys:
            raise RequestRefused(
                Sentence("This gateway has no cluster key."), Sentence("Leave the cluster, and join it again.")
            )
        return keys[0]

    @property
    def replaced(self) -> bool:
        """Whether the cluster has gone on without this gateway: its own key is a retired one."""
        return not self.foreign and self._retired(self._store.keys())

    def _retired(self, keys: Sequence[Key]) -> bool:
        return not set(keys).isdisjoint(self._store.retired_keys())

    def membership(
        self, revision_state: RevisionState | None = None, keys: Sequence[Key] = (), claim: bool = False
    ) -> Membership | None:
        """Return the membership for the heartbeat loop; None outside of a cluster, or after a replacement."""
        revision_state = revision_state or self.revision_state()
        keys = tuple(keys) or self._store.keys()
        if revision_state is None or self._retired(keys):
            return None
        known = (*self._store.keys(), *self._store.retired_keys())
        return Membership(
            node_id=self.node_id,
            settings=revision_state.applied.settings,
            revision=revision_state.applied.number,
            keys=keys,
            claim=claim,
            digest=revision_state.applied.digest,
            retired=tuple(key for key in known if key not in keys),
            there=revision_state.there.settings if revision_state.there else None,
        )

    # -- changes ----------------------------------------------------------------------------------------------

    @contextmanager
    def change(self) -> Iterator[None]:
        """Let one change of settings or membership at a time begin on this gateway.

        :raises RequestRefused: another one is under way.
        """
        if not self._change_lock.acquire(timeout=CHANGE_TIMEOUT_S):
            raise RequestRefused(
                Sentence("The cluster is being changed right now."), Sentence("Try again in a few seconds.")
            )
        try:
            yield
        finally:
            self._change_lock.release()

    def apply_settings(
        self, revision_state: RevisionState, keys: Sequence[Key] | None = None, claim: bool = False
    ) -> None:
        """Apply settings to the kernel, then store them. Roll back if either fails.

        New own addresses are added before sockets bind to them. Old ones are removed afterwards.

        :raises ClusterError: the settings were refused.
        """
        former = self.membership()
        for listener in self.address_listeners:
            listener.follow_settings(revision_state)
        wanted = interfaces_config.configured_addresses(revision_state.applied.settings.interfaces, self.node_id)
        with self._own.change(wanted):
            try:
                self._heartbeat.apply(self.membership(revision_state, keys or (), claim))
                self._store.save_revision_state(revision_state, keys)
            except BaseException:
                self._restore(former)
                raise
        self._reapply_shared(
            interfaces_config.configured_addresses(former.settings.interfaces, self.node_id) if former else {}, wanted
        )

    def reapply(self) -> None:
        """Apply the membership again, so that the decision core learns which workers take part in a takeover."""
        with self.state_lock:
            if (membership := self.membership()) is not None:
                self._heartbeat.apply(membership)

    def _reapply_shared(self, former: Addresses, present: Addresses) -> None:
        """Apply shared addresses again: they are host addresses only while an own address is in their network."""
        membership = self.membership()
        changed = {port for port, addresses in present.items() if addresses != former.get(port)}
        if membership is None or not changed & topology.shared_by_port(membership.settings).keys():
            return
        try:
            self._heartbeat.apply(membership)
        except ClusterError as error:  # too late for a rollback
            self._store.record(
                "apply_failed", "warning", Sentence("The virtual IPs could not be applied again."), [error.message]
            )

    def _restore(self, former: Membership | None) -> None:
        try:
            self._heartbeat.apply(former)
        except ClusterError as error:
            self._store.record(
                "restore_failed", "critical", Sentence("The former settings could not be restored."), [error.message]
            )

    def dissolve(self) -> None:
        """Release everything and forget the cluster. If the kernel or the disk refuses, all is as before.

        :raises ClusterError: why it was refused.
        """
        former = self.membership()
        try:
            self._heartbeat.apply(None)
            self._store.forget_cluster()
        except BaseException:
            self._restore(former)
            raise
        self.restore_own_addresses()  # they stay; it is noted that no cluster states them any more
        for listener in self.address_listeners:
            listener.follow_settings(None)

    def withdraw(self) -> None:
        """Release everything, as the cluster goes on without this gateway. It stays out until it has left."""
        self._heartbeat.apply(None)  # before a disk, or a change that is under way, is waited for
        with self.state_lock:
            if self.replaced:
                return
            self._heartbeat.apply(None)
            self._store.retire_own_keys()
        found = Replaced()
        self._store.record("was_replaced", "critical", found.message, [found.remedy])

    def restore_own_addresses(self) -> str:
        """Bring this gateway's own addresses in line with the settings in force; return what was done, in words."""
        with self.state_lock:
            revision_state = self.revision_state()
            settings = revision_state.applied.settings if revision_state else None
            return self._own.restore(
                interfaces_config.configured_addresses(settings.interfaces, self.node_id) if settings else None
            )

    def resume(self) -> None:
        """Drop a revision that an interrupted change left prepared.

        Its author applies first, so it is either in force nowhere, or the next synchronisation brings it. If the store
        cannot be written, the next change drops it.
        """
        with self.state_lock:
            revision_state = self.revision_state()
            if revision_state is not None and revision_state.prepared is not None:
                try:
                    self._store.save_revision_state(drop_prepared(revision_state))
                except StoreError as error:
                    log.error("An interrupted change of the settings was not dropped: %s", error.message)

    # -- facts for the peer -------------------------------------------------------------------------------------

    def own_info(self) -> PeerInfo:
        return PeerInfo(
            self.node_id,
            self._config.node_name,
            self._config.firmware_version,
            __version__,
            PROTOCOL,
            self._config.http_port,
        )


def new_key(former: Sequence[Key] = ()) -> Key:
    """Return a fresh cluster key with an id that no former one has."""
    used = {key.key_id for key in former}
    return Key(next(number for number in range(1, 256) if number not in used), secrets.token_bytes(32))
