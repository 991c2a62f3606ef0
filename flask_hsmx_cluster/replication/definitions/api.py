"""The requests about the definitions that differ between the two databases, and their alarms."""

from typing import Final, NotRequired, TypedDict

from ...core.health.alarm_kinds import AlarmKind, declare_alarms
from ...core.i18n.sentence import Sentence
from ...core.rpc.request import ControlRequest
from ...core.values import Text
from ..api import COVERAGE_TOPIC

ACCEPT_COMMAND: Final = "hsmx-cluster definitions --accept"


class DefinitionDifferenceJson(TypedDict):
    """An object that the gateways define differently."""

    name: str
    sql: dict[str, str]  #: by the gateway's name; empty where it lacks the object
    is_accepted: bool
    # Only for 0.13: its agent doesn't send these.
    id: NotRequired[str]  #: changes with either definition
    changes: NotRequired[dict[str, str]]  #: by the gateway's name: the SQL that makes it like the other one
    can_stop_replication: NotRequired[bool]  #: if so, it can't be accepted


class Differences(TypedDict):
    differences: list[DefinitionDifferenceJson]  #: as many as fit into a message, the accepted ones last
    open: int  #: how many are not accepted
    more: int  #: how many are not listed
    digest: str  #: stands for all of them
    obstacle: str  #: why the definitions are not compared now, or ""


class GetDifferences(ControlRequest[Differences], name="definitions", timeout_s=60, slow=True):
    """List the definitions that differ between the two databases."""

    is_fresh: bool = True  #: compare now, and don't reuse the last result


class AcceptDifferences(ControlRequest[Differences], name="accept_definitions", changes=True, timeout_s=60, slow=True):
    """Accept differences, on both gateways. Those that can stop replication stay open."""

    digest: Text = ""  #: that of the list which the operator has seen. If it has changed, nothing is accepted.
    ids: tuple[Text, ...] = ()  #: those to accept; by default all


#: A table that only one gateway has raises these too, unless both declare it by a pattern.
_EXPLAINED = ("table_missing", "peer_table_missing", "scopes_differ")
declare_alarms(
    COVERAGE_TOPIC.name,
    #: A function, view, trigger or other definition has differed for two minutes, so a failover would change what the
    #: database does, or a row could stop replication. Fix: Make the same change on both gateways. A difference that
    #: can't stop replication may be accepted instead.
    AlarmKind(
        "definitions_differ", Sentence("definitions differ"), risk="behaviour", caused_by=_EXPLAINED, is_shared=True
    ),
    #: Only plain indexes have differed for two minutes, so queries may be slower after a failover. Fix: Make the same
    #: change on both gateways, or accept the difference.
    AlarmKind("indexes_differ", Sentence("indexes differ"), risk=None, is_shared=True),
)
