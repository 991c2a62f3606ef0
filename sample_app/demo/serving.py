"""What the demo's web servers share. They listen on 127.0.0.1 only."""

from __future__ import annotations

import logging
import threading
from typing import TYPE_CHECKING

from markupsafe import escape
from werkzeug import Response
from werkzeug.serving import make_server

if TYPE_CHECKING:
    from _typeshed.wsgi import WSGIApplication

_NO_ANSWER = """<!doctype html><html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="2"><meta name="color-scheme" content="light dark">
<link rel="icon" href="data:,"><title>No answer</title></head>
<body style="font:1.125rem/1.5 system-ui,sans-serif;max-width:34rem;margin:15vh auto;padding:0 1rem">
<h1 style="font-size:1.5rem">{what} does not answer</h1>
<p>It may be powered off or cut off, or nobody holds the address. This page tries again every two seconds.</p>
</body></html>
"""


class Server:
    """Serves an app in a thread, until ``close``.

    :param port: 0 for any free one.
    """

    def __init__(self, app: WSGIApplication, port: int) -> None:
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self._server = make_server("127.0.0.1", port, app, threaded=True)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, name=self.url, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop listening."""
        self._server.shutdown()
        self._thread.join(10)
        self._server.server_close()


def build_no_answer_page(what: str) -> Response:
    """Return the page for a machine that does not answer."""
    return Response(_NO_ANSWER.format(what=escape(what)), 502, mimetype="text/html")
