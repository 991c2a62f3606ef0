"""This gateway's identity and cluster membership, which all managers read and change through :class:`Cluster`.

The settings are kept as numbered revisions in the node store, the agent's SQLite file. A change must reach the kernel,
the heartbeat loop and the store together, or none of them.
"""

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
from ..heartbeat.topology import LeasedPort, Membership
from ..i18n.sentence import Sentence
from ..settings import interfaces as interfaces_config
from ..settings.keys import Key
from ..settings.model import Node, Settings
from ..settings.revisions import RevisionState, drop_prepared_revision
from ..store.sqlite import StoreError
from ..store.store import NodeStore, PeerInfo, machine_id
from .own_addresses import Addresses, AddressSetter, OwnAddresses

log = logging.getLogger(__name__)

#: How many seconds a change of settings or membership waits for a running change to end.
CHANGE_TIMEOUT_S = 2.0
#: The same wait for a slow change. It is longer, because after a double click the running change is the same request.
REPEAT_TIMEOUT_S = 15.0

#: Only the MACs of this kind of port identify the machine.
#: Virtual devices have random MACs, or the same MAC on both gateways.
_CARD = "ethernet"


class PeerAddressListener(Protocol):
    """A listener that is told the peer's source addresses before packets from those addresses arrive."""

    def follow_settings(self, coming: RevisionState | None) -> None:
        """Called when the applied settings have changed, or new settings are about to be applied."""

    def expect_addresses(self, addresses: Sequence[str]) -> None:
        """Called before the peer sends probes from addresses that are not in the settings yet."""


