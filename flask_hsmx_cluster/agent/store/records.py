"""Settings revisions, renewals and terms as rows of the node store."""

from __future__ import annotations

from ipaddress import ip_address, ip_interface, ip_network

from sqlalchemy import delete
from sqlalchemy.orm import Session

from ... import models as m
from ...decision.model import MOST_TERM
from ...interfaces.config import Interface, NetworkInterface
from ...networks.config import Alias, Network, Route
from ...notify import config as notify_config
from ...pppoe import config as pppoe_config
from ...renewal.guide import Guide
from ...settings.model import Advanced, Link, LinkEnd, Node, Settings, VirtualIP
from ...settings.revisions import Revision
from .sqlite import StoreFile, damaged

_GUIDE = ("number", "kind", "began_at", "by", "ended_at")
_GATEWAY = ("node_id", "name", "boot", "fingerprint", "not_after", "firmware", "version")
#: A counter that has come this far begins anew with the next cluster.
MANY_TERMS = MOST_TERM // 2


def revision_row(revision: Revision) -> m.SettingsRevision:
    """Return the rows of a revision."""
    settings, advanced = revision.settings, revision.settings.advanced
    return m.SettingsRevision(
        digest=revision.digest,
        number=revision.number,
        parent=revision.parent,
        merged=revision.merged,
        author=revision.author,
        author_name=revision.author_name,
        changed_at=revision.changed_at,
        key_id=revision.key_id,
        signature=revision.signature,
        cluster_id=settings.cluster_id,
        heartbeat_ms=advanced.heartbeat_ms,
        ping_pongs=advanced.ping_pongs,
        lease_s=advanced.lease_s,
        boot_hold_s=advanced.boot_hold_s,
        announce_refresh_s=advanced.announce_refresh_s,
        stale_wait_s=advanced.stale_wait_s,
        preferred=advanced.preferred,
        preferred_delay_min=advanced.preferred_delay_min,
        nodes=[
            m.RevisionNode(position=at, node_id=node.node_id, name=node.name) for at, node in enumerate(settings.nodes)
        ],
        virtual_ips=[
            m.RevisionVirtualIP(
                position=at,
                address=str(vip.address),
                port=vip.port,
                off_subnet=vip.off_subnet,
                virtual_mac=vip.virtual_mac,
            )
            for at, vip in enumerate(settings.virtual_ips)
        ],
        links=[
            m.RevisionLink(
                position=at,
                kind=link.kind,
                ends=[
                    m.RevisionLinkEnd(position=place, node_id=node_id, port=end.port, address=str(end.address))
                    for place, (node_id, end) in enumerate(link.ends.items())
                ],
            )
            for at, link in enumerate(settings.links)
        ],
        references=[
            m.RevisionReference(position=at, address=str(address)) for at, address in enumerate(advanced.references)
        ],
        networks=[
            m.RevisionNetwork(
                position=at, address=str(one.address), port=one.port, name=one.name, advertise=one.advertise,
                dns=str(one.dns) if one.dns else None,
            )
            for at, one in enumerate(settings.networks)
        ],
        aliases=[
            m.RevisionAlias(position=at, address=str(one.address), port=one.port, note=one.note)
            for at, one in enumerate(settings.aliases)
        ],
        routes=[
            m.RevisionRoute(position=at, destination=str(one.destination), via=str(one.via), port=one.port)
            for at, one in enumerate(settings.routes)
        ],
        pppoe=[m.RevisionPPPoE(position=at, **vars(one)) for at, one in enumerate(settings.pppoe)],
        notify=[
            m.RevisionNotify(**{**vars(one), "position": at, "recipients": "\n".join(one.recipients)})
            for at, one in enumerate(settings.notify)
        ],
        interfaces=[
            m.RevisionInterface(position=at, port=one.port, apart=one.apart, node_id=node, address=str(address))
            for at, (one, node, address) in enumerate(
                (one, node, address) for one in settings.interfaces
                for node, addresses in one.addresses.items() for address in addresses
            )
        ],
    )


