"""A newcomer's mistake gets a sentence, and a correct app gets none."""

from typing import Any

import pytest
from jinja2 import DictLoader
from sqlalchemy import column

from flask_hsmx_cluster.testing import SimulatedPair

INDEX = "/network/cluster/"


@pytest.mark.parametrize(
    ("answer", "lines"),
    [(1, 1), ("secret", 1), ("".isupper, 1), (column("is_admin"), 1), (False, 0), (None, 0), (0, 0), ([], 0)],
)
def test_permission_that_returns_neither_true_nor_a_plain_no_is_logged_once(
    make_app: Any, caplog: pytest.LogCaptureFixture, answer: object, lines: int
) -> None:
    client = make_app(permission=lambda _action: answer).test_client()
    assert [client.get(INDEX).status_code for _ in range(2)] == [403, 403]
    assert caplog.text.count("only True grants access") == lines
    assert "secret" not in caplog.text


@pytest.mark.parametrize(
    ("layout", "is_empty"),
    [
        ("{% block body %}{% endblock %}", True),
        ("{% extends 'site.html' %}{% block content %}{% endblock %}", True),
        ("{% extends 'site.html' %}{% block body %}{% block content %}{% endblock %}{% endblock %}", False),
        ("{{ self.content() }}", False),
    ],
)
def test_layout_that_does_not_show_the_content_is_named(
    make_app: Any, caplog: pytest.LogCaptureFixture, layout: str, is_empty: bool
) -> None:
    app = make_app(HSMX_CLUSTER_BASE_TEMPLATE="layout.html")
    app.jinja_loader = DictLoader({"layout.html": layout, "site.html": "<body>{% block body %}{% endblock %}</body>"})
    cause = "layout.html does not show the block `content`"
    assert [cause in app.test_client().get(INDEX).text for _ in range(2)] == [is_empty] * 2
    assert caplog.text.count(cause) == is_empty


@pytest.mark.slow
def test_each_simulated_gateway_answers_with_its_own_role(make_app: Any) -> None:
    app = make_app()
    with SimulatedPair(app) as pair:
        for gateway, code in ((pair.a, 200), (pair.b, 503)):
            with gateway.serve():
                assert app.test_client().get(f"{INDEX}role").status_code == code
