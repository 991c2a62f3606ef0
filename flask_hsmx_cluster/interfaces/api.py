"""The request about the gateways' own addresses."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypedDict

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import WebRequest
from ..core.values import named
from ..settings.api import SETTINGS_TOPIC, AddressComparison, InterfaceRow


class PeerError(TypedDict):
    code: str
    message: str
    remedy: str


@named("Interfaces")
@dataclass(frozen=True)
class InterfaceReport:
    """The configured and the current own addresses of both gateways.

    ``fetched`` holds the peer's addresses by port. If the peer did not answer, ``unanswered`` holds the error.
    """

    interfaces: list[InterfaceRow]
    read_back: list[AddressComparison]
    fetched: Mapping[str, tuple[str, ...]]
    unmatched: list[str]
    unanswered: PeerError | None


class GetInterfaces(WebRequest[InterfaceReport], name="interfaces", rest="GET interfaces"):
    """Own addresses of both gateways."""


declare_alarms(
    SETTINGS_TOPIC.name,
    #: A network manager would remove shared addresses. Fix: Tell it to leave the interface alone.
    AlarmKind("port_managed", Sentence("another network manager"), risk=None),
    #: A link has its address only while it has a carrier. Fix: Tell the network manager to ignore the carrier.
    AlarmKind("link_needs_carrier", Sentence("another network manager"), risk=None),
    #: A network file has a shared address. Fix: Remove it there, on both gateways.
    AlarmKind("address_listed", Sentence("another network manager"), risk=None),
    #: IPv6 forwarding is off. Fix: Set ``net.ipv6.conf.all.forwarding=1``.
    AlarmKind("not_forwarding", Sentence("no IPv6 forwarding"), risk=None),
)
