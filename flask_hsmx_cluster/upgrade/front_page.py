"""Asks a web app for its front page. The web server also answers for a dead app, so only the app's header counts."""

from __future__ import annotations

from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Final
from urllib.parse import urljoin, urlsplit

from ..core.linux.clock import boot_time_s
from ..core.node.api import APP_HEADER

#: How long the page may take, in seconds. A migration's pause of writes ends if the command is silent for much longer.
TIMEOUT_S: Final = 5.0
_MAX_REDIRECTS: Final = 3


def fetch_status(address: str, port: int) -> int | None:
    """Return the HTTP status of the page, or of the one to which it redirects there. None if the app gives none."""
    deadline = boot_time_s() + TIMEOUT_S
    status, path = None, "/"
    with suppress(OSError, HTTPException, ValueError):
        for _request in range(1 + _MAX_REDIRECTS):
            with closing(HTTPConnection(address, port, max(deadline - boot_time_s(), 0))) as connection:
                connection.request("GET", path, headers={APP_HEADER: "?", "Cache-Control": "no-cache"})
                response = connection.getresponse()
            if APP_HEADER not in response.headers:
                break
            status, target = response.status, urlsplit(urljoin(path, response.headers.get("Location", "")))
            if status // 100 != 3 or target.scheme not in ("", "http") or target.hostname not in (None, address):
                break
            path = target._replace(scheme="", netloc="", fragment="").geturl()
    return status
