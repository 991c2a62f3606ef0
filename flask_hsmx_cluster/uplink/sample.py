"""What the active gateway tells the passive one of guests and destinations, so that it outlasts a failover."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

from .destinations import Destinations
from .flows import Destination, Flow, Guest, Kind
from .peer_api import MAX_SAMPLE, Endpoint, LostGuest, NetworkSample, ShareServedGuests
from .traffic import SEVERAL_GUESTS
from .watch import PathWatch

#: Maximum number of answering destinations in a sample, and of dead ones.
MAX_DESTINATIONS = 128
_KINDS = {kind.value: kind for kind in Kind}


def build_sample(watches: Sequence[PathWatch], destinations: Destinations, now: float) -> ShareServedGuests:
    """Return the newest guests of each network, and the newest destinations. The same ones give an equal sample."""
    used = [watch for watch in watches if watch.traffic.known][:MAX_SAMPLE]
    share = min(128, MAX_SAMPLE // max(1, len(used)))
    served: dict[Kind, list[bytes]] = {kind: [] for kind in Kind}
    for watch in used:
        guests = watch.traffic.list_served(now)
        for kind, addresses in served.items():
            addresses += sorted([guest.address for guest in guests if guest.kind is kind][-share:])
    return ShareServedGuests(
        connecting=tuple(served[Kind.CONNECTION]),
        pinging=tuple(served[Kind.PING]),
        resolving=tuple(served[Kind.LOOKUP]),
        sending=tuple(served[Kind.DATAGRAM]),
        proxied=tuple(served[Kind.PROXIED]),
        networks=tuple(_describe_network(watch, share) for watch in used),
        answering=_describe_destinations(sorted(reversed(destinations.answered_at), key=_is_no_resolver)),
        dead=_describe_destinations(reversed(destinations.dead)),
    )


def _is_no_resolver(destination: Destination) -> bool:
    return destination.kind is not Kind.LOOKUP


def _describe_network(watch: PathWatch, share: int) -> NetworkSample:
    known = sorted(islice(reversed(watch.traffic.known), share))
    flows = {flow.source: flow for flow in sorted(watch.traffic.lost)}.values()
    lost = (LostGuest(flow.source, _describe(flow.destination)) for flow in islice(flows, SEVERAL_GUESTS))
    return NetworkSample(watch.path.key, tuple(known), tuple(lost), watch.is_offline, watch.awaits_answer)


def _describe(destination: Destination) -> Endpoint:
    return Endpoint(destination.address, destination.kind.value, destination.port)


def _describe_destinations(destinations: Iterable[Destination]) -> tuple[Endpoint, ...]:
    return tuple(map(_describe, sorted(islice(destinations, MAX_DESTINATIONS))))


def adopt_sample(
    sample: ShareServedGuests, watches: Sequence[PathWatch], destinations: Destinations, now: float
) -> frozenset[Guest]:
    """Take over the peer's sample. Return the guests whom the peer serves."""
    destinations.adopt(_read(*sample.answering), _read(*sample.dead))
    destinations.is_incomplete = sample.networks is None
    networks = {network.key: network for network in sample.networks or ()}
    for watch in watches:
        network = networks.get(watch.path.key)
        watch.awaits_answer = bool(network and network.awaits_answer)
        if network:
            lost = [Flow(guest.address, one) for guest in network.lost for one in _read(guest.destination)]
            watch.traffic.adopt(network.known, lost, now)
            watch.is_offline = network.is_offline and bool(watch.traffic.lost)
            watch.is_witness &= bool(watch.traffic.lost)
        elif sample.networks is None:
            watch.traffic.adopt(filter(watch.path.has_guest, sample.connecting + sample.pinging), None, now)
    served = {
        Kind.CONNECTION: sample.connecting,
        Kind.PING: sample.pinging,
        Kind.LOOKUP: sample.connecting if sample.networks is None else sample.resolving,
        Kind.DATAGRAM: sample.sending,
        Kind.PROXIED: sample.proxied,
    }
    return frozenset(Guest(address, kind) for kind, addresses in served.items() for address in addresses)


def _read(*endpoints: Endpoint) -> list[Destination]:
    return [Destination(one.address, _KINDS[one.kind], one.port) for one in endpoints if one.kind in _KINDS]
