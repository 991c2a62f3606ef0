"""The pages are legible in any layout of the host, whatever the viewer prefers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from flask import Flask, Response
from jinja2 import DictLoader

from ..web.conftest import PREFIX
from .looks import flaws
from .served_page import page, tolerates_open_sockets

__all__ = ["page"]

pytestmark = [tolerates_open_sockets, pytest.mark.usefixtures("editable")]

LAYOUT = '<!doctype html><link rel="stylesheet" href="/layout.css"><body>{% block content %}{% endblock %}</body>'
WHITE = "body { background: white; color: #212529 } h1, h2, label, th { color: black }"
BLACK = "body, table { background: #111; color: oklch(.9 0 0) } h1, h2, p, label, legend, th { color: white }"
EITHER = f"{WHITE} @media (prefers-color-scheme: dark) {{ {BLACK} }}"
CARDS = {"light": "rgb(255, 255, 255)", "dark": "rgb(26, 32, 41)"}
#: A layout's style, and the pages' palette in it with the script and without.
STYLES = {
    "white": (WHITE, "light", "light"),
    "white, declared as either": (WHITE + ":root { color-scheme: light dark }", "light", "viewer's"),
    "black": (BLACK, "dark", "light"),
    "black, declared": (BLACK + ":root { color-scheme: dark }", "dark", "dark"),
    "either": (EITHER, "viewer's", "light"),
    "either, declared": (EITHER + ":root { color-scheme: light dark }", "viewer's", "viewer's"),
}


@pytest.fixture
def own_app(make_app: Callable[..., Flask]) -> Flask:
    app = make_app(HSMX_CLUSTER_BASE_TEMPLATE="layout.html")
    app.jinja_loader = DictLoader({"layout.html": LAYOUT})
    app.add_url_rule("/layout.css", "style", lambda: Response(app.config["STYLE"], mimetype="text/css"))
    return app


def expect_cards(page: Any, colour: str) -> None:
    from playwright.sync_api import expect

    expect(page.locator(".hsmx-card").first).to_have_css("background-color", colour, timeout=60_000)


@pytest.mark.parametrize("has_script", [True, False])
@pytest.mark.parametrize("path", ["/", pytest.param("/?tab=settings", marks=pytest.mark.thorough)])
def test_pages_are_legible_and_match_the_layout(page: Any, own_app: Flask, path: str, has_script: bool) -> None:
    if not has_script:
        page.route("**/*.js", lambda route: route.abort())
    for name, (style, with_script, without_script) in STYLES.items():
        own_app.config["STYLE"] = style
        page.goto(PREFIX + path)
        for viewer in CARDS:
            page.emulate_media(color_scheme=viewer)
            expect_cards(page, CARDS.get(with_script if has_script else without_script, CARDS[viewer]))
            assert flaws(page) == {}, (name, viewer)


def test_pages_follow_the_layouts_own_switch(page: Any, own_app: Flask) -> None:
    own_app.config["STYLE"] = WHITE + "body.night { background: black; color: white }"
    page.goto(PREFIX + "/")
    page.evaluate("document.body.className = 'night'")
    expect_cards(page, CARDS["dark"])
    assert page.complaints == []


def test_the_hosts_variables_win_and_the_other_colours_suit_them(page: Any, own_app: Flask) -> None:
    own_app.config["STYLE"] = WHITE + ".hsmx { --hsmx-card: rgb(0, 0, 40); --hsmx-ink: white }"
    page.goto(PREFIX + "/")
    expect_cards(page, "rgb(0, 0, 40)")
    assert flaws(page) == {}
