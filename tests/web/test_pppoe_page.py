"""The page *PPPoE connections* and ``flask cluster pppoe``: what they show, accept and hide."""

import json
from typing import Any

import pytest
from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient

from flask_hsmx_cluster.errors import RequestRefused

from .conftest import PREFIX, fetch_revision
from .pages import find_field_messages
from .real_agent import RealAgent
from .replies import dictate_saving

PAGE = f"{PREFIX}/pppoe"
ROW = {
    "name": "fibre",
    "port": "lan0",
    "user": "hotel",
    "password": "",
    "service": "",
    "concentrator": "",
    "mtu": 1492,
    "default_route": True,
    "enabled": True,
}
TYPED = {
    "name": "fibre",
    "port": "lan0",
    "user": "hotel",
    "password": "geheim",
    "mtu": "1492",
    "default_route": "y",
    "enabled": "y",
}


def post_form(client: FlaskClient, path: str = "", revision: int | None = None, **typed: str) -> Any:
    return client.post(f"{PAGE}{path}", data={"base_revision": str(revision or fetch_revision(client)), **typed})


def saved_connections(agent: RealAgent) -> list[dict[str, Any]]:
    """Return the connections that were proposed last."""
    return agent.list_arguments("propose")[-1]["settings"].get("pppoe", [])


@pytest.fixture
def with_connection(paired: RealAgent) -> RealAgent:
    """A cluster with a connection that is up."""
    paired.amend("settings", settings={"pppoe": [ROW]})
    paired.dictate(pppoe=lambda **wish: wish)
    dictate_saving(paired)
    state = {"name": "fibre", "state": "up", "text": "Up with 10.60.0.10", "interface": "ppp0", "since_s": 61}
    paired.amend("status", pppoe=[state])
    return paired


def run(app: Flask, *arguments: str, text: str = "") -> Result:
    return app.test_cli_runner().invoke(args=["cluster", "pppoe", *arguments], input=text)


def test_pppoe_connection_is_added(client: FlaskClient, paired: RealAgent) -> None:
    dictate_saving(paired)
    answer = post_form(client, **TYPED)
    assert answer.status_code == 303
    assert saved_connections(paired) == [{**ROW, "password": "geheim"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ({"name": "a b"}, "is not a valid connection name"),
        ({"port": ""}, "Choose an interface"),
        ({"user": ""}, "has no user name"),
        ({"mtu": "9"}, "a whole number from 576 to 1500"),
        ({"password": "geheim\x07"}, "at most 200 bytes"),
        ({"port": "sync0"}, "303"),
    ],
)
def test_errors_are_shown_at_their_fields_without_the_password(
    client: FlaskClient, editable: RealAgent, typed: dict[str, str], message: str
) -> None:
    answer = post_form(client, **{**TYPED, **typed})
    if message == "303":  # a cable between the gateways: odd, but allowed
        assert answer.status_code == 303
        assert "the sync link or the backup link" in client.get(PAGE).text
        return
    assert answer.status_code == 422
    assert message in answer.text
    assert "geheim" not in answer.text
    assert not editable.settings.get("pppoe")


def test_pppoe_connection_state_is_shown_without_the_password(client: FlaskClient, with_connection: RealAgent) -> None:
    page = client.get(PAGE).text
    assert "Up with 10.60.0.10" in page
    assert "ppp0" in page
    assert "geheim" not in page
    assert client.get(f"{PAGE}/fibre").status_code == 200
    assert client.get(f"{PAGE}/other").status_code != 200


def test_editing_a_connection_keeps_its_name_and_its_stored_password(
    client: FlaskClient, with_connection: RealAgent
) -> None:
    assert post_form(client, "/fibre", **{**TYPED, "name": "else", "password": "", "mtu": "1400"}).status_code == 303
    assert saved_connections(with_connection) == [{**ROW, "mtu": 1400}]
    with_connection.end_dictation()
    with_connection.amend("settings", revision=7, settings={"pppoe": [ROW]})
    assert post_form(client, "/fibre", revision=6, **TYPED).status_code == 409, "somebody saved meanwhile"


def test_pppoe_connection_is_removed(client: FlaskClient, with_connection: RealAgent) -> None:
    assert post_form(client, "/fibre/remove").status_code == 303
    assert saved_connections(with_connection) == []


