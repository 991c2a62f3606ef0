"""Hosts that read bodies, configure CSRF, catch all errors, or have a command of our name."""

import re
import subprocess
import sys
from io import BytesIO
from typing import Any

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner, Result
from flask import Blueprint, Flask, current_app, request, request_started
from flask.cli import FlaskGroup
from sqlalchemy.exc import DBAPIError

import flask_hsmx_cluster
from flask_hsmx_cluster import HSMXCluster, signals
from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE

from .calls import HEADERS, is_peer_request_answered, post
from .conftest import PREFIX
from .examples import CREATE
from .pages import blueprint_rules
from .real_agent import RealAgent
from .refused_writes import write_through_an_engine

READERS = {
    "data": lambda: request.data,
    "get_data": lambda: request.get_data(),
    "form": lambda: request.form,
    "uncached": lambda: request.get_data(cache=False),
    "stream": lambda: request.stream.read(),
    "json": lambda: request.get_json(force=True, silent=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("how", READERS)
@pytest.mark.usefixtures("own_app")
def test_requests_work_if_the_host_reads_the_body(app: Flask, obliging: RealAgent, how: str) -> None:
    bodies: list[Any] = []
    app.before_request(lambda: bodies.append(READERS[how]()))
    post(app.test_client(), "maintenance", on=True, duration_s=120)
    assert obliging.calls[-1] == ("maintenance", {"on": True, "duration_s": 120})
    assert is_peer_request_answered(app)
    app.test_client().post(f"{PREFIX}/leave", data={"force": "y"})
    assert ("leave", {"force": True}) in obliging.calls
    assert any(bodies)


def test_requests_work_if_the_host_app_reads_the_request_body_before_the_extension(
    app: Flask, obliging: RealAgent
) -> None:
    with request_started.connected_to(lambda app: request.get_data(), app):
        assert is_peer_request_answered(app)


def test_peer_messages_are_accepted_despite_the_host_apps_server_name_and_body_size_limit(
    make_app: Any, obliging: RealAgent
) -> None:
    app = make_app(TRUSTED_HOSTS=["localhost"], MAX_CONTENT_LENGTH=100)
    app.before_request(lambda: request.stream.read() and None)
    assert is_peer_request_answered(app)
    assert post(app.test_client(), "take-over", by="x" * 100).status_code == 413


@pytest.mark.parametrize("server", [{}, {"wsgi.input_terminated": True}])
def test_request_body_already_read_by_the_host_app_is_not_treated_as_empty(
    client: Any, paired: RealAgent, server: dict[str, bool]
) -> None:
    answer = client.post(
        f"{PREFIX}/api/leave",
        json={"force": True},
        headers=HEADERS,
        environ_overrides={"wsgi.input": BytesIO(), **server},
    )
    assert answer.status_code == 400
    assert "middleware" in answer.json["error"]["remedy"]
    assert not paired.calls


@pytest.mark.parametrize(("size", "status"), [(10, 200), (2 * MAX_MESSAGE, 413)])
def test_a_chunked_peer_message_is_read_only_up_to_the_limit(
    client: Any, obliging: RealAgent, size: int, status: int
) -> None:
    sent = BytesIO(bytes(size))
    answer = client.post(
        f"{PREFIX}/peer",
        content_type="application/octet-stream",
        headers={"Transfer-Encoding": "chunked"},
        environ_overrides={"wsgi.input": sent, "wsgi.input_terminated": True},
    )
    assert (answer.status_code, sent.tell()) == (status, min(size, MAX_MESSAGE + 1))


@pytest.mark.slow
@pytest.mark.parametrize("config", [{"WTF_CSRF_ENABLED": False}, {"WTF_CSRF_FIELD_NAME": "_token"}], ids=str)
def test_forms_contain_and_require_a_csrf_token(make_app: Any, paired: RealAgent, config: dict[str, Any]) -> None:
    app = make_app(TESTING=False, **config)
    client = app.test_client()
    for method, path in blueprint_rules(app):
        if method == "POST":
            answer = client.post(path, data={"on": "1", "sure": "y"}, headers={"Origin": "http://other.example"})
            assert answer.status_code < 500, path
    assert not [verb for verb, _ in paired.calls if VERBS[verb].changes]
    token = dict(re.findall(r'name="(\w*_token)" type="hidden" value="(.+?)"', client.get(f"{PREFIX}/leave").text))
    assert client.post(f"{PREFIX}/leave", data=token).status_code == 303


@pytest.mark.slow
def test_a_missing_secret_key_is_explained(make_app: Any, paired: RealAgent) -> None:
    client = make_app(TESTING=False, SECRET_KEY=None, WTF_CSRF_ENABLED=False).test_client()
    assert "has no SECRET_KEY" in client.post(f"{PREFIX}/failover").text
    assert client.post(f"{PREFIX}/api/failover", json={}).status_code == 403
    assert not paired.calls
    assert post(client, "failover").status_code == 200


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "status"), [(Exception, 409), (DBAPIError, 500)])
@pytest.mark.usefixtures("own_app")
def test_blueprint_error_handler_decides_the_http_status_of_a_refused_database_write(
    app: Flask, paired: RealAgent, kind: type[Exception], status: int
) -> None:
    shop = Blueprint("shop", __name__)
    shop.add_url_rule("/voucher", "voucher", write_through_an_engine)
    shop.register_error_handler(kind, lambda error: ("sorry", 500))
    app.register_blueprint(shop)
    assert app.test_client().get("/voucher").status_code == status


