"""Asks a web app how its front page answers (:mod:`..web.front_page`).

The web server also answers for a dead app, so only a response with the app's header counts.
"""

import select
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from typing import Final

from ..core.node.api import APP_HEADER, FRONT_PAGE_HEADER, FRONT_PAGE_QUERY
from .api import FrontPage

#: How long one wait lasts, in seconds. A migration's pause of writes ends if the command is silent for much longer.
WAIT_S: Final = 2.0
NO_APP: Final = FrontPage(status=None, is_app_up=False, is_pending=False)


class PageRequest:
    """One request. It outlasts a wait, so that a slow page's answer counts, and no further worker is kept busy."""

    def __init__(self, address: str, port: int, peer_path: str) -> None:
        self._connection = HTTPConnection(address, port, WAIT_S)
        self._path = f"{peer_path}?{FRONT_PAGE_QUERY}"

    def await_answer(self) -> FrontPage:
        """Send the request unless it is under way, and wait briefly."""
        with suppress(OSError, HTTPException, ValueError):
            if self._connection.sock is None:
                self._connection.request("HEAD", self._path)
            poller = select.poll()
            poller.register(self._connection.sock, select.POLLIN)
            if not poller.poll(1000 * WAIT_S):
                return FrontPage(status=None, is_app_up=True, is_pending=True)
            with self._connection.getresponse() as response:
                if APP_HEADER in response.headers:
                    own = response.status if response.status >= 500 else None  # the app fails at every request
                    status = int(response.headers.get(FRONT_PAGE_HEADER, 0)) or own
                    return FrontPage(status=status, is_app_up=True, is_pending=False)
        return NO_APP

    def close(self) -> None:
        self._connection.close()
