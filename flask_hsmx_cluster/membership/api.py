"""The requests that change the membership: create, join, leave and replace."""

from typing import Annotated, NotRequired, TypedDict

from ..core.health.alarm_kinds import (
    DEAD_LINK,
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.node.api import FAILOVER_TIMEOUT_S, RelayedMessage
from ..core.rpc.client import MAX_LINE
from ..core.rpc.request import Arguments, ControlRequest
from ..core.rpc.schema import Description
from ..core.settings.json_form import LinkEndJson, SettingsArgument, SettingsJson, require_json_object
from ..core.values import max_length, named
from ..errors import FindingJson
from ..settings.api import SAVED


class PairingStatus(TypedDict):
    expires_in_s: int


#: The status section about pairing. Its value is None while there is no valid pairing code.
STATUS = Section[PairingStatus | None]("pairing")


@named("Code")
class PairingCode(TypedDict):
    """A one-time code with which a second gateway can join.

    ``revision`` is the settings revision of a newly created cluster. ``ignored_keys`` appears only in REST replies, and
    lists the keys of the request that were ignored.
    """

    code: str
    expires_in_s: float
    warnings: NotRequired[list[FindingJson]]
    revision: NotRequired[int]
    ignored_keys: NotRequired[list[str]]


@named("Inventory")
class InventorySummary(TypedDict):
    """A gateway's shared data. A count is None if that data is not shared, or not known."""

    name: str
    rows: int | None
    files: int | None
    more_files: bool
    database_bytes: int | None


class JoinPreview(TypedDict):
    own: InventorySummary
    peer: InventorySummary
    findings: list[FindingJson]


class JoinResult(TypedDict):
    """The result of joining a cluster. ``peer`` is the other gateway's name, and ``findings`` are warnings.

    ``ignored_keys`` appears only in REST replies, and lists the keys of the request that were ignored.
    """

    settings: SettingsJson
    peer: str
    findings: list[FindingJson]
    ignored_keys: NotRequired[list[str]]


class LeaveResult(TypedDict):
    left: bool
    peer_informed: bool


class ReplaceResult(TypedDict):
    """The pairing code for the new gateway, and the name of the replaced gateway."""

    code: str
    expires_in_s: float
    warnings: NotRequired[list[FindingJson]]
    replaced: str


class CreateCluster(
    ControlRequest[PairingCode], name="create", changes=True, timeout_s=30, rest="POST create", signal=SAVED
):
    """Create a cluster."""

    settings: SettingsArgument


class CreatePairingCode(ControlRequest[PairingCode], name="pairing_code", changes=True, rest="POST pairing-code"):
    """Create a new pairing code."""


class JoinArguments(Arguments):
    address: Annotated[str, max_length(64), Description("192.0.2.1 or 192.0.2.1:8080")]
    code: Annotated[str, max_length(64)]
    ends: Annotated[dict[str, LinkEndJson], require_json_object, Description("By kind of link.")]


class PreviewJoin(
    JoinArguments,
    ControlRequest[JoinPreview],
    name="join_preview",
    changes=True,
    timeout_s=60,
    rest="POST join-preview",
):
    """Both gateways' rows and files, before a join replaces this gateway's."""


class JoinCluster(
    JoinArguments,
    ControlRequest[JoinResult],
    name="join",
    changes=True,
    timeout_s=60,
    rest="POST join",
    signal=("joined", "peer"),
):
    """Join the other gateway's cluster."""


class LeaveCluster(
    ControlRequest[LeaveResult],
    name="leave",
    changes=True,
    timeout_s=FAILOVER_TIMEOUT_S,
    rest="POST leave",
    signal=("left", "peer_informed"),
):
    """Leave the cluster."""

    force: bool = False


class ReplacePeer(
    ControlRequest[ReplaceResult],
    name="replace",
    changes=True,
    timeout_s=20,
    rest="POST replace",
    signal=("replaced", "replaced"),
):
    """Replace the other gateway, which is dead."""


class RelayPairingMessage(ControlRequest[RelayedMessage], name="pair", timeout_s=30, relayed=True):
    """Pass a pairing message from the web app to the agent."""

    message: Annotated[str, max_length(MAX_LINE)]


CREATE_TOPIC = Topic("create", Sentence("Create a cluster"), view="create_page")
PAIR_TOPIC = Topic("pair", Sentence("Show a pairing code"), view="pairing_code")
REPLACE_TOPIC = Topic("replace", Sentence("Replace %(name)s …", name=""), view="replace_page")
LEAVE_TOPIC = Topic("leave", Sentence("Leave the cluster …"), view="leave_page")
#: The other gateway hasn't confirmed that this gateway has joined. Fix: Restore the link, or cancel with ``flask
#: cluster leave --force``.
declare_alarms("events", AlarmKind("joining", Sentence("join not confirmed"), risk=None, is_shared=True))
declare_alarms(
    "links",
    #: A link drops large packets. Fix: Set the same MTU on both interfaces and the switch.
    AlarmKind(
        "mtu_*", Sentence("large packets lost (%(name)s)", name=""), risk=None, caused_by=DEAD_LINK, is_shared=True
    ),
)
