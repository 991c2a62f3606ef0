"""The lab page's web app."""

from contextlib import suppress

from flask import Flask, Response, abort, redirect, render_template, request
from flask.typing import ResponseReturnValue

from .bench import Bench, Refused

#: A header that the page's own requests carry. Another site cannot send it without a CORS preflight.
_HEADER = "X-Lab"


def create_app(bench: Bench, links: dict[str, str], cluster_path: str = "/network/cluster/") -> Flask:
    """Return the lab page.

    :param links: addresses of the web pages of ``a``, ``b`` and ``virtual``.
    :param cluster_path: where a gateway has its cluster page.
    """
    app = Flask(__name__)
    app.config["MAX_CONTENT_LENGTH"] = 4096

    @app.before_request
    def _only_from_here() -> None:
        # Refuse foreign host names that resolve to 127.0.0.1 (DNS rebinding).
        if request.endpoint != "static" and request.host.rsplit(":", 1)[0] not in ("127.0.0.1", "localhost"):
            abort(403, "This page has no login. Open it at 127.0.0.1 or localhost.")
        is_own = request.headers.get(_HEADER) == "1" or request.headers.get("Sec-Fetch-Site") == "same-origin"
        if request.method == "POST" and not is_own:
            abort(403)

    @app.after_request
    def _protect(response: Response) -> Response:
        response.headers["Content-Security-Policy"] = "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'"
        response.headers["Cache-Control"] = "no-store"
        return response

    @app.get("/")
    def page() -> ResponseReturnValue:
        return render_template("lab.html", links=links, rig=bench.rig)

    @app.get("/state.json")
    def state() -> ResponseReturnValue:
        return bench.snapshot()

    @app.post("/act")
    def act() -> ResponseReturnValue:
        body = request.get_json(silent=True)
        if not isinstance(body, dict) or not all(isinstance(value, str) for value in body.values()):
            abort(400)
        try:
            bench.act(body.get("action", ""), body.get("gateway", ""), body.get("cable", ""))
        except Refused as error:
            return {"refused": str(error)}, 409
        return bench.snapshot()

    @app.post("/dissolve")
    def dissolve() -> ResponseReturnValue:
        with suppress(Refused):  # the lab page's log has the reason
            bench.act("dissolve")
        return redirect(links["a"] + cluster_path, 303)

    return app
