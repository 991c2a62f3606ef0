"""Pages and command line read addresses and times alike, and say beforehand what a list adds."""

import pytest
from flask import Flask
from flask.testing import FlaskClient
from werkzeug.datastructures import MultiDict

from flask_hsmx_cluster.settings.forms import SettingsForm

from .conftest import PREFIX
from .examples import ROWS, TABLE
from .networks import run
from .real_agent import RealAgent


def test_page_previews_the_aliases_to_add(client: FlaskClient, editable: RealAgent) -> None:
    url = f"{PREFIX}/networks/add/list"
    data = {"list-base_revision": editable.revision, "list-lines": TABLE}
    page = client.post(url, data={**data, "preview": "1"}).text
    for text in ("2 IP aliases will be added", "10.0.0.8/24", ">&lt;web&gt;</td>", "“Hotel”", "“Owner” is ignored"):
        assert text in page
    assert "aliases" not in editable.settings
    assert client.post(url, data=data).status_code == 303
    assert editable.settings["aliases"] == ROWS
    again = client.post(url, data={**data, "preview": "1"})
    assert again.status_code == 422
    assert "Line 3: 10.0.0.8 is entered twice" in again.text


@pytest.mark.slow
def test_command_previews_the_aliases_to_add(app: Flask, editable: RealAgent) -> None:
    result = run(app, "import-aliases", "-", "--dry-run", text=TABLE)
    assert "10.0.0.8/24" in result.stdout
    assert "“Owner”" in result.stderr
    assert "aliases" not in editable.settings
    assert run(app, "import-aliases", "-", text=TABLE).exit_code == 0
    assert editable.settings["aliases"] == ROWS
    assert "Line 3: 10.0.0.8 is entered twice" in run(app, "import-aliases", "-", text=TABLE).stderr
    assert "has no guests" in run(app, "import-aliases", "-", text="10.66.0.1 @sync0").stderr


@pytest.mark.slow
def test_network_commands_accept_unquoted_arguments_and_lines_copied_from_the_list_output(
    app: Flask, editable: RealAgent
) -> None:
    for line in (
        "add 10.20.0.1 255.255.0.0 LAN0",
        "add 2001:DB8::1/64@lan0 --advertise slaac",
        "add-alias 10.0.0.7-8 /24 @lan0 --note <web>",
        "add-route 10.77.0.0 255.255.0.0 via 10.20.0.9",
    ):
        assert run(app, *line.split()).exit_code == 0, line
    assert editable.settings["aliases"] == ROWS
    assert editable.settings["networks"][0] == {"address": "10.20.0.1/16", "port": "lan0", "name": ""}
    assert run(app, "add-alias", "10.0.0.9", "255.255.255.0").exit_code == 2, "a netmask is no port"
    assert run(app, "remove", *run(app, "list", "--filter", "10.0.0.8").stdout.split()).exit_code == 0
    assert editable.settings["aliases"] == ROWS[:1]
    assert run(app, "remove", "-", text=run(app, "list").stdout).exit_code == 0
    assert run(app, "list").stdout == "No entries.\n"


@pytest.mark.slow
def test_durations_accept_units(app: Flask, editable: RealAgent) -> None:
    for line in ("settings --set heartbeat_ms=200ms", "maintenance on --duration-s 2h"):
        assert app.test_cli_runner().invoke(args=["cluster", *line.split()]).exit_code == 0
    assert editable.settings["advanced"]["heartbeat_ms"] == 200
    assert dict(editable.calls)["maintenance"]["duration_s"] == 7200
    with app.test_request_context():
        form = SettingsForm(MultiDict({"heartbeat_ms": "0.2 s", "lease_s": "2500ms"}))
        form.validate()
        assert form.heartbeat_ms.data == 200
        assert 'type="text"' in form.heartbeat_ms()
        assert "2 or 3" in form.lease_s.errors[0]
        assert 'value="2500ms"' in form.lease_s()
