"""Decides whether a form's post needs a CSRF token."""

from urllib.parse import urlsplit

from flask import current_app, request


def needs_csrf_token() -> bool:
    """Return whether the request must carry a CSRF token.

    If the host app disables CSRF tokens, scripts may post without a token. Cross-site requests from a browser still
    need a token.
    """
    return bool(current_app.config.get("WTF_CSRF_ENABLED", True)) or _may_be_cross_site()


def _may_be_cross_site() -> bool:
    """Return whether the request's headers show a foreign or hidden origin. Scripts send none of these headers."""
    # Browsers send this header only over HTTPS and to localhost.
    if (site := request.headers.get("Sec-Fetch-Site")) is not None:
        return site not in ("same-origin", "none")
    source = request.headers.get("Origin", request.headers.get("Referer"))
    try:
        return source is not None and urlsplit(source).netloc.lower() != request.host.lower()
    except ValueError:
        return True