class Cluster:
    """This gateway's identity and membership.

    :param setter: sets this gateway's own IP addresses in the kernel. Tests pass a fake.
    """

    def __init__(
        self, config: AgentConfig, store: NodeStore, heartbeat: HeartbeatService, setter: AddressSetter | None = None
    ) -> None:
        self._config = config
        self._store = store
        self._heartbeat = heartbeat
        #: Locked while the revision state is read, changed and stored; never during a request to the peer.
        self.state_lock = threading.RLock()
        self._change_lock = threading.Lock()
        self._own = OwnAddresses(config.state_dir, store.record, config.own_addresses == "host", setter)
        self.address_listeners: list[PeerAddressListener] = []
        #: True if the store was written on another machine. This gateway then stays out of the cluster.
        self.foreign = False
        self._copied = False  # True if the store was written on another machine, even if this gateway is standalone.
        #: The kinds of link to avoid, because they drop large packets while another link carries them.
        self.avoided: frozenset[str] = frozenset()
        #: The uplink whose address comes from a provider. Call :meth:`reapply` after changing it.
        self.leased_port: LeasedPort | None = None

    # -- identity ---------------------------------------------------------------------------------------------

    def identify(self) -> None:
        """Check whether the node store was written on this machine."""
        former = self.foreign
        self._copied = not self._store.identify(self.machine_id(), self._read_network_card_macs())
        # The store may have been created inside the firmware image, which is a problem only for a cluster member.
        member = self._store.revision_state() is not None or self._store.joining() is not None
        self.foreign = self._copied and member
        if self.foreign and not former:
            self._store.record(
                "foreign_machine",
                "critical",
                Sentence("This gateway's node store was written on another machine: it stays out of the cluster."),
                [Sentence("the machine id or the network cards differ from those in the node store")],
            )

    def reset_cloned_identity(self) -> None:
        """Give a cloned gateway an identity of its own, before it creates or joins a cluster."""
        if self._copied:
            self.renew_identity()

    def renew_identity(self) -> None:
        """Give this standalone gateway a new node id."""
        self._store.reset_identity(self.machine_id(), self._read_network_card_macs())
        self.foreign = self._copied = False

    def adopt_identity(self) -> None:
        """Make this machine the gateway whose disk it has. :meth:`identify` then accepts it."""
        self._store.bind_identity(self.node_id, self.machine_id(), self._read_network_card_macs())

    def machine_id(self) -> str:
        return machine_id(Path(self._config.state_dir))

    def _read_network_card_macs(self) -> dict[str, str]:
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
        """Return the state of this gateway's settings revisions, or None if this gateway is not in a cluster."""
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
        """Return the peer's entry in the applied settings, or None if there is no peer."""
        settings = self.settings()
        return settings.peer_of(self.node_id) if settings else None

    def require_standalone(self) -> None:
        """Raise :class:`RequestRefused` if this gateway is in a cluster."""
        if self.revision_state() is not None:
            raise RequestRefused(
                Sentence("This gateway is in a cluster already."), Sentence("Leave that cluster first.")
            )

    def has_peer(self, revision_state: RevisionState) -> bool:
        """Whether there is another gateway in the cluster."""
        return revision_state.applied.settings.peer_of(self.node_id) is not None

    def is_peer_address(self, address: str, loopback: bool = True) -> bool:
        """Return whether an address may be the source of the peer's requests.

        Accepted are the peer's link addresses in the settings that either gateway has applied, or in a prepared
        revision. A reverse proxy on this machine is accepted too, unless ``loopback`` is False.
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

    def sort_links_by_health(self, kinds: Iterable[str], paths: Iterable[PathStatus]) -> list[str]:
        """Return the link kinds, best first: healthy links, links that drop large packets, silent links.

        :param paths: the heartbeat paths from the snapshot.
        """
        living = {path["kind"] for path in paths if path["state"] == "up"}
        return sorted(kinds, key=lambda kind: (kind not in living, kind in self.avoided))

    def role(self) -> str:
        """Return ``standalone``, ``passive`` or ``active``."""
        return self._heartbeat.role

    def signing_key(self) -> Key:
        """Return the cluster key that signs messages."""
        keys = self._store.keys()
        if not keys:
            raise RequestRefused(
                Sentence("This gateway has no cluster key."), Sentence("Leave the cluster, and join it again.")
            )
        return keys[0]

    @property
    def replaced(self) -> bool:
        """Whether another machine has replaced this gateway in its cluster.

        This gateway's cluster key is then retired.
        """
        return not self.foreign and self._is_any_key_retired(self._store.keys())

    def _is_any_key_retired(self, keys: Sequence[Key]) -> bool:
        return not set(keys).isdisjoint(self._store.retired_keys())

    def membership(
        self, revision_state: RevisionState | None = None, keys: Sequence[Key] = (), claim: bool = False
    ) -> Membership | None:
        """Return the membership data that the heartbeat loop needs.

        Return None if this gateway is standalone or was replaced.
        """
        revision_state = revision_state or self.revision_state()
        keys = tuple(keys) or self._store.keys()
        if revision_state is None or self._is_any_key_retired(keys):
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
            leased_port=self.leased_port,
        )

    # -- changes ----------------------------------------------------------------------------------------------

    @contextmanager
    def change(self, timeout_s: float = CHANGE_TIMEOUT_S) -> Iterator[None]:
        """Hold the lock that allows one change of settings or membership at a time.

        :raises RequestRefused: another change is in progress.
        """
        if not self._change_lock.acquire(timeout=timeout_s):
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
        wanted = interfaces_config.get_configured_addresses(revision_state.applied.settings.interfaces, self.node_id)
        with self._own.change(wanted), self._restore_on_failure(former):
            self._heartbeat.apply(self.membership(revision_state, keys or (), claim))
            self._store.save_revision_state(revision_state, keys)
        self._reapply_shared_addresses(
            interfaces_config.get_configured_addresses(former.settings.interfaces, self.node_id) if former else {},
            wanted,
        )

    def reapply(self) -> None:
        """Pass the membership to the heartbeat loop again, so that it learns which workers a takeover needs."""
        with self.state_lock:
            if (membership := self.membership()) is not None:
                self._heartbeat.apply(membership)

    def _reapply_shared_addresses(self, former: Addresses, present: Addresses) -> None:
        """Reapply the shared addresses, because their prefix lengths depend on this gateway's own addresses."""
        membership = self.membership()
        changed = {port for port, addresses in present.items() if addresses != former.get(port)}
        if membership is None or not changed & topology.group_shared_addresses_by_port(membership.settings).keys():
            return
        try:
            self._heartbeat.apply(membership)
        except ClusterError as error:  # The new settings are already stored, so the error is only recorded.
            self._store.record(
                "apply_failed", "warning", Sentence("The virtual IPs could not be applied again."), [error.message]
            )

    @contextmanager
    def _restore_on_failure(self, former: Membership | None) -> Iterator[None]:
        """Give the heartbeat loop its former membership back if a ``with`` block fails."""
        try:
            yield
        except BaseException:
            try:
                self._heartbeat.apply(former)
            except ClusterError as error:
                self._store.record(
                    "restore_failed",
                    "critical",
                    Sentence("The former settings could not be restored."),
                    [error.message],
                )
            raise

    def dissolve(self) -> None:
        """Release all shared addresses and forget the cluster. If the kernel or the disk fails, nothing is changed.

        :raises ClusterError: the addresses could not be released, or the node store could not be written.
        """
        with self._restore_on_failure(self.membership()):
            self._heartbeat.apply(None)
            self._store.forget_cluster()
        self.restore_own_addresses()  # the addresses stay, but are recorded as no longer managed by a cluster
        for listener in self.address_listeners:
            listener.follow_settings(None)

    def withdraw(self) -> None:
        """Release all shared addresses because this gateway was replaced.

        The gateway stays excluded until it leaves the cluster.
        """
        # Release the addresses first, because the disk or a running settings change may block.
        self._heartbeat.apply(None)
        with self.state_lock:
            if self.replaced:
                return
            self._heartbeat.apply(None)
            self._store.retire_own_keys()
        replaced = Replaced()
        self._store.record("was_replaced", "critical", replaced.message, [replaced.remedy])

    def restore_own_addresses(self) -> str:
        """Set this gateway's own addresses from the applied settings, and return a description of the result."""
        with self.state_lock:
            settings = self.settings()
            return self._own.restore(
                interfaces_config.get_configured_addresses(settings.interfaces, self.node_id) if settings else None
            )

    def resume(self) -> None:
        """Discard a settings revision that an interrupted change has prepared but not applied.

        Discarding is safe, because the gateway that makes a revision applies it first. If the peer has applied the
        revision, the next synchronisation fetches it. If the store cannot be written now, the next settings change
        discards the revision.
        """
        with self.state_lock:
            revision_state = self.revision_state()
            if revision_state is not None and revision_state.prepared is not None:
                try:
                    self._store.save_revision_state(drop_prepared_revision(revision_state))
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


def generate_cluster_key(former: Sequence[Key] = ()) -> Key:
    """Return a new cluster key whose id differs from those of the former keys."""
    used = {key.key_id for key in former}
    return Key(next(number for number in range(1, 256) if number not in used), secrets.token_bytes(32))
