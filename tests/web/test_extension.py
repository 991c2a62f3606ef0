"""init_app: configuration, permission, several apps, own prefix, databases."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from flask import Blueprint, Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import create_engine

import flask_hsmx_cluster
from flask_hsmx_cluster import ConfigError, HSMXCluster, RoleChange, settings_saved
from flask_hsmx_cluster.config import ConfigVars
from flask_hsmx_cluster.extension import agent_config
from flask_hsmx_cluster.services.config import ServicesConfig

from .conftest import PREFIX
from .real_agent import RealAgent, borrow, form_pair


def test_the_agent_does_not_import_flask() -> None:
    code = "import sys, flask_hsmx_cluster.agent, flask_hsmx_cluster; sys.exit('flask' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_every_name_exported_by_the_package_exists() -> None:
    for name in flask_hsmx_cluster.__all__:
        assert getattr(flask_hsmx_cluster, name) is not None
    with pytest.raises(AttributeError):
        _ = flask_hsmx_cluster.nothing


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (ConfigVars.STATE_DIR, "relative/path"),
        (ConfigVars.STATE_DIR, 7),
        (ConfigVars.CONTROL_SOCKET, "relative.sock"),
        (ConfigVars.CONTROL_SOCKET, "/" + "long" * 40),
        (ConfigVars.FIRMWARE_VERSION, ""),
        (ConfigVars.FIRMWARE_VERSION, None),
        (ConfigVars.FIRMWARE_VERSION, 5.2),
        (ConfigVars.FIRMWARE_VERSION, "x" * 65),
        (ConfigVars.NODE_NAME, "two\nlines"),
        (ConfigVars.HTTP_PORT, "eighty"),
        (ConfigVars.HTTP_PORT, 0),
        (ConfigVars.HTTP_PORT, True),
        (ConfigVars.HEARTBEAT_PORT, 70000),
        (ConfigVars.ALLOWED_UIDS, "www-data"),
        (ConfigVars.ALLOWED_UIDS, [-1]),
        (ConfigVars.ALLOWED_UIDS, 3.5),
        (ConfigVars.DATABASE_URL, "not a url"),
        (ConfigVars.SYNCHRONOUS, "perhaps"),
        (ConfigVars.SYNCHRONOUS, 0),
        (ConfigVars.SERVICES, {"name": "x"}),
        (ConfigVars.SERVICES, "[{"),
        (ConfigVars.SERVICES, [{"name": "x", "run": "sleep 1"}]),
        (ConfigVars.HOOKS, [{"name": "x", "step": "later", "command": ["/bin/true"]}]),
        (ConfigVars.CONNTRACK, "conntrackd"),
        (ConfigVars.CONNTRACK, "yes"),
        (ConfigVars.PASSIVE_INTERNET, "on"),
        (ConfigVars.PASSIVE_INTERNET, "updates.example"),
        (ConfigVars.PASSIVE_INTERNET, "updates.example:65536"),
        (ConfigVars.PASSIVE_INTERNET, "-x;y:443"),
        (ConfigVars.PASSIVE_INTERNET, "https://updates.example:443"),
        (ConfigVars.URL_PREFIX, "network"),
        (ConfigVars.URL_PREFIX, "/network/"),
        (ConfigVars.NETWORK_SETTINGS_URL, "javascript:alert(1)"),
        (ConfigVars.LOG_LEVEL, "LOUD"),
        (ConfigVars.STATE_DIR, "/var/lib/\0"),
        (ConfigVars.STATE_DIR, "/var/lib/\ud800"),
        (ConfigVars.CONTROL_SOCKET, "/run/\ud800.sock"),
        (ConfigVars.HTTP_PORT, "8_0"),
        (ConfigVars.HTTP_PORT, "８０"),
        (ConfigVars.URL_PREFIX, "//elsewhere"),
        (ConfigVars.URL_PREFIX, "/network?x"),
        (ConfigVars.URL_PREFIX, "/net work\n"),
        (ConfigVars.NETWORK_SETTINGS_URL, "/network\n"),
    ],
)
def test_an_invalid_config_key_is_named_in_the_error(make_app: Any, key: str, value: object) -> None:
    with pytest.raises(ConfigError, match=key) as caught:
        make_app(**{key: value})
    assert caught.value.remedy


@pytest.mark.parametrize(
    ("value", "program"),
    [(None, "conntrackd"), ("on", "conntrackd"), (True, "conntrackd"), ("off", ""), (False, ""), ("/ct", "/ct")],
)
def test_connection_tracking_is_on_unless_it_is_switched_off(make_app: Any, value: object, program: str) -> None:
    app = make_app(**{ConfigVars.CONNTRACK: value})
    with app.app_context():
        assert agent_config().conntrack == program


def test_the_error_does_not_reveal_a_malformed_database_url(make_app: Any) -> None:
    with pytest.raises(ConfigError) as caught:
        make_app(HSMX_CLUSTER_DATABASE_URL="postgresql//user:secret@host")
    assert "secret" not in str(caught.value) + caught.value.remedy
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_DATABASE_URL") as caught:
        make_app(HSMX_CLUSTER_DATABASE_URL=b"postgresql://user:secret@host/name")
    assert "secret" not in str(caught.value) + caught.value.remedy


def test_config_values_may_be_strings_from_the_environment(make_app: Any) -> None:
    app = make_app(HSMX_CLUSTER_HTTP_PORT="8080", HSMX_CLUSTER_ALLOWED_UIDS="33, 1000")
    with app.app_context():
        config = agent_config()
    assert (config.http_port, config.allowed_uids) == (8080, (33, 1000))


def test_services_hooks_and_checks_are_passed_to_the_agent(tmp_path: Path) -> None:
    app = Flask(__name__)
    app.config |= {
        "HSMX_CLUSTER_FIRMWARE_VERSION": "1",
        "HSMX_CLUSTER_STATE_DIR": str(tmp_path),
        "HSMX_CLUSTER_SERVICES": '[{"name": "dhcp", "unit": "kea.service"}]',
        "HSMX_CLUSTER_HOOKS": [{"name": "x", "step": "after_active", "command": ["/bin/true"]}],
    }
    cluster = HSMXCluster(app, allow_unprotected=True)

    @cluster.hook("before_active", order=3)
    def prepare(change: RoleChange) -> None: ...

    with pytest.raises(ConfigError, match="step must not be"):
        cluster.hook("sometimes")(prepare)  # type: ignore[arg-type]
    with app.app_context():
        config = ServicesConfig.from_json(flask_hsmx_cluster.extension.agent_config(["/bin/flask", "hooks"]).services)
    assert [entry.unit for entry in config.services] == ["kea.service"]
    assert config.runner == ("/bin/flask", "hooks")
    assert [(entry.name, entry.step, entry.order, entry.number) for entry in config.hooks] == [
        ("x", "after_active", 0, -1),
        ("prepare", "before_active", 3, 0),
    ]


def test_agent_runs_hooks_through_the_same_command_line_that_started_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    from flask_hsmx_cluster.cli.agent import build_hook_runner_command

    monkeypatch.setattr("sys.orig_argv", ["python", "-m", "flask", "--app", "agent", "cluster", "agent"])
    assert build_hook_runner_command() == ("python", "-m", "flask", "--app", "agent", "cluster", "hooks")
    monkeypatch.setattr("sys.orig_argv", ["python", "start.py"])
    assert build_hook_runner_command() == ()


def test_firmware_version_may_be_callable(make_app: Any) -> None:
    app = make_app(HSMX_CLUSTER_FIRMWARE_VERSION=lambda: "6.0.1")
    with app.app_context():
        assert agent_config().firmware_version == "6.0.1"
    app = make_app(HSMX_CLUSTER_FIRMWARE_VERSION=None, firmware_version="7.0")
    with app.app_context():
        assert agent_config().firmware_version == "7.0"


def test_init_app_requires_a_permission_callable(make_app: Any) -> None:
    with pytest.raises(ConfigError, match="permission"):
        make_app(permission=None)
    make_app(permission=None, allow_unprotected=True)
    with pytest.raises(ConfigError, match="callable"):
        make_app(permission="admin")


def test_allow_unprotected_option_makes_the_permission_callable_optional(make_app: Any, paired: RealAgent) -> None:
    app = make_app(permission=None, allow_unprotected=True)
    assert app.test_client().get(PREFIX + "/").status_code == 200


def test_init_app_twice_on_one_app_is_refused(make_app: Any) -> None:
    app = make_app()
    with pytest.raises(ConfigError, match="twice"):
        HSMXCluster(app, permission=lambda action: True)


def test_use_before_init_app_raises_a_helpful_error() -> None:
    cluster = HSMXCluster(permission=lambda action: True)
    with pytest.raises(ConfigError) as caught:
        cluster.status()
    assert "app_context" in caught.value.remedy
    with Flask("bare").app_context(), pytest.raises(ConfigError) as caught:
        cluster.status()
    assert "init_app" in caught.value.remedy


@pytest.mark.slow
def test_one_extension_object_serves_several_apps(tmp_path: Path) -> None:
    cluster = HSMXCluster(permission=lambda action: True)
    apps = []
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        app = Flask(name)
        app.config.update(
            SECRET_KEY=name, HSMX_CLUSTER_STATE_DIR=str(tmp_path / name), HSMX_CLUSTER_FIRMWARE_VERSION=name
        )
        cluster.init_app(app)
        apps.append(app)
    with borrow(form_pair, tmp_path / "one" / "agent.sock"):
        with apps[0].app_context():
            assert cluster.status()["node"]["role"] == "active"
        with apps[1].app_context(), pytest.raises(flask_hsmx_cluster.AgentUnavailable):
            cluster.status()
        assert apps[0].test_client().get(PREFIX + "/").status_code == 200
        assert apps[1].test_client().get(PREFIX + "/").status_code == 503


@pytest.mark.slow
def test_the_url_prefix_is_configurable(make_app: Any, paired: RealAgent) -> None:
    app = make_app(HSMX_CLUSTER_URL_PREFIX="/ha")
    assert app.test_client().get("/ha/").status_code == 200
    with app.app_context():
        config = agent_config()
    assert (config.peer_path, config.pair_path) == ("/ha/peer", "/ha/pair")


def test_the_host_may_register_the_blueprint_itself(tmp_path: Path, paired: RealAgent) -> None:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(tmp_path), HSMX_CLUSTER_FIRMWARE_VERSION="1")
    cluster = HSMXCluster(app, permission=lambda action: True, register_blueprint=False)
    with app.app_context(), pytest.raises(ConfigError, match="not registered"):
        agent_config()
    app.register_blueprint(cluster.blueprint, url_prefix="/admin/pair-of-gateways", name="ha")
    page = app.test_client().get("/admin/pair-of-gateways/").text
    assert "/admin/pair-of-gateways/static/cluster.css" in page
    with app.app_context():
        assert agent_config().peer_path == "/admin/pair-of-gateways/peer"


@pytest.fixture
def bare_app(tmp_path: Path) -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(tmp_path), HSMX_CLUSTER_FIRMWARE_VERSION="1")
    return app


@pytest.mark.parametrize(
    ("key", "options", "prefix"),
    [(None, {}, PREFIX), ("/ha", {}, "/ha"), ("/ha", {"url_prefix": "/own"}, "/own")],
)
def test_registering_the_blueprint_sets_the_app_up(bare_app: Flask, key: Any, options: Any, prefix: str) -> None:
    bare_app.config[ConfigVars.URL_PREFIX] = key
    cluster = HSMXCluster(permission=lambda action: False)
    bare_app.register_blueprint(cluster.blueprint, **options)
    assert bare_app.test_client().get(f"{prefix}/static/cluster.css").status_code == 403
    assert "cluster" in bare_app.cli.commands
    with bare_app.app_context():
        assert agent_config().peer_path == f"{prefix}/peer"


def test_registering_the_blueprint_asks_for_what_is_missing(bare_app: Flask) -> None:
    with pytest.raises(ConfigError, match="no permission"):
        bare_app.register_blueprint(HSMXCluster().blueprint)
    bare_app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
    with pytest.raises(ConfigError, match="has no db"):
        bare_app.register_blueprint(HSMXCluster(allow_unprotected=True).blueprint)


@pytest.mark.parametrize(("is_nested", "is_complete"), [(False, True), (True, True), (True, False)])
def test_init_app_may_follow_the_registration(bare_app: Flask, is_nested: bool, is_complete: bool) -> None:
    cluster = HSMXCluster(allow_unprotected=is_complete)
    cluster.hook("after_active")(print)
    admin = Blueprint("admin", __name__)
    (admin if is_nested else bare_app).register_blueprint(cluster.blueprint, url_prefix="/ha")
    bare_app.register_blueprint(admin)
    cluster.init_app(bare_app, create_engine(URL), permission=lambda action: False)
    assert bare_app.test_client().get("/ha/").status_code == 403
    assert database_url(bare_app) == URL
    assert len(bare_app.extensions["hsmx_cluster"].hooks) == 1
    with pytest.raises(ConfigError, match="twice"):
        cluster.init_app(bare_app)


def test_a_url_prefix_is_refused_if_the_host_registers_the_blueprint(make_app: Any) -> None:
    with pytest.raises(ConfigError, match=ConfigVars.URL_PREFIX):
        make_app(HSMX_CLUSTER_URL_PREFIX="/ha", register_blueprint=False)


URL = "postgresql+psycopg://hsmx:secret@db/hsmx"


def database_url(app: Flask) -> str | None:
    with app.app_context():
        return agent_config().database_url


def test_the_database_url_is_none_without_a_database(make_app: Any) -> None:
    assert database_url(make_app()) is None


def test_the_database_url_is_read_from_an_engine(make_app: Any) -> None:
    assert database_url(make_app(db=create_engine(URL))) == URL


def test_the_database_url_is_read_from_flask_sqlalchemy(make_app: Any) -> None:
    db = SQLAlchemy()
    app = make_app(db=db, SQLALCHEMY_DATABASE_URI=URL)
    db.init_app(app)
    assert database_url(app) == URL


def test_configured_database_url_overrides_the_db_argument(make_app: Any) -> None:
    other = "postgresql+psycopg://agent@/hsmx"
    assert database_url(make_app(db=create_engine(URL), HSMX_CLUSTER_DATABASE_URL=other)) == other


def test_db_argument_of_a_wrong_type_is_refused(make_app: Any) -> None:
    with pytest.raises(ConfigError, match="SQLAlchemy"):
        make_app(db="sqlite://")


def test_pages_use_the_hosts_base_template(tmp_path: Path, make_app: Any, paired: RealAgent) -> None:
    templates = tmp_path / "templates"
    (templates / "hsmx_cluster").mkdir(parents=True)
    (templates / "frame.html").write_text(
        "<title>{% block title %}{% endblock %}</title>{% block head %}{% endblock %}"
        "<nav>Firmware</nav>{% block content %}{% endblock %}"
    )
    (templates / "hsmx_cluster" / "events.html").write_text("our own list")
    app = make_app(HSMX_CLUSTER_BASE_TEMPLATE="frame.html")
    app.template_folder = str(templates)
    client = app.test_client()
    page = client.get(PREFIX + "/").text
    assert "<nav>Firmware</nav>" in page
    assert "cluster.css" in page
    assert "gateway-a is active" in page
    assert client.get(PREFIX + "/events").text == "our own list"


@pytest.mark.slow
def test_operator_action_sends_the_matching_flask_signal(client: Any, app: Flask, editable: RealAgent) -> None:
    heard: list[tuple[object, int]] = []

    def listener(sender: object, revision: int) -> None:
        heard.append((sender, revision))

    revision = editable.revision
    with settings_saved.connected_to(listener):
        client.post(
            PREFIX + "/api/settings",
            json={
                "settings": {**editable.settings, "aliases": [{"address": "10.0.0.7/32", "port": "lan0"}]},
                "base_revision": revision,
            },
            headers={"X-HSMX-Cluster": "1"},
        )
    assert heard == [(app, revision + 1)]


def test_a_renamed_blueprint_gets_no_default_prefix(bare_app: Flask) -> None:
    cluster = HSMXCluster(allow_unprotected=True)
    bare_app.register_blueprint(cluster.blueprint, name="ha")
    cluster.init_app(bare_app)
    paths = {rule.endpoint: rule.rule for rule in bare_app.url_map.iter_rules()}
    assert (paths["ha.index"], paths["hsmx_cluster.index"]) == ("/", f"{PREFIX}/")
