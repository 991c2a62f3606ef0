"""The host's layout and the cluster pages do not overwrite each other's template variables."""

import re
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, flash, render_template
from jinja2 import DictLoader

import flask_hsmx_cluster
from flask_hsmx_cluster.core.web.page import show_message

from .conftest import PREFIX
from .real_agent import RealAgent
from .refused_writes import host, refused
from .scenes import pages

BLOCKS = "<title>{% block title %}{% endblock %}</title>{% block head %}{% endblock %}{% block content %}{% endblock %}"
PACKAGE = Path(flask_hsmx_cluster.__file__).parent
#: Jinja's and Flask's own names, which no layout replaces.
RESERVED = {"self", "super", "loop", "caller", "true", "false", "none", "True", "False", "None", "request", "url_for"}


def make_app_with_layout(make_app: Any, layout: str, **templates: str) -> Flask:
    app: Flask = make_app(HSMX_CLUSTER_BASE_TEMPLATE="layout.html", WTF_CSRF_ENABLED=False)
    app.jinja_loader = DictLoader(
        {"layout.html": layout, "own.html": "{% macro field() %}own{% endmacro %}"} | templates
    )
    return app


def names_in_our_templates(app: Flask) -> set[str]:
    tokens = (token for path in PACKAGE.rglob("*.html") for token in app.jinja_env.lex(path.read_text()))
    return {text for _line, kind, text in tokens if kind == "name" and not text.startswith("hsmx")} - RESERVED


def visible_pages(app: Flask) -> dict[str, tuple[int, str]]:
    """Return the status code and text of each page. Numbers are removed, because they vary."""
    answers = {name: app.test_client().get(path) for name, path in pages(app).items() if "support" not in name}
    return {
        name: (answer.status_code, re.sub(r"<[^>]*>|\d", "", answer.text))
        for name, answer in answers.items()
        if answer.mimetype == "text/html"
    }


@pytest.mark.slow
@pytest.mark.parametrize("scene", ["quarantine"], indirect=True)
def test_variables_of_the_hosts_layout_do_not_change_cluster_pages(make_app: Any, scene: RealAgent) -> None:
    for verb in ("status", "history", "incident", "events", "graphs", "rehearsal"):  # time passes with each request
        scene.dictate(**{verb: cache(partial(scene.call, verb))})
    plain = make_app_with_layout(make_app, BLOCKS)
    imports = "".join(f'{{% import "own.html" as {name} %}}' for name in sorted(names_in_our_templates(plain)))
    expected = visible_pages(plain)
    assert len(expected) > 20
    assert visible_pages(make_app_with_layout(make_app, imports + BLOCKS)) == expected
    crowded = make_app_with_layout(make_app, BLOCKS)
    crowded.context_processor(partial(dict.fromkeys, names_in_our_templates(plain), "the host's"))
    assert visible_pages(crowded) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [
        '{% import "own.html" as forms %}' + BLOCKS,
        '{% from "own.html" import field as show %}' + BLOCKS,
        "{% macro status() %}{% endmacro %}" + BLOCKS,
        "{% set form = 1 %}{% set words = 2 %}" + BLOCKS,
        "{% with status = 1 %}" + BLOCKS.replace("content", "content scoped") + "{% endwith %}",
    ],
)
def test_host_layout_works_however_it_defines_its_template_variables(
    make_app: Any, paired: RealAgent, layout: str
) -> None:
    assert "<form" in make_app_with_layout(make_app, layout).test_client().get(f"{PREFIX}/networks").text


def test_the_hosts_layout_sees_its_own_variables(make_app: Any, paired: RealAgent) -> None:
    layout = (
        '{% import "own.html" as form %}{{ active }} {{ services }} {% block head %}{{ form.field() }}{% endblock %}'
    )
    app = make_app_with_layout(make_app, layout + "{% block content %}{% endblock %}")
    app.context_processor(lambda: {"active": "network"})
    app.jinja_env.globals["services"] = "menu"
    text = app.test_client().get(f"{PREFIX}/").text
    assert text.split()[:3] == ["network", "menu", "own"]
    assert "gateway-a is active" in text


