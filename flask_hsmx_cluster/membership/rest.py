"""Says when leaving the cluster disconnects the caller of the REST API."""

from collections.abc import Collection

from ..core.health.status import Status
from ..core.node.api import GetStatus
from ..core.web import rest
from ..core.web.handover import is_any_address_lost_on_failover
from ..core.web.page import send
from ..renewal import api as renewal_api
from .api import LeaveCluster


@rest.register_disconnect_check(LeaveCluster)
def would_leaving_disconnect_client(request: LeaveCluster, addresses: Collection[str]) -> bool:
    """Return whether leaving would move the address to which the client is connected."""
    status = send(GetStatus())
    peer = status["peer"]
    will_leave = request.force or peer is None or (is_handover_possible(status) and not peer["maintenance"])
    return is_any_address_lost_on_failover(status, addresses) and will_leave


def is_handover_possible(status: Status) -> bool:
    """Return whether the peer's heartbeats arrive, and no running upgrade or renewal forbids a handover."""
    if status["peer"] is None or status["peer"]["role"] == "unknown":
        return False
    return not any(finding["blocking"] for finding in renewal_api.STATUS.of(status)["checks"])
