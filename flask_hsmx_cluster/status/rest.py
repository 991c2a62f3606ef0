"""Says when a failover disconnects the caller of the REST API."""

from collections.abc import Collection

from ..core.health.proofs import READY_TIMEOUT_S, advise_after_refusal
from ..core.health.verdict import find_open_question
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import poll
from ..core.node.api import FailOver, GetStatus, SetMaintenance
from ..core.web import rest
from ..core.web.handover import is_any_address_lost_on_failover
from ..core.web.page import send
from ..errors import RequestRefused
from ..membership.rest import is_handover_possible

READY_POLL_INTERVAL_S = 0.25


@rest.register_disconnect_check(FailOver)
def will_failover_disconnect_client(request: FailOver, addresses: Collection[str]) -> bool:
    is_refused = not request.force and find_open_question(send(GetStatus()))
    return not is_refused and _will_client_address_fail_over(addresses, request.force)


@rest.register_disconnect_check(SetMaintenance)
def will_maintenance_disconnect_client(request: SetMaintenance, addresses: Collection[str]) -> bool:
    return request.on and _will_client_address_fail_over(addresses, request.force)


def _will_client_address_fail_over(addresses: Collection[str], force: bool) -> bool:
    status = send(GetStatus())
    if not is_any_address_lost_on_failover(status, addresses) or not is_handover_possible(status):
        return False  # The client's address does not move, or the agent will refuse the failover.
    if force:
        return status["readiness"].get("can_be_forced", True)
    if not status["readiness"]["ready"]:
        _wait_for_failover_readiness()
    return True


def _wait_for_failover_readiness() -> None:
    """Wait until the cluster is ready for a failover, or refuse the request.

    The web app waits instead of the agent, so that the client gets its response before the address moves.
    """
    for _attempt in poll(READY_TIMEOUT_S, READY_POLL_INTERVAL_S):
        readiness = send(GetStatus())["readiness"]
        if readiness["ready"]:
            return
    raise RequestRefused(
        Sentence("A failover would not work now. %(why)s", why=join_sentences(readiness["reasons"])),
        advise_after_refusal(readiness.get("can_be_forced", True)),
    )