def test_pppoe_connection_is_dialled_and_disconnected(client: FlaskClient, with_connection: RealAgent) -> None:
    for wish in ("disconnect", "connect"):
        assert post_form(client, f"/fibre/{wish}").status_code == 303
        assert ("pppoe", {"name": "fibre", "connect": wish == "connect"}) in with_connection.calls
    with_connection.dictate(pppoe=RequestRefused("Connections are dialled on the active gateway only."))
    assert "active gateway only" in post_form(client, "/fibre/connect").text


def test_viewer_cannot_change_connections(make_app: Any, with_connection: RealAgent) -> None:
    app: Flask = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: action == "view")
    viewer = app.test_client()
    assert "Disconnect" not in viewer.get(PAGE).text
    for path in ("", "/fibre", "/fibre/remove", "/fibre/connect"):
        assert post_form(viewer, path, **TYPED).status_code == 403


def test_command_line_manages_connections(app: Flask, with_connection: RealAgent) -> None:
    assert "Up with 10.60.0.10" in run(app, "list").stdout
    (row,) = json.loads(run(app, "list", "--json").stdout)["connections"]
    assert row["standing"]["state"] == "up"
    assert row["password"] == ""
    options = ("--port", "lan0", "--user", "x", "--no-default-route", "--password-stdin")
    assert run(app, "add", "spare", *options, text="geheim\n").exit_code == 0
    assert saved_connections(with_connection)[1] == {
        **ROW,
        "name": "spare",
        "user": "x",
        "password": "geheim",
        "default_route": False,
    }
    assert run(app, "add", "spare", *options, text="geheim\n").exit_code == 1
    assert run(app, "change", "spare", "--mtu", "1400", "--off").exit_code == 0
    assert (saved_connections(with_connection)[1]["mtu"], saved_connections(with_connection)[1]["enabled"]) == (
        1400,
        False,
    )
    assert run(app, "remove", "spare").exit_code == 0
    assert len(saved_connections(with_connection)) == 1
    assert run(app, "disconnect", "fibre").exit_code == 0
    assert ("pppoe", {"name": "fibre", "connect": False}) in with_connection.calls
    assert run(app, "remove", "nobody").exit_code == 1


def test_rest_api_connects_and_disconnects_pppoe(client: FlaskClient, with_connection: RealAgent) -> None:
    wish = {"name": "fibre", "connect": True}
    answer = client.post(f"{PREFIX}/api/pppoe", json=wish, headers={"X-HSMX-Cluster": "1"})
    assert answer.status_code == 200
    assert ("pppoe", {"name": "fibre", "connect": True}) in with_connection.calls


@pytest.mark.parametrize("path", ["pppoe/fibre/remove", "pppoe", "pppoe/fibre", "networks/remove", "networks/add/list"])
def test_pppoe_actions_do_nothing_outside_a_cluster(client: FlaskClient, standalone: RealAgent, path: str) -> None:
    answer = client.post(f"{PREFIX}/{path}", data={"base_revision": "0", "names": "10.0.0.9"})
    assert answer.status_code in (302, 303)
    assert answer.location == f"{PREFIX}/"


@pytest.mark.parametrize("field", ["user", "service", "concentrator"])
def test_overlong_input_is_refused_not_truncated(client: FlaskClient, paired: RealAgent, field: str) -> None:
    dictate_saving(paired)
    assert post_form(client, **{**TYPED, field: "x" * 201}).status_code == 422
    assert not paired.list_arguments("propose")
    assert post_form(client, **{**TYPED, field: "x" * 200}).status_code == 303
    assert saved_connections(paired)[0][field] == "x" * 200


@pytest.mark.slow
@pytest.mark.parametrize("field", ["user", "password", "service", "concentrator"])
@pytest.mark.parametrize("text", ["é" * 150, "a\tb", "a\0b", "x" * 5000])
def test_text_invalid_for_pppd_is_refused_at_its_field(
    client: FlaskClient, editable: RealAgent, field: str, text: str
) -> None:
    answer = post_form(client, **{**TYPED, field: text})
    assert answer.status_code == 422
    assert not editable.settings.get("pppoe")
    assert "at most 200 bytes" in find_field_messages(answer.text, field)
    assert "cannot be read" not in answer.text


def test_undecodable_password_is_refused_with_a_message(app: Flask, paired: RealAgent) -> None:
    arguments = ["cluster", "pppoe", "add", "fibre", "--port", "lan0", "--user", "hotel", "--password-stdin"]
    result = app.test_cli_runner().invoke(args=arguments, input=b"geh\xe9im\n")
    assert result.exit_code == 1
    assert "not in UTF-8" in result.output
    assert "geh" not in result.output
