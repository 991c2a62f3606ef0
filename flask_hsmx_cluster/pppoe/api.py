"""The operator's request about PPPoE connections, and their section of the status."""

from typing import Annotated, TypedDict

from ..core.health.alarm_kinds import (
    DEAD_PORT,
    AlarmKind,
    declare_alarms,
)
from ..core.health.status import Section
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest
from ..core.values import max_length


class ConnectionStatus(TypedDict):
    """The status of a PPPoE connection. ``address``, ``router`` and ``interface`` are empty unless it is up."""

    name: str
    port: str
    #: The connection's state: ``off``, ``down``, ``waiting``, ``dialling``, ``up``, ``ending``, ``held`` or ``error``.
    state: str
    text: str
    fault: str
    since_s: float
    attempts: int
    address: str
    router: str
    interface: str
    session: int
    concentrator_mac: str
    mac: str


STATUS = Section[list[ConnectionStatus]]("pppoe", default=[])


class ConnectionResult(TypedDict):
    name: str
    connect: bool


class SetConnection(
    ControlRequest[ConnectionResult], name="pppoe", changes=True, timeout_s=10, rest="POST pppoe", slow=True
):
    """Dial a PPPoE connection, or disconnect it."""

    name: Annotated[str, max_length(32)]
    connect: bool


PPPOE_TOPIC = Topic("pppoe", Sentence("Check the PPPoE connections"), view="pppoe")
declare_alarms(
    PPPOE_TOPIC.name,
    #: The passive gateway lacks pppd, its current peer file or a carrier, or can't learn the active gateway's sessions.
    #: Fix: Install ppp, run ``flask cluster agent install --pppoe``, connect the modem, or check the web app.
    AlarmKind("pppoe", Sentence("PPPoE after a failover"), risk=None),
    #: A PPPoE connection is down. Fix: Check line and credentials. ``flask cluster pppoe connect NAME`` redials at
    #: once.
    AlarmKind(
        "pppoe_*", Sentence("PPPoE connection %(name)s", name=""), risk=None, caused_by=DEAD_PORT, stops="internet"
    ),
)