def test_the_hosts_templates_keep_its_names_and_overrides_keep_ours(make_app: Any, paired: RealAgent) -> None:
    hosts = "[{{ _('Log in') }} {{ words }} {{ settings_tab }}]"
    ours = "({{ _('History') }} {{ words.visible('10.0.0.1') }} {{ settings_tab }})"
    override = """{% extends "hsmx_cluster/_page.html" %}
    {% block head %}OURS{{ super() }}{% endblock %}{% block hsmx_content %}OURS{% endblock %}"""
    app = make_app_with_layout(
        make_app,
        hosts + BLOCKS.replace("head %}", "head %}" + hosts),
        **{"error.html": hosts, "hsmx_cluster/failover.html": override.replace("OURS", ours)},
    )
    app.jinja_env.globals["_"] = str.upper
    app.context_processor(lambda: {"words": 300, "settings_tab": "mail"})
    app.register_error_handler(404, lambda _error: render_template("error.html"))
    assert app.test_client().get(f"{PREFIX}/static/missing").text == "[LOG IN 300 mail]"
    text = app.test_client().get(f"{PREFIX}/failover").text
    assert (text.count("[LOG IN 300 mail]"), text.count("(History 10.0.0.1 False)")) == (2, 2)


def test_overridden_page_template_can_use_macros_imported_by_the_host_layout(make_app: Any, paired: RealAgent) -> None:
    page = """{% extends "hsmx_cluster/_page.html" %}
    {% block hsmx_content %}{{ widgets.field() }} {{ status.node.name }}{% endblock %}"""
    app = make_app_with_layout(
        make_app, '{% import "own.html" as widgets %}' + BLOCKS, **{"hsmx_cluster/failover.html": page}
    )
    assert "own gateway-a" in app.test_client().get(f"{PREFIX}/failover").text


def test_refused_write_page_renders_in_a_host_layout_that_defines_an_error_macro(
    make_app: Any, passive: RealAgent
) -> None:
    app = make_app_with_layout(make_app, "{% macro error() %}{% endmacro %}Hotel" + BLOCKS)
    text = host(app, refused()).post("/voucher").text
    assert text.startswith("Hotel")
    assert "This gateway is passive" in text


def test_each_remedy_shows_its_commands_as_code() -> None:
    """A remedy may have backticks. That of a refused write has none, and its page lacks ``words``."""
    templates = Path(flask_hsmx_cluster.__file__).parent.rglob("*.html")
    raw = [path.name for path in templates if re.search(r"\{\{ (_\()?[\w.]+\.remedy\b", path.read_text())]
    assert raw == ["not_active.html"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "layout",
    [BLOCKS, "{% block content %}{% endblock %}", "{% block content %}{% endblock %}{% block head %}{% endblock %}"],
)
def test_a_layout_gets_the_style_sheets_and_the_script_wherever_its_head_is(
    make_app: Any, passive: RealAgent, layout: str
) -> None:
    client = host(make_app_with_layout(make_app, layout), refused())
    text = client.get(f"{PREFIX}/history").text
    assert (text.count("/cluster.css"), text.count("/cluster.js"), "/history.css" in text) == (1, 1, True)
    assert "/cluster.css" in client.post("/voucher").text


def test_a_layout_that_shows_all_flashed_messages_gets_only_the_hosts(make_app: Any, paired: RealAgent) -> None:
    app = make_app_with_layout(make_app, "<aside>{{ get_flashed_messages()|join }}</aside>" + BLOCKS)

    @app.get("/save")
    def save() -> str:
        flash("Welcome back.")
        show_message("The target is saved.")
        return ""

    client = app.test_client()
    client.get("/save")
    first, second = (client.get(f"{PREFIX}/").text for _ in range(2))
    assert "<aside>Welcome back.</aside>" in first
    assert first.count("The target is saved.") == 1
    assert "The target is saved." not in second
