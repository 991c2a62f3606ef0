"""The request for the guarantees."""

from __future__ import annotations

from ..core.health.topics import Topic
from ..core.rpc.request import WebRequest
from ..sentence import Sentence
from ..values import Json
from . import pending_topics as pending_topics


class GetGuarantees(WebRequest[Json], name="promise", rest="GET promise"):
    """The longest outage for each fault."""


LINKS_TOPIC = Topic(
    "links",
    Sentence("Check the links"),
    view="index",
    query={"_anchor": "hsmx-paths"},
    alarms=("path", "loss", "mtu", "hold", "carrier", "unseen", "restart", "peer", "arbiter"),
)
RECONNECT_TOPIC = Topic(
    "reconnect", Sentence("Reconnect the sync cable"), view="index", query={"_anchor": "hsmx-paths"}
)
FAILOVER_TOPIC = Topic("failover", Sentence("Fail over …"), view="failover_page")
END_MAINTENANCE_TOPIC = Topic("end_maintenance", Sentence("End maintenance …"), view="maintenance_page")
