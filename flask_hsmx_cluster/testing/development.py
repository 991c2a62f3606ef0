"""Shows both gateways of a simulated pair, and the lab page, on one development server."""

import atexit
import logging
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import quote

import click
from flask import Flask
from markupsafe import Markup
from werkzeug import Request, Response
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from ..core.web.state import DEVELOPMENT_KEY
from .gateway import Gateway
from .lab_page.app import create_app as create_lab_page
from .lab_page.bench import Bench
from .lab_page.simulated_rig import SimulatedRig
from .links import rewrite_links
from .no_answer import build_no_answer_page
from .pair import GATEWAY_KEY, SimulatedPair

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIApplication, WSGIEnvironment

LAB_PATH = "/simulated-pair"
#: A request waits this long for a gateway to take the virtual IP, as a browser repeats its packets. In seconds.
CONNECT_TIMEOUT_S = 2.0

_PATHS = {"virtual": "", "a": "/gateway-a", "b": "/gateway-b"}
_TITLES = {"virtual": "Virtual IP", "a": "Gateway A", "b": "Gateway B"}
_BODY_TAG = re.compile(rb"""<body\b(?:"[^"]*"|'[^']*'|[^"'>])*>""", re.IGNORECASE)
_LINK = Markup('<a href="{url}" aria-current="{is_current}">{title}</a> ')
_BAR = Markup(
    '<link rel="stylesheet" href="{lab}/static/bar.css">'
    '<aside id="hsmx-simulated" lang="en" aria-label="Simulation">'
    "<span><b>This pair is simulated.</b> No time is measured.</span> "
    '<form method="post" action="{lab}/dissolve">'
    '<button title="Both gateways leave their cluster first.">Form the pair yourself</button></form> '
    '<span>{links}<a href="{lab}/">Lab page</a></span></aside>'
)


def serve_pair(app: Flask) -> SimulatedPair:
    """Run an app on a formed pair in real time, whatever else the machine has; see :func:`.simulate`."""
    pair = SimulatedPair(app, real_time=True, call_peer_hooks=True, backup_link=True, wait_when_behind=True)
    atexit.register(pair.close)
    app.extensions[DEVELOPMENT_KEY] = pair
    pair.call_on_close(partial(app.extensions.pop, DEVELOPMENT_KEY))
    click.echo("The app calls simulate(), so this process has a simulated pair of its own.", err=True)
    bench = Bench(SimulatedRig(pair))
    pair.call_on_close(bench.close)
    mounts: dict[str, WSGIApplication] = {
        _PATHS["a"]: _Entrance(app.wsgi_app, pair, "a"),
        _PATHS["b"]: _Entrance(app.wsgi_app, pair, "b"),
        LAB_PATH: create_lab_page(bench, _PATHS, _find_cluster_path(app)),
    }
    pair.call_on_close(partial(setattr, app, "wsgi_app", app.wsgi_app))
    vars(app)["wsgi_app"] = DispatcherMiddleware(_Entrance(app.wsgi_app, pair, "virtual"), mounts)
    logging.getLogger("werkzeug").addFilter(_is_worth_logging)
    return pair


def _find_cluster_path(app: Flask) -> str:
    """Return the path of the status page, wherever the host has put the blueprint."""
    return next((rule.rule for rule in app.url_map.iter_rules() if rule.endpoint.endswith("hsmx_cluster.index")), "/")


@dataclass
class _Entrance:
    """Serves the app as one gateway, or as whichever gateway holds the virtual IP."""

    app: WSGIApplication
    pair: SimulatedPair
    name: str

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        self.pair.host.refuse_late_declarations()
        request = Request(environ, populate_request=False)
        if gateway := self._find_gateway():
            response = Response.from_app(self.app, {**environ, GATEWAY_KEY: gateway})
            rewrite_links(response, lambda _address: request.host_url.rstrip("/"))
        else:
            response = build_no_answer_page(_TITLES[self.name])
        response.headers["X-HSMX-Simulated"] = "true"
        if response.mimetype == "text/html" and "attachment" not in response.headers.get("Content-Disposition", ""):
            self._add_bar(response, quote(request.path) if request.method == "GET" else "/")
        return response(environ, start_response)

    def _find_gateway(self) -> Gateway | None:
        if self.name != "virtual":
            gateway = self.pair.a if self.name == "a" else self.pair.b
            return gateway if gateway.is_on else None
        with suppress(TimeoutError):
            self.pair.wait_until(self._find_holder, CONNECT_TIMEOUT_S)
        return self._find_holder()

    def _find_holder(self) -> Gateway | None:
        return next(filter(_serves_virtual_ip, self.pair.gateways), None)

    def _add_bar(self, response: Response, path: str) -> None:
        """Put the bar on a whole page. Its links lead to the same page on the other gateways."""
        page = response.get_data()
        if tag := _BODY_TAG.search(page):
            links = Markup().join(
                _LINK.format(url=_PATHS[name] + path, title=title, is_current=str(name == self.name).lower())
                for name, title in _TITLES.items()
            )
            bar = _BAR.format(lab=LAB_PATH, links=links)
            response.set_data(page[: tag.end()] + bar.encode() + page[tag.end() :])


def _serves_virtual_ip(gateway: Gateway) -> bool:
    with gateway.machine.scheduler.enter():
        addresses = gateway.machine.stack.list_addresses()
        return any(interface.has_carrier and not lease.is_permanent for interface, _address, lease in addresses)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Leave out the lab page's polls, which come four times a second."""
    return f"{LAB_PATH}/state.json" not in record.getMessage()
