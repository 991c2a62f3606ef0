"""What a host's other extensions demand of browsers, and the other gateway cannot give."""

from __future__ import annotations

from typing import Any

from flask import current_app

from .access import is_relay


def ask(endpoint: str | None, values: dict[str, Any] | None) -> None:
    """Exempt the view that is asked for. Done just before their checks: a host sets up its extensions in any order."""
    view = current_app.view_functions.get(endpoint or "")
    if view is None:
        return
    # Flask-WTF's CSRFProtect would refuse the REST API, too. Our views see to CSRF themselves.
    if (protection := current_app.extensions.get("csrf")) is not None:
        protection.exempt(view)
    if not is_relay():
        return
    # What Flask-Talisman's decorator does. Messages are sealed, and the agent follows no redirect.
    vars(view).setdefault("talisman_view_options", {"force_https": False})
    # The agent limits their rate itself. Flask-Limiter keeps a set here; its old versions the one limiter.
    limiters = current_app.extensions.get("limiter", set())
    for limiter in limiters if isinstance(limiters, set) else [limiters]:
        if hasattr(limiter, "exempt"):
            limiter.exempt(view)
