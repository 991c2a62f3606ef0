"""The requests about the firewall rules and the ports between the gateways."""

from typing import Annotated, Literal, TypedDict

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import Arguments, ControlRequest
from ..core.values import max_length, named
from ..errors import FindingJson
from .rules import MOST_PEERS, RuleJson, ServiceJson

PeerAddresses = Annotated[list[Annotated[str, max_length(64)]], max_length(MOST_PEERS)]


@named("Firewall")
class FirewallReport(TypedDict):
    rules: list[RuleJson]
    services: list[ServiceJson]
    nftables: str
    iptables: str
    firmware: str
    peer_firmware: str  #: empty if the peer's firmware version is unknown
    findings: list[FindingJson]
    closes: bool | None  #: whether the kernel's rules block any traffic; None if they cannot be read
    table: Literal["off", "kept", "waits"]  #: the agent's own table is not wanted, installed, or not yet installed


class FirewallQuery(Arguments):
    peer: PeerAddresses | None = None


class GetFirewall(
    ControlRequest[FirewallReport],
    name="firewall",
    timeout_s=10,
    rest="GET firewall",
    query=FirewallQuery,
    own_view=True,
):
    """The firewall rules for the other gateway."""

    peers: PeerAddresses | None = None


FIREWALL_TOPIC = Topic("firewall", Sentence("Check the firewall rules"), view="firewall")
#: The kernel rejects the agent's firewall table. Fix: Check nftables.
declare_alarms(FIREWALL_TOPIC.name, AlarmKind("firewall_table", Sentence("firewall rules"), risk=None))
