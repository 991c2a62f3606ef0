"""Decides when psycopg is patched to drop the host's refused writes (:mod:`.dropped_writes`).

The cluster's views need that on a read-only gateway. psycopg stays as it is until a request for them meets such a
gateway, or makes one.
"""

import sys
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from flask import Flask, after_this_request, current_app, redirect, request, request_started
from sqlalchemy.exc import SQLAlchemyError

from ..core.linux.clock import boot_time_s
from ..core.node.api import GetStatus
from ..core.rpc.client import ControlClient
from ..core.web.access import is_own_view
from ..core.web.expiring import Expiring
from ..core.web.state import change_requested, state
from ..errors import ClusterError, RequestRefused
from ..host.role_cache import HUNG_RETRY_INTERVAL_S, MAX_AGE_S
from ..replication.api import STATUS
from ..replication.scope.host_app import host_database
from . import dropped_writes
from .read_only import refusal_answered

_CACHE_KEY = "hsmx_cluster.read_only"
_TIMEOUT_S = 0.5


def register(app: Flask) -> None:
    request_started.connect(_check_before_request, app)
    change_requested.connect(_check_after_change, app)
    refusal_answered.connect(_catch_up, app)


def _may_need_patch() -> bool:
    if "psycopg" in sys.modules and not dropped_writes.is_psycopg_patched() and dropped_writes.is_watching():
        with suppress(ClusterError, SQLAlchemyError, KeyError):  # `check` reports a database that is not set up
            return host_database().is_replicable()
    return False


def _check_before_request(_app: Flask, **_extra: object) -> None:
    """Ask the agent first, because the cluster's views must work while the database hangs."""
    if not _may_need_patch():
        return
    cache: Expiring[bool | None] = current_app.extensions.setdefault(_CACHE_KEY, Expiring())
    is_read_only = _ask_agent()[0] if state().client.is_simulated else cache.get(_ask_agent)
    if is_read_only is None and is_own_view():
        is_read_only = not dropped_writes.is_database_writable()
    if is_read_only:
        dropped_writes.patch_psycopg()


def _check_after_change(_app: Flask) -> None:
    if _may_need_patch() and _ask_agent()[0]:
        dropped_writes.patch_psycopg()


def _catch_up(_app: Flask, error: BaseException) -> None:
    """The gateway has become read-only since the agent was asked. Let the client repeat a request that only reads."""
    if not isinstance(error, SQLAlchemyError) and _may_need_patch():  # SQLAlchemy's writes are dropped without it
        dropped_writes.patch_psycopg()
        if request.method in ("GET", "HEAD"):
            after_this_request(_repeat_request)


def _repeat_request(_response: Any) -> Any:
    return redirect(urlsplit(request.url)._replace(scheme="", netloc="").geturl(), 307)


def _ask_agent() -> tuple[bool | None, float]:
    """Return whether the gateway is read-only, or None without an agent, and for how many seconds that is valid."""
    client = state().client
    asked_at = boot_time_s()
    try:
        status = (client if client.is_simulated else ControlClient(client.path, _TIMEOUT_S)).send(GetStatus())
    except RequestRefused:  # the agent is busy
        return False, MAX_AGE_S
    except ClusterError:
        hangs = boot_time_s() - asked_at >= _TIMEOUT_S
        return (False, HUNG_RETRY_INTERVAL_S) if hangs else (None, MAX_AGE_S)
    data = STATUS.of(status)
    is_writable = status["node"]["role"] == "active" and (data is None or data.get("writable", True))
    return status["cluster"] is not None and not is_writable, MAX_AGE_S
