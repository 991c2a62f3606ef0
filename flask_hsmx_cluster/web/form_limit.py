"""Keeps the passive gateway from being a way around the host's lockout.

It cannot count wrong passwords in a shared row, but a login's answer may still tell the right one from the others. No
view is known to be a login. So an endpoint whose forms keep meeting refused writes takes none for a while.
"""

from collections import defaultdict, deque
from typing import NoReturn

from flask import Flask, abort, current_app, has_request_context, request, request_started

from ..core.health.status import Status
from ..core.linux.clock import boot_time_s
from ..core.node.api import GetStatus
from ..core.web.state import state
from ..errors import ClusterError, RequestRefused
from .dropped_writes import is_database_writable
from .read_only import build_answer, is_cluster_view, keep_answer, refusal_met

#: A worker lets this many forms of one endpoint meet a refused write within the window.
MAX_REFUSALS = 5
WINDOW_S = 15 * 60.0
#: The key in ``app.extensions`` of each endpoint's last refusals, on the boot clock.
_REFUSED_AT = "hsmx_cluster.refused_at"
#: The key in the WSGI environment that is true once the request has been counted.
_COUNTED = "hsmx_cluster.refusal_counted"


def register(app: Flask) -> None:
    app.extensions[_REFUSED_AT] = defaultdict(lambda: deque(maxlen=MAX_REFUSALS))
    refusal_met.connect(_count, app)
    request_started.connect(_refuse_if_used_up, app)  # before the host's hooks, which may check a password too


def _refuse(status: Status | None) -> NoReturn:
    """Refuse the form, even if a host's ``after_request`` hook misses what its skipped ``before_request`` sets."""
    abort(keep_answer(current_app.make_response(build_answer(status))))


def _is_form_of_host() -> bool:
    return request.method not in ("GET", "HEAD", "OPTIONS") and not is_cluster_view()


def _count(_app: Flask) -> None:
    if has_request_context() and _is_form_of_host() and not request.environ.get(_COUNTED):
        request.environ[_COUNTED] = True
        current_app.extensions[_REFUSED_AT][request.endpoint].append(boot_time_s())


def _refuse_if_used_up(app: Flask, **_extra: object) -> None:
    refused_at = app.extensions[_REFUSED_AT].get(request.endpoint, ())
    if len(refused_at) < MAX_REFUSALS or boot_time_s() - refused_at[0] >= WINDOW_S or not _is_form_of_host():
        return
    try:
        status = state().send(GetStatus())  # a cached role would refuse sales just after a failover
    except RequestRefused:  # the agent is busy, which a flood of guesses can cause
        if not is_database_writable():
            _refuse(None)
        return
    except ClusterError:
        return
    # Without an active peer, an operator must be able to log in here, and take over.
    if status["node"]["role"] == "passive" and status["peer"] and status["peer"]["role"] == "active":
        _refuse(status)
    if status["node"]["role"] == "active":
        app.extensions[_REFUSED_AT].pop(request.endpoint, None)