def revision_from_row(row: m.SettingsRevision) -> Revision:
    """Return the revision of its rows.

    :raises ValueError: an address in them is malformed.
    """
    settings = Settings(
        cluster_id=row.cluster_id,
        nodes=tuple(Node(node.node_id, node.name) for node in row.nodes),
        virtual_ips=tuple(
            VirtualIP(ip_interface(vip.address), vip.port, vip.off_subnet, vip.virtual_mac) for vip in row.virtual_ips
        ),
        links=tuple(
            Link(
                link.kind,  # type: ignore[arg-type]  # one of three words, or the digest does not match
                {end.node_id: LinkEnd(end.port, ip_interface(end.address)) for end in link.ends},
            )
            for link in row.links
        ),
        advanced=Advanced(
            heartbeat_ms=row.heartbeat_ms,
            ping_pongs=row.ping_pongs,
            lease_s=row.lease_s,
            boot_hold_s=row.boot_hold_s,
            announce_refresh_s=row.announce_refresh_s,
            stale_wait_s=row.stale_wait_s,
            preferred=row.preferred,
            preferred_delay_min=row.preferred_delay_min,
            references=tuple(ip_address(item.address) for item in row.references),
        ),
        networks=tuple(
            Network(
                ip_interface(one.address), one.port, one.name, one.advertise, ip_address(one.dns) if one.dns else None
            )
            for one in row.networks
        ),
        aliases=tuple(Alias(ip_interface(one.address), one.port, one.note) for one in row.aliases),
        routes=tuple(Route(ip_network(one.destination), ip_address(one.via), one.port) for one in row.routes),
        pppoe=tuple(
            pppoe_config.Connection(
                one.name, one.port, one.user, one.password, one.service, one.concentrator, one.mtu, one.default_route,
                one.enabled,
            )
            for one in row.pppoe
        ),
        interfaces=_interfaces(row.interfaces),
        notify=tuple(
            notify_config.Target(
                one.name, one.kind, one.address, one.user, one.password, one.security, one.sender,
                tuple(one.recipients.split("\n")) if one.recipients else (), one.fingerprint, one.least,
                one.repeat_min, one.remind_h, one.enabled,
            )
            for one in row.notify
        ),
    )
    return Revision(
        number=row.number,
        parent=row.parent,
        merged=row.merged,
        author=row.author,
        author_name=row.author_name,
        changed_at=row.changed_at,
        settings=settings,
        key_id=row.key_id,
        signature=row.signature,
    )


def _interfaces(rows: list[m.RevisionInterface]) -> tuple[NetworkInterface, ...]:
    found: dict[str, dict[str, tuple[Interface, ...]]] = {}
    apart = {row.port: row.apart for row in rows}
    for row in rows:
        ends = found.setdefault(row.port, {})
        ends[row.node_id] = (*ends.get(row.node_id, ()), ip_interface(row.address))
    return tuple(NetworkInterface(port, ends, apart[port]) for port, ends in found.items())


# A renewal as rows of typed columns, and back.


class GuideStore(StoreFile):
    """The part of the node store that remembers the renewal begun last."""

    def guide(self) -> Guide | None:
        """Return it, or None if there has been none in this cluster."""
        with self._session() as session:
            row = session.get(m.Guide, 1)
            if row is None:
                return None
            before = [
                {**{key: getattr(one, key) for key in _GATEWAY}, "names": one.names.splitlines()}
                for one in row.gateways
            ]
            try:
                return Guide.from_dict({**{key: getattr(row, key) for key in _GUIDE}, "before": before})
            except ValueError:
                raise damaged(self.path, "a renewal cannot be read") from None

    def set_guide(self, guide: Guide) -> None:
        """Store it in the place of the former one."""
        with self._session() as session:
            session.execute(delete(m.Guide))
            gateways = [
                m.GuideGateway(position=at, **{**vars(one), "names": "\n".join(one.names)})
                for at, one in enumerate(guide.before)
            ]
            row = {key: value for key, value in vars(guide).items() if key != "before"}
            session.add(m.Guide(id=1, gateways=gateways, **row))


# Terms in the node store.


class TermStore(GuideStore):
    """The part of the node store that remembers terms."""

    def reserve_term(self, counter: int) -> None:
        """Put on disk that terms up to ``counter`` may have been used. It never goes back."""
        with self._session() as session:
            row = session.get(m.ReservedTerm, 1) or m.ReservedTerm(id=1, counter=0)
            row.counter = max(row.counter, min(counter, MOST_TERM))
            session.add(row)

    def reserved_term(self) -> int:
        """Return the highest term ever reserved, 0 if none."""
        with self._session() as session:
            row = session.get(m.ReservedTerm, 1)
            counter = row.counter if row else 0
        if not 0 <= counter <= MOST_TERM:
            raise damaged(self.path, "the highest number of a reign makes no sense")
        return counter

    @staticmethod
    def renew_terms(session: Session) -> None:
        """With the cluster its terms end. Only counters that are nearly used up begin anew: the next cluster may be
        the same one, in which they only grow."""
        row = session.get(m.ReservedTerm, 1)
        if row is not None and row.counter > MANY_TERMS:
            row.counter = 0
