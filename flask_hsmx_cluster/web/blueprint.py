"""The blueprint: puts views, REST API and the other gateway's endpoints together.

The views are in each feature's ``web.py``, such as :mod:`..settings.web`, whose ``register`` adds its routes.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from flask import Blueprint, Flask, Response
from jinja2 import FileSystemLoader

from .. import features
from ..core.web import access, host_compatibility, layout
from ..core.web.page import show_error
from ..errors import ClusterError
from . import api, monitoring, openapi, relay
from .template_names import build_template_context


class _ClusterBlueprint(Blueprint):
    """A blueprint that sets the extension up when an app registers it.

    A function of ``Blueprint.record`` would run too late to choose the prefix of the static files.
    """

    before_register: Callable[[Flask, dict[str, Any]], None]

    def register(self, app: Any, options: dict[str, Any]) -> None:
        self.before_register(app, options)
        super().register(app, options)


def create_blueprint(before_register: Callable[[Flask, dict[str, Any]], None]) -> Blueprint:
    """Return a new blueprint named ``hsmx_cluster``.

    :param before_register: gets the app and the options of each registration, and may change the options.
    """
    blueprint = _ClusterBlueprint("hsmx_cluster", __name__, static_folder="static", static_url_path="/static")
    blueprint.before_register = before_register
    blueprint.jinja_loader = FileSystemLoader(_list_template_folders())
    blueprint.register_error_handler(ClusterError, show_error)
    blueprint.url_value_preprocessor(host_compatibility.exempt_from_browser_checks)
    blueprint.url_value_preprocessor(host_compatibility.buffer_body)
    blueprint.before_request(access.check_access)
    blueprint.before_request(api.check_query)
    blueprint.after_request(_add_security_headers)
    layout.add_template_names(blueprint, build_template_context)
    # Importing these files declares each feature's requests and the titles of its events.
    features.load("api")
    features.load("titles")
    for module in (*features.load("web"), api, openapi, monitoring, relay):
        module.register(blueprint)
    return blueprint


def _list_template_folders() -> list[Path]:
    """Return the folders ``templates`` of the core, of the features, and of this package."""
    package = Path(features.__file__).parent
    folders = (package.joinpath(*name.split("."), "templates") for name in ("core.web", *features.FEATURES, "web"))
    return [folder for folder in folders if folder.is_dir()]


def _add_security_headers(response: Response) -> Response:
    """Forbid caching, and forbid framing by other sites, which would allow clickjacking."""
    response.headers.setdefault("X-Content-Type-Options", "nosniff")
    response.headers.setdefault("X-Frame-Options", "SAMEORIGIN")
    if response.direct_passthrough is False:
        response.headers.setdefault("Cache-Control", "no-store")
    return response
