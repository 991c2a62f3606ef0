"""The request for the guarantees, and the topics that lead to the status page."""

from typing import TypedDict

from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import WebRequest
from ..core.values import named


class GuaranteeJson(TypedDict):
    """The longest outage and the longest split brain that a fault causes. None means until the fault ends."""

    fault: str
    title: str
    none_ms: int | None
    two_ms: int | None
    why: str


@named("Promise")
class GuaranteesJson(TypedDict):
    formed: bool
    heartbeat_ms: int
    lease_s: float
    promises: list[GuaranteeJson]
    conditions: list[str]
    limits: list[str]


class GetGuarantees(WebRequest[GuaranteesJson], name="promise", rest="GET promise"):
    """The longest outage for each fault."""


LINKS_TOPIC = Topic("links", Sentence("Check the links"), view="index", query={"_anchor": "hsmx-paths"})
REPAIR_TOPIC = Topic("repair", Sentence("Show the repair"), view="index", query={"_anchor": "hsmx-repair"})
RECONNECT_TOPIC = Topic(
    "reconnect", Sentence("Reconnect the sync cable"), view="index", query={"_anchor": "hsmx-paths"}
)
FAILOVER_TOPIC = Topic("failover", Sentence("Fail over …"), view="failover_page")
END_MAINTENANCE_TOPIC = Topic("end_maintenance", Sentence("End maintenance …"), view="maintenance_page")
