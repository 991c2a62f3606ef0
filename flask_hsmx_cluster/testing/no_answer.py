"""What the browser gets in place of a connection that would time out."""

from markupsafe import escape
from werkzeug import Response

_NO_ANSWER = """<!doctype html><html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="2"><meta name="color-scheme" content="light dark">
<link rel="icon" href="data:,"><title>No answer</title></head>
<body style="font:1.125rem/1.5 system-ui,sans-serif;max-width:34rem;margin:15vh auto;padding:0 1rem">
<h1 style="font-size:1.5rem">{what} does not answer</h1>
<p>It may be powered off or cut off, or nobody holds the address. This page tries again every two seconds.</p>
<p>If the gateways have left their cluster, form it again on their own pages, or on the lab page.</p>
</body></html>
"""


def build_no_answer_page(what: str) -> Response:
    """Return the page for a machine that does not answer."""
    return Response(_NO_ANSWER.format(what=escape(what)), 502, mimetype="text/html")
