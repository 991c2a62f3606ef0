"""Keeps server-side sessions in a shared table working on the passive gateway, which cannot write that table.

Changes to a session wait in an encrypted cookie instead. The first gateway that can write stores them.
"""

import base64
import hmac
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from flask import Flask, Request, Response, appcontext_pushed, request
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SecureCookieSessionInterface, SessionInterface, SessionMixin
from werkzeug.local import LocalProxy

from ..core.web.access import is_monitoring_request, is_peer_request
from ..services.config import GUEST_CHECK_AGENT
from .dropped_writes import is_database_writable, raise_refusals
from .read_only import is_refused_write, roll_back

if TYPE_CHECKING:
    from cryptography.fernet import Fernet

#: The fallback cookie's name is the name of the host's session cookie plus this suffix.
COOKIE_SUFFIX = "_hsmx_pending"
#: A session ends if its changes stay in the cookie for this many seconds, because the server cannot revoke a cookie.
MAX_AGE_S = 3600
#: Browsers drop a cookie of more than 4096 bytes, its name included.
MAX_COOKIE_BYTES = 3900
#: The key of the WSGI environment for :class:`_SessionOrigin`.
_ORIGIN_KEY = "hsmx_cluster.session"


@dataclass(frozen=True)
class _SessionOrigin:
    """Records how a request's session was opened, if the fallback cookie was involved.

    :param pending_since: when the session's oldest unsaved change was made, in seconds since the epoch. None if all
        changes are saved.
    :param ended: True if the browser's cookies refer to a session that has ended.
    """

    pending_since: int | None = None
    ended: bool = False


def register(app: Flask) -> None:
    """Wrap the app's session interface before a request uses it. The host may set it after ``init_app``."""
    appcontext_pushed.connect(_wrap_session_interface, app)


def _wrap_session_interface(app: Flask, **_extra: Any) -> None:
    interface = app.session_interface
    if not isinstance(interface, (SecureCookieSessionInterface, _CookieFallbackSessionInterface)):
        app.session_interface = _CookieFallbackSessionInterface(lambda: interface)  # type: ignore[assignment]


class _CookieFallbackSessionInterface(LocalProxy[SessionInterface]):
    """Wraps the host's session interface. Changes that the read-only database refuses go into a cookie."""

    #: True if the database refused the last save.
    #: The next save then checks the database first, because Flask-Session would retry for a second.
    _refused = False

    @raise_refusals()
    def open_session(self, app: Flask, request: Request) -> SessionMixin | None:
        host = self._get_current_object()
        token = request.cookies.get(_get_cookie_name(app, host))
        pending = _decrypt(app, token) if token else None
        # End the session if the cookie is unusable, because it may have recorded a logout.
        ended = bool(token) and pending is None
        try:
            session = host.open_session(app, _copy_without_cookies(app, request) if ended else request)
        except Exception as error:
            if not is_refused_write(error):
                raise
            roll_back()
            ended = True  # the host has tried to delete an expired session
            pending = None
            session = host.open_session(app, _copy_without_cookies(app, request))
        if ended:
            request.environ[_ORIGIN_KEY] = _SessionOrigin(ended=True)
        elif pending is not None and session is not None:
            since, changed, removed = pending
            session.update(changed)
            for key in removed:
                session.pop(key, None)
            request.environ[_ORIGIN_KEY] = _SessionOrigin(since)
        return session

    @raise_refusals()
    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        if _is_probe():
            return
        host = self._get_current_object()
        opened: _SessionOrigin | None = request.environ.get(_ORIGIN_KEY)
        if opened is not None and opened.ended:
            response.delete_cookie(host.get_cookie_name(app), **_get_cookie_options(app, host))
        if self._refused and not is_database_writable() and _store_changes_in_cookie(app, host, session, response):
            return
        try:
            host.save_session(app, session, response)
        except Exception as error:
            if not is_refused_write(error):
                raise
            roll_back()
            object.__setattr__(self, "_refused", True)
            if not _store_changes_in_cookie(app, host, session, response):
                raise
            return
        object.__setattr__(self, "_refused", False)
        if opened is not None:
            response.delete_cookie(_get_cookie_name(app, host), **_get_cookie_options(app, host))


def _is_probe() -> bool:
    """Agents and monitors keep no cookie, so each of their requests would leave a new session behind."""
    is_check = is_monitoring_request() or request.user_agent.string == GUEST_CHECK_AGENT
    return is_peer_request() or (is_check and not request.cookies)


def _store_changes_in_cookie(app: Flask, host: SessionInterface, session: SessionMixin, response: Response) -> bool:
    """Store the session's unsaved changes in the fallback cookie. Return False if they do not fit."""
    opened: _SessionOrigin = request.environ.get(_ORIGIN_KEY, _SessionOrigin())
    if session.accessed:
        response.vary.add("Cookie")
    if not session.modified and not opened.ended:
        return True
    reopened = host.open_session(app, _copy_without_cookies(app, request) if opened.ended else request)
    stored = {} if reopened is None else dict(reopened)
    changed = {key: value for key, value in session.items() if key not in stored or stored[key] != value}
    removed = [key for key in stored if key not in session]
    if not changed and not removed:
        response.delete_cookie(_get_cookie_name(app, host), **_get_cookie_options(app, host))
        return True
    token = _encrypt(app, opened.pending_since or int(time.time()), changed, removed)
    if token is None:
        return False
    expires = host.get_expiration_time(app, session)
    response.set_cookie(_get_cookie_name(app, host), token, expires=expires, **_get_cookie_options(app, host))
    return True


def _encrypt(app: Flask, since: int, changed: dict[str, Any], removed: list[str]) -> str | None:
    if not app.secret_key:
        return None
    try:
        text = TaggedJSONSerializer().dumps([since, changed, removed])
    except TypeError:  # The session holds a type that only the host's serializer supports.
        return None
    token = _make_cipher(app).encrypt_at_time(text.encode(), since).decode()
    return token if len(token) <= MAX_COOKIE_BYTES else None


def _decrypt(app: Flask, token: str) -> tuple[int, dict[str, Any], list[str]] | None:
    from cryptography.fernet import InvalidToken

    if not app.secret_key:
        return None
    max_age_s = min(MAX_AGE_S, int(app.permanent_session_lifetime.total_seconds()))
    try:
        since, changed, removed = TaggedJSONSerializer().loads(
            _make_cipher(app).decrypt(token.encode(), max_age_s).decode()
        )
    except InvalidToken:
        return None
    return since, changed, removed


def _make_cipher(app: Flask) -> Fernet:
    from cryptography.fernet import Fernet  # imported late: few web workers need it

    secret = app.secret_key or b""
    key = hmac.digest(secret.encode() if isinstance(secret, str) else secret, COOKIE_SUFFIX.encode(), "sha256")
    return Fernet(base64.urlsafe_b64encode(key))


def _get_cookie_name(app: Flask, host: SessionInterface) -> str:
    return host.get_cookie_name(app) + COOKIE_SUFFIX


def _get_cookie_options(app: Flask, host: SessionInterface) -> dict[str, Any]:
    return {
        "domain": host.get_cookie_domain(app),
        "path": host.get_cookie_path(app),
        "secure": host.get_cookie_secure(app),
        "httponly": host.get_cookie_httponly(app),
        "samesite": host.get_cookie_samesite(app),
    }


def _copy_without_cookies(app: Flask, request: Request) -> Request:
    return app.request_class({**request.environ, "HTTP_COOKIE": ""}, populate_request=False)
