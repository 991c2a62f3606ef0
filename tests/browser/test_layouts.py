"""The pages are legible in any layout of the host, whatever the viewer prefers."""

from collections.abc import Callable
from functools import partial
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
SIZES = "all => all.map(each => [each.tagName, each.offsetWidth, each.offsetHeight])"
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
    for layout, variables, card in (
        (WHITE, "--hsmx-card: rgb(0, 0, 40); --hsmx-ink: white", "rgb(0, 0, 40)"),
        (WHITE, "--hsmx-card: rgb(0, 0, 40)", "rgb(0, 0, 40)"),
        (WHITE, "--hsmx-ink: white", CARDS["dark"]),
        (BLACK, "--hsmx-card: #fff", CARDS["light"]),
        (BLACK, "--hsmx-card: color(srgb 1 1 1)", "color(srgb 1 1 1)"),
        (BLACK, "--hsmx-card: rgba(255, 255, 255, 0.04)", "rgba(255, 255, 255, 0.04)"),
    ):
        own_app.config["STYLE"] = f"{layout} .hsmx {{ {variables} }}"
        page.goto(PREFIX + "/")
        expect_cards(page, card)
        assert flaws(page) == {}, variables


def measure_elements(page: Any, app: Flask, path: str, style: str, window_px: int) -> list[list[Any]]:
    app.config["STYLE"] = "body { margin: 0 } .hsmx { padding: 0 !important }" + style
    page.set_viewport_size({"width": window_px, "height": 800})
    page.goto(PREFIX + path)
    return list(page.locator(".hsmx :is(h1, legend, select, .hsmx-button):visible").evaluate_all(SIZES))


@pytest.mark.parametrize("path", ["/", "/?tab=settings"])
def test_sizes_depend_only_on_the_room_that_the_layout_leaves(page: Any, own_app: Flask, path: str) -> None:
    measure = partial(measure_elements, page, own_app, path)
    plain = measure("", 560)
    assert plain
    assert measure("body { width: 560px }", 1400) == plain
    assert measure("body { width: fit-content }", 560) == plain
    assert measure("html { font-size: 10px }", 560) == plain
    assert measure("legend { font-size: 24px } h1, form select { height: 99px }", 560) == plain