def test_a_failing_signal_receiver_does_not_fail_the_command(
    run: Any, standalone: RealAgent, caplog: pytest.LogCaptureFixture
) -> None:
    with signals.settings_saved.connected_to(lambda app, revision: request.remote_addr):
        assert "Pairing code:" in run(*CREATE).stdout
    assert "A receiver of the signal" in caplog.text


def flask_cluster(app: Flask, *arguments: str) -> Result:
    """Run a command as ``flask`` does, by the entry point."""
    return CliRunner().invoke(FlaskGroup(create_app=lambda: app), ["cluster", *arguments])


@click.group("cluster")
@click.option("--site", default="home")
def own_group(site: str) -> None:
    click.echo(f"{current_app.name} at {site}")


own_group.command("nodes")(lambda: click.echo("three nodes"))
own_group.command("status")(lambda: click.echo("own status"))


def test_an_app_without_the_extension_keeps_its_own_cluster_command() -> None:
    app = Flask("shop")
    app.cli.add_command(own_group)
    assert flask_cluster(app, "status").output == "shop at home\nown status\n"


@pytest.mark.parametrize("first", [True, False])
def test_host_app_commands_coexist_with_the_cluster_commands(app: Flask, paired: RealAgent, first: bool) -> None:
    host = Flask("shop") if first else app
    host.cli.add_command(own_group)
    if first:
        host.config.update(app.config)
        HSMXCluster(host, allow_unprotected=True)
    assert flask_cluster(host, "--site", "sea", "nodes").output == f"{host.name} at sea\nthree nodes\n"
    assert '"role": "active"' in flask_cluster(host, "status", "--json").output
    output = flask_cluster(host, "--help").output
    assert "nodes" in output
    assert "failover" in output
    assert "of the same name: status." in output


def test_app_cli_has_a_cluster_group_with_all_commands(app: Flask, paired: RealAgent) -> None:
    """A host app may inspect the group, or run it without the ``flask`` program."""
    group = app.cli.commands["cluster"]
    assert isinstance(group, click.Group)
    assert {"status", "failover", "network"} <= set(group.commands)
    assert '"role": "active"' in app.test_cli_runner().invoke(group, ["status", "--json"]).output


def test_host_apps_cluster_cli_group_is_merged_and_completion_lists_commands_of_both(app: Flask) -> None:
    host = Flask("shop")
    host.config.update(app.config)
    host.cli.add_command(own_group)
    HSMXCluster(host, allow_unprotected=True)
    group = host.cli.commands["cluster"]
    assert isinstance(group, click.Group)
    assert group.commands is flask_hsmx_cluster.cli.cluster.commands
    completion = ShellComplete(FlaskGroup(create_app=lambda: host), {}, "flask", "")
    offered = [item.value for item in completion.get_completions(["cluster"], "")]
    assert {"nodes", "failover"} <= set(offered)
    assert offered.count("status") == 1


@pytest.mark.slow
def test_cli_module_is_an_attribute_of_the_package() -> None:
    code = "import flask_hsmx_cluster; print(flask_hsmx_cluster.cli.cluster.name)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == "cluster\n"


@pytest.mark.parametrize("create_app", [lambda: {}["app"], lambda: sys.exit("settings are missing")])
def test_cli_help_works_without_a_flask_app(create_app: Any) -> None:
    done = CliRunner().invoke(FlaskGroup(create_app=create_app), ["cluster", "create", "--help"])
    assert done.exit_code == 0
    assert "--virtual-ip" in done.output


@pytest.mark.slow
def test_unrelated_flask_commands_import_only_a_few_modules_of_the_extension() -> None:
    script = "import sys, flask.cli; flask.cli.cli.get_command(None, 'routes'); print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True, check=True).stdout
    assert set(re.findall(r"flask_hsmx_cluster\.(\S+)", loaded)) == {"entry_point", "version"}
