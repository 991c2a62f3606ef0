"""Sends IPv6 router advertisements from the active gateway.

Both gateways use one link-local address, so guests see one router. A handover therefore sends no final advertisement
with lifetime 0, which would remove the default route that the peer now serves. It is sent only if a network is no
longer advertised, or if this gateway stops and hears no peer.
"""

import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv6Address

from ..decision.model import NEVER
from ..health.alarms import Alarm
from ..health.status import AdvertisementStatus
from ..i18n.sentence import Sentence
from ..linux.packets import pack_mac
from ..linux.ports import Port, forwards
from ..linux.router_advertisement import (
    ROUTER_LIFETIME_S,
    Advertisement,
    AdvertisingSocket,
    OtherRouter,
    derive_link_local,
    encode,
)
from ..settings.model import Settings
from . import topology

#: Shortest and longest interval between unsolicited advertisements, in seconds.
MIN_INTERVAL_S = 200.0
MAX_INTERVAL_S = 600.0
#: Number and interval (s) of the initial advertisements after a takeover.
INITIAL_COUNT = 3
INITIAL_INTERVAL_S = 4.0
#: Longest delay of a solicited advertisement, and shortest interval between any two, in seconds.
MAX_ANSWER_DELAY_S = 0.5
MIN_GAP_S = 3.0
#: Ports served in one turn of the loop.
PORTS_PER_TURN = 32
#: Other routers remembered per port, and the longest time that a silent one is shown, in seconds.
MAX_OTHER_ROUTERS = 8
MAX_OTHER_ROUTER_AGE_S = 1800.0


@dataclass(frozen=True)
class AdvertisedPort:
    """The advertisement of a port, and the device that sends it.

    :param source: the virtual link-local address.
    :param index: the port's interface index.
    :param device: the device that carries the source address; ``device_index`` and ``mac`` belong to this device.
    """

    advertisement: Advertisement
    source: IPv6Address
    index: int
    device: str
    device_index: int
    mac: bytes


@dataclass
class _PortAdvertisingState:
    """The state of a port. Times are in seconds on the boot clock.

    :param advertisement: includes withdrawn prefixes until the initial advertisements are sent.
    :param first: the number of initial advertisements left.
    """

    plan: AdvertisedPort
    advertisement: Advertisement
    due: float = NEVER
    first: int = 0
    since: float | None = None
    last: float = -NEVER
    problem: str = ""
    others: dict[str, float] = field(default_factory=dict)


