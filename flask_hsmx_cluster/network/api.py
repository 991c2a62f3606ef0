"""The requests about guest networks, IP aliases and routes."""

from dataclasses import dataclass
from typing import Annotated, NotRequired

from ..core.health.alarm_kinds import (
    DEAD_PORT,
    AlarmKind,
    declare_alarms,
)
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import PeerRequest, WebRequest
from ..core.rpc.schema import Description
from ..core.settings.json_form import AliasJson, SettingsArgument
from ..core.values import max_length
from ..errors import Finding, FindingJson
from ..settings.api import ConfirmTime, OptionalSaveResultFields

#: Maximum length of an imported alias list, in characters.
MAX_LIST = 256 * 1024


class ListedAlias(AliasJson):
    line: int


class ImportResult(OptionalSaveResultFields):
    """The result of an import. ``left_out`` names ignored titles and columns. A dry run has no ``revision``."""

    aliases: list[ListedAlias]
    left_out: list[str]
    findings: list[FindingJson]
    revision: NotRequired[int]
    delivered: NotRequired[bool]


class ImportAliases(WebRequest[ImportResult], name="aliases", changes=True, rest="POST aliases"):
    """Add a list of IP aliases, or preview it."""

    lines: Annotated[str, Description(f"A list of IP aliases, or CSV; {MAX_LIST} characters at most.")]
    port: Annotated[str, Description("The interface of the lines that name none.")] | None = None
    dry_run: bool = False
    confirm_within_s: ConfirmTime | None = None


@dataclass(frozen=True)
class VirtualMacFindings:
    findings: Annotated[tuple[Finding, ...], max_length(16)]


class CheckVirtualMac(PeerRequest[VirtualMacFindings], name="check_virtual_mac", timeout_s=6.0):
    """Ask what a virtual MAC, or its removal, would break on the other gateway."""

    settings: SettingsArgument


NETWORKS_TOPIC = Topic("networks", Sentence("Open IP aliases and networks"), view="networks")
declare_alarms(
    NETWORKS_TOPIC.name,
    #: IPv6 is disabled on an interface that needs it, or a kernel setting can't be restored. Fix: Correct the named
    #: setting.
    AlarmKind("sysctl_*", Sentence("kernel settings (%(name)s)", name=""), risk=None, caused_by=DEAD_PORT),
    #: The agent can't keep proxy ARP from answering on the passive gateway. Fix: Install nftables, or switch proxy ARP
    #: off.
    AlarmKind("proxy_arp", Sentence("proxy ARP"), risk=None, is_threat=True),
    #: Firewall rules or services miss the traffic of a virtual MAC. Fix: Name both devices in them, such as ``eth0``
    #: and ``vm-eth0``.
    AlarmKind("virtual_mac_*", Sentence("virtual MAC on %(name)s", name=""), risk=None),
)
