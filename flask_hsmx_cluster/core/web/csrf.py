"""Decides whether a form's post needs a CSRF token."""

from __future__ import annotations

from urllib.parse import urlsplit

from flask import current_app, request


def needs_token() -> bool:
    """Return whether the request must carry a CSRF token.

    A host that switches tokens off lets scripts post without one. Another site's page must still not act for a user.
    """
    return bool(current_app.config.get("WTF_CSRF_ENABLED", True)) or _may_be_cross_site()


def _may_be_cross_site() -> bool:
    """Return whether a browser names another origin, or hides it. A script sends none of these headers."""
    if (site := request.headers.get("Sec-Fetch-Site")) is not None:  # browsers send it only over HTTPS and to localhost
        return site not in ("same-origin", "none")
    source = request.headers.get("Origin", request.headers.get("Referer"))
    try:
        return source is not None and urlsplit(source).netloc.lower() != request.host.lower()
    except ValueError:
        return True