class Advertiser:
    """Schedules and sends the router advertisements of all ports, on the loop's thread.

    :param ports: the advertised ports, by name.
    :param wire: the socket, or None if nothing is advertised.
    """

    def __init__(self, ports: Mapping[str, AdvertisedPort], wire: AdvertisingSocket | None) -> None:
        self._ports = {name: _PortAdvertisingState(plan, plan.advertisement) for name, plan in ports.items()}
        self._names = {plan.index: name for name, plan in ports.items()}
        self._wire = wire
        self._active = False
        self.due = NEVER  #: when the next advertisement is due, in seconds on the boot clock
        if wire is not None:
            for index in self._names:
                wire.listen(index)
                wire.solicit(index)  # discover other routers now, not in half an hour

    def fileno(self) -> int | None:
        return self._wire.fileno() if self._wire else None

    def close(self) -> None:
        if self._wire:
            self._wire.close()

    # The role -------------------------------------------------------------------------------------------

    def start(self, now: float) -> None:
        """Start advertising. The addresses have been claimed."""
        self._active = True
        for port in self._ports.values():
            port.due = now
            port.first = INITIAL_COUNT
            port.since = None
        self._update_due_time()

    def stop(self) -> None:
        """Stop without a final advertisement: the peer continues as the same router."""
        self._active = False
        for port in self._ports.values():
            port.due = NEVER
            port.since = None
        self._update_due_time()

    def withdraw_router(self) -> None:
        """Withdraw the router. Call this while the addresses are still held."""
        if self._active:
            for port in self._ports.values():
                self._withdraw(port.plan, replace(port.plan.advertisement, prefixes=()))
        self.stop()

    def take_over_state_from(self, former: Advertiser, now: float) -> None:
        """Take over the state of the ``former`` advertiser after a settings change, while its socket is still open."""
        if not former._active:
            return
        self._active = True
        for name, before in former._ports.items():
            port = self._ports.get(name)
            if port is None:
                empty = replace(before.plan.advertisement, prefixes=())
                former._withdraw(before.plan, _with_withdrawn_prefixes(before.advertisement, empty))
            elif port.plan == before.plan:
                self._ports[name] = before
            else:
                port.advertisement = _with_withdrawn_prefixes(before.advertisement, port.plan.advertisement)
                port.since = before.since
                port.last = before.last
                port.others = before.others
        for port in self._ports.values():
            if port.due == NEVER:
                port.due = max(now, port.last + MIN_GAP_S)
                port.first = INITIAL_COUNT
        self._update_due_time()

    # The wire -------------------------------------------------------------------------------------------

    def step(self, now: float) -> None:
        """Send the advertisements that are due, on a limited number of ports."""
        if now < self.due or self._wire is None:
            return
        for port in [port for port in self._ports.values() if port.due <= now][:PORTS_PER_TURN]:
            self._advertise(port, self._wire, now)
        self._update_due_time()

    def receive(self, now: float) -> None:
        """Read solicitations and other routers' advertisements."""
        for message in self._wire.receive() if self._wire else ():
            port = self._ports.get(self._names.get(message.index, ""))
            if port is None:
                continue
            if isinstance(message, OtherRouter):
                _record_other_router(port, message, now)
            elif self._active:
                answer = max(now + random.uniform(0, MAX_ANSWER_DELAY_S), port.last + MIN_GAP_S)
                port.due = min(port.due, answer)
        self._update_due_time()

    def _advertise(self, port: _PortAdvertisingState, wire: AdvertisingSocket, now: float) -> None:
        # A gateway that does not forward must not be a default router: it would drop guests' packets.
        lifetime_s = ROUTER_LIFETIME_S if forwards(port.plan.device, 6) else 0
        message = encode(port.advertisement, port.plan.mac, lifetime_s)
        port.problem = wire.send(message, port.plan.source, port.plan.device_index)
        if port.problem:
            port.due = now + MIN_GAP_S
            return
        port.first -= port.first > 0
        port.last = now
        port.since = now if port.since is None else port.since
        if port.first:
            port.due = now + INITIAL_INTERVAL_S
        else:
            port.advertisement = port.plan.advertisement
            port.due = now + random.uniform(MIN_INTERVAL_S, MAX_INTERVAL_S)

    def _withdraw(self, plan: AdvertisedPort, advertisement: Advertisement) -> None:
        if self._wire is not None:
            self._wire.send(encode(advertisement, plan.mac, 0), plan.source, plan.device_index)

    def _update_due_time(self) -> None:
        self.due = min((port.due for port in self._ports.values()), default=NEVER)

    # -- Status -------------------------------------------------------------------------------------------------

    def status(self, now: float) -> list[AdvertisementStatus]:
        """Return the status of each port."""
        return [
            {
                "port": name,
                "address": str(port.plan.source),
                "networks": [str(prefix.network) for prefix in port.plan.advertisement.prefixes],
                "since_s": None if port.since is None else round(now - port.since, 1),
                "last_s": None if port.since is None else round(now - port.last, 1),
                "problem": port.problem if self._active else "",
                "other_routers": [address for address, until in port.others.items() if until > now],
            }
            for name, port in self._ports.items()
        ]

    def alarms(self, now: float) -> Iterator[Alarm]:
        for name, port in self._ports.items():
            others = [address for address, until in port.others.items() if until > now]
            if others:
                yield Alarm(
                    "other_router_*",
                    "warning",
                    Sentence(
                        "Another router (%(others)s) sends router advertisements on %(name)s. Guests may "
                        "use it instead.",
                        others=", ".join(others[:3]),
                        name=name,
                    ),
                    Sentence(
                        "If it is radvd or dnsmasq on one of the gateways, stop that service. Otherwise "
                        "find the router, or block its advertisements on the switch."
                    ),
                    subject=name,
                )
            if self._active and port.problem:
                yield Alarm(
                    "advertise_*",
                    "warning",
                    Sentence(
                        "Router advertisements cannot be sent on %(name)s: %(problem)s.",
                        name=name,
                        problem=port.problem,
                    ),
                    Sentence("Check the interface. Guests keep their current configuration for half an hour."),
                    subject=name,
                )


def _record_other_router(port: _PortAdvertisingState, router: OtherRouter, now: float) -> None:
    if router.address == str(port.plan.source):
        return  # the advertisement comes from the other gateway
    port.others = {address: until for address, until in port.others.items() if until > now}
    if router.lifetime_s == 0:
        port.others.pop(router.address, None)
    elif router.address in port.others or len(port.others) < MAX_OTHER_ROUTERS:
        port.others[router.address] = now + min(router.lifetime_s, MAX_OTHER_ROUTER_AGE_S)


def _with_withdrawn_prefixes(before: Advertisement, advertisement: Advertisement) -> Advertisement:
    """Return the new advertisement, with the prefixes that it drops marked as withdrawn."""
    present = {prefix.network for prefix in advertisement.prefixes}
    gone = tuple(replace(prefix, ended=True) for prefix in before.prefixes if prefix.network not in present)
    return replace(advertisement, prefixes=(*advertisement.prefixes, *gone))


def create_advertiser(settings: Settings, local_ports: Mapping[str, Port], devices: Mapping[str, Port]) -> Advertiser:
    """Return the advertiser of the ports that this machine has.

    :param devices: the virtual-MAC device of each port.
    :raises NetworkError: there is something to advertise, and no socket for it.
    """
    ports = {}
    for name, advertisement in topology.build_advertisements(settings).items():
        if name in local_ports:
            carrier = devices.get(name, local_ports[name])
            source = derive_link_local(settings.cluster_id, name).ip
            mac = pack_mac(carrier.mac)
            ports[name] = AdvertisedPort(
                advertisement, source, local_ports[name].index, carrier.name, carrier.index, mac
            )
    return Advertiser(ports, AdvertisingSocket() if ports else None)
