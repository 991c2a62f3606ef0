"""Seeing the app as its web server does: the unit, the environment files, the owners, and the agent's service."""

import json
import os
import pwd
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest import mock

import click
import pytest
from click.testing import CliRunner
from flask import Flask
from flask.cli import FlaskGroup

from flask_hsmx_cluster import HSMXCluster, cli
from flask_hsmx_cluster.backup import archive, login
from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.installation import environment_file, host_app, machine, ownership, setup, unit, web_app
from flask_hsmx_cluster.installation.processes import Process
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.startup import app_service

NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
APP = """import os, flask, flask_hsmx_cluster, flask_sqlalchemy
open(os.environ.get("BLOCK_AT", os.devnull)).read()
app = flask.Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = os.environ.get("DATABASE_URL", "sqlite://")
db = flask_sqlalchemy.SQLAlchemy(app)
db.Table("voucher", db.Column("code", db.Text, primary_key=True))
flask_hsmx_cluster.HSMXCluster(app, db, permission=bool, firmware_version="6.0")
"""


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("A=1\n# B=2\n ; C=3\nexport D=4\nnothing\n A = two  words \r\n", {"A": "two  words"}),
        ("A='$x \\\nB=1' \nC=it's \"so\" # too", {"A": "$x \\\nB=1", "C": 'it\'s "so" # too'}),
        ('A="\\"\\$\\\\ \\n\\\nB"\nC=', {"A": '"$\\ \\nB', "C": ""}),
        ("A=one\\\ntwo\\\\\\ \nB=p%40ss=w#rd", {"A": "onetwo\\ ", "B": "p%40ss=w#rd"}),
    ],
)
def test_an_environment_file_is_read_as_systemd_does(tmp_path: Path, text: str, variables: dict[str, str]) -> None:
    (tmp_path / "a.env").write_bytes(text.encode())
    assert environment_file.read([f"{tmp_path}/*.env", f"-{tmp_path}/missing"]) == variables
    with pytest.raises(ConfigError, match="missing cannot be read"):
        environment_file.read([f"{tmp_path}/missing"])


@pytest.mark.parametrize(
    "text",
    [
        "#!/bin/sh\nexport A=p%40ss=w#rd  # it's a comment, B=2\n# export B=3\n  export\tC=\n",
        "A=1 # one\nB='two # 2' # two\nC= # none\nD=#4\nE=a\\ #b",
        'A=db\nexport A\nexport B="x://${A}/$A \\$A\\n" C=\'$A D=1\'"\'"s \\\n  E=$E:/x\n',
        "export A=hotel # A=hotel_test\nexport B='x'  # do not change\nexport C=1 D=2\t#D=3",
        "export A='one\nB=two'\nC=3; export C\n",
        "export A=1; export B=2;C=3; export C",
        "export P=abc\nV=${P}d\nU=x://u:${V}@h # it's so\nexport U\n",
        "set -a\nA='~/x'\nB=$A/~\nset +a\n",
    ],
)
def test_an_operators_file_reaches_systemd_with_the_values_that_a_shell_reads(tmp_path: Path, text: str) -> None:
    (file := tmp_path / "env.sh").write_text(text)
    printed = subprocess.check_output(["/bin/sh", "-ac", f". {file}; /usr/bin/env -0"], env={}, text=True)
    expected = {line[0]: line[2:] for line in printed.split("\0") if line[1:2] == "=" and line[0] != "_"}
    web = WebApp(NOBODY, files=(str(file),)).with_files([environment_file.choose_for_unit(str(file), False)])
    site = machine.build_machine_unit_settings(Config.load({}, firmware_version="6"), web, [str(file)])
    [(copy, copied)] = site.copies.items()
    for rendered in (unit.render(site), site.app_service):
        assert unit.read(rendered)["EnvironmentFile"] == [str(copy)]
    (tmp_path / "copy").write_text(copied)
    assert environment_file.read([f"{tmp_path}/copy"]) == environment_file.read(web.files) == expected


@pytest.mark.parametrize(
    ("text", "is_units_own"),
    [("A=$two words#", False), ("[app]\nA=~/x;y&&z\n; export B=1\nC=$A", False), ("A=pass #word", True)],
)
def test_a_file_for_systemd_is_not_copied(tmp_path: Path, text: str, is_units_own: bool) -> None:
    (file := tmp_path / "env").write_text(text)
    assert environment_file.choose_for_unit(str(file), is_units_own) == str(file)


@pytest.mark.parametrize("value", ["$(cat secret)", '"`cat secret`"', "${B:-secret}", "$secret", "~/x", "/x:~web/y"])
def test_a_value_that_needs_a_shell_is_refused(tmp_path: Path, value: str) -> None:
    (file := tmp_path / "env").write_text(f"export A={value}")
    with pytest.raises(ConfigError, match="Only a shell can tell the value of A in"):
        environment_file.read([environment_file.choose_for_unit(str(file), False)])


@pytest.mark.parametrize(
    "text", ["A=1\n. /etc/x", "if false; then\n export A=1\nfi", "[ -f x ] && export A=1", "A=1; B=2; export A B"]
)
def test_a_script_with_logic_is_refused(tmp_path: Path, text: str) -> None:
    (file := tmp_path / "env").write_text(text)
    with pytest.raises(ConfigError, match="Only a shell can tell"):
        environment_file.read([environment_file.choose_for_unit(str(file), False)])


class Systemd:
    """Answers ``systemctl show`` for the units that a test adds."""

    def __init__(self) -> None:
        self.units: dict[str, str] = {}
        self.servers: list[tuple[Process, str]] = []

    def add(self, name: str, command: str, *lines: str, worker: int = 0) -> None:
        start = f"ExecStart={{ path=/x ; argv[]={command} ; ignore_errors=no ; start_time=[n/a] }}"
        self.units[name] = "\n".join([f"Id={name}", "LoadState=loaded", start, *lines])
        self.servers += [(Process(0, "", frozenset(), name, uid), "127.0.0.1:8000") for uid in (worker, 0)]


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Systemd:
    fake = Systemd()
    monkeypatch.setattr(web_app, "run", lambda *command: fake.units.get(command[-1], "LoadState=not-found"))
    monkeypatch.setattr(web_app, "list_servers", lambda: fake.servers)
    monkeypatch.setattr(unit, "APP_SERVICE", tmp_path / unit.APP_SERVICE.name)
    return fake


def test_user_directory_and_environment_come_from_the_running_unit(systemd: Systemd, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("MODE=file\n")
    systemd.add(
        "site.service",
        "/venv/bin/gunicorn -b unix:web --chdir src -e EXTRA=1 site:create('${MODE}', 2)",
        "User=nobody",
        "WorkingDirectory=!/srv/site",
        "StateDirectory=site",
        r'Environment=MODE=unit "TEXT=a \"\$b\"\n"',
        f"EnvironmentFiles={tmp_path}/env (ignore_errors=no)",
        "EnvironmentFiles=/no/such file (ignore_errors=yes)",
    )
    web = web_app.find()
    assert (web.service, web.uid, web.directory) == ("site.service", NOBODY, "/srv/site/src")
    assert web.app == "site:create('file', 2)"
    expected = {"MODE": "file", "TEXT": 'a "$b"\n', "EXTRA": "1", "STATE_DIRECTORY": "/var/lib/site", "USER": "nobody"}
    assert web.read_environment().items() >= expected.items()
    assert "PYTEST_CURRENT_TEST" not in web.read_environment()
    settings = unit.read(web.render_unit(["/venv/bin/flask"]))
    assert settings["EnvironmentFile"] == [f"{tmp_path}/env", "-/no/such file", str(unit.get_private_file())]
    assert r'"TEXT=a \"$b\"\n"' in settings["Environment"]
    assert (settings["User"], settings["Group"]) == (["nobody"], [machine.APP_GROUP])


def test_a_server_that_drops_its_own_privileges_has_its_workers_user(systemd: Systemd) -> None:
    systemd.add("supervisor.service", "/usr/bin/supervisord -n", worker=NOBODY)
    web = web_app.find()
    assert (web.uid, web.directory, web.app) == (NOBODY, os.getcwd(), "")


@pytest.mark.parametrize("lines", [[], ["WorkingDirectory=/srv"]])
def test_the_workers_directory_counts_only_if_the_caller_points_to_it(
    systemd: Systemd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lines: list[str]
) -> None:
    (tmp_path / "hotel.py").touch()
    systemd.add("a", "/srv/start.sh", *lines)
    monkeypatch.setattr(web_app, "read_directory", lambda _pid: str(tmp_path))
    assert web_app.find().directory != str(tmp_path)
    assert web_app.find(f"{tmp_path}/hotel.py").directory == str(tmp_path)
    monkeypatch.chdir(tmp_path)
    assert web_app.find("hotel").directory == str(tmp_path)


@pytest.mark.slow
@needs_root
@pytest.mark.own_process
def test_setup_names_its_options_if_the_unit_names_no_module(
    systemd: Systemd, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    systemd.add("a", "/srv/start.sh", "User=nobody", f"WorkingDirectory={home}")
    monkeypatch.setattr(unit, "SYSTEMD", home)
    for name in ("app", "wsgi"):
        monkeypatch.setitem(sys.modules, name, None)
    result = CliRunner().invoke(FlaskGroup(), ["cluster", "setup", "--dry-run"])
    assert result.exit_code == 1
    assert all(words in result.output for words in ("module is not known", "--app MODULE", "--environment-file FILE"))


def test_a_value_from_an_environment_file_stays_out_of_the_unit(systemd: Systemd, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("DB='se\"c$r\\et'\nURL=overridden\n")
    files = f"EnvironmentFiles={tmp_path}/env (ignore_errors=no)"
    systemd.add("a", "gunicorn -e URL=${DB} -e MODE=plain a:app", "User=nobody", files)
    web = web_app.find()
    text = web.render_unit(["flask"])
    assert "URL" not in text
    unit.APP_SERVICE.write_text(text)
    unit.get_private_file().write_text(web.render_private_file())
    loaded = environment_file.read(unit.read(text)["EnvironmentFile"])
    assert (loaded["URL"], loaded["MODE"]) == ('se"c$r\\et', "plain")
    assert web.read_environment()["URL"] == 'se"c$r\\et'
    assert web.is_installed(["flask"])
    unit.get_private_file().write_text("URL=former")
    assert not web.is_installed(["flask"])


@pytest.mark.parametrize("command", ["gunicorn a:create('${KEY}')", "flask --app a:create('${KEY}') run", "flask run"])
def test_a_factorys_arguments_stay_out_of_the_units_and_the_plan(
    systemd: Systemd, tmp_path: Path, command: str
) -> None:
    systemd.add("a", command, "User=nobody", f"EnvironmentFiles={tmp_path}/env (ignore_errors=no)")
    for secret in ("old-secret", "new-secret"):
        (tmp_path / "env").write_text(f"KEY={secret}\nFLASK_APP=a:create('{secret}')")
        web = web_app.find()
        assert not web.is_installed(machine.find_flask_command())
        site = machine.build_machine_unit_settings(Config.load({}, firmware_version="6"), web, [])
        assert "-secret" not in "".join([unit.render(site), site.app_service, *setup._describe_loading(web)])
        unit.APP_SERVICE.write_text(site.app_service)
        unit.get_private_file().write_text(site.private)
        files = [
            f"EnvironmentFiles={file} (ignore_errors=no)" for file in unit.read(site.app_service)["EnvironmentFile"]
        ]
        systemd.add("hsmx-cluster-app@any.service", "flask cluster load-app", *files)
        assert "--app" not in site.app_service
        assert web_app.read_installed().app == f"a:create('{secret}')"
        assert web_app.find().is_installed(site.command)


def test_the_users_own_packages_are_left_out_and_the_plan_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: pwd.struct_passwd(("web", "", uid, uid, "", str(tmp_path), "")))
    web = WebApp(NOBODY, variables={"PYTHONNOUSERSITE": ""})
    assert "PYTHONNOUSERSITE=1" in unit.read(web.render_unit(["flask"]))["Environment"]
    assert ".local" not in "".join(setup._describe_loading(web))
    packages = tmp_path / f".local/lib/python3.{sys.version_info.minor}/site-packages"
    packages.mkdir(parents=True)
    assert f"without {packages}:" in "".join(setup._describe_loading(web))


def test_a_stopped_server_must_name_its_user(systemd: Systemd) -> None:
    systemd.add("a", "gunicorn --user nobody a:app")
    systemd.add("b", "gunicorn b:app", "User=nobody")
    systemd.servers.clear()
    with pytest.raises(ConfigError, match="a names no user"):
        web_app.find(service="a")
    assert web_app.find(service="b").uid == NOBODY


@needs_root
@pytest.mark.parametrize(("former_version", "service"), [(False, "a"), (True, "")])
def test_a_second_setup_finds_the_server_that_was_stopped_at_the_first(
    systemd: Systemd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, former_version: bool, service: str
) -> None:
    monkeypatch.setenv("HSMX_CLUSTER_STATE_DIR", str(tmp_path))
    monkeypatch.setattr(unit, "SYSTEMD", tmp_path)
    monkeypatch.setattr(unit, "INSTALLED", tmp_path / unit.NAME)
    (tmp_path / "agent.lock").touch()
    if former_version:
        unit.INSTALLED.write_text(unit.render(unit.Site("a:app", ("flask",))))
    context = click.Context(cli.cluster)
    for args in (["setup"], ["agent", "install"]):
        web = host_app._choose_circumstances(context, args)
        site = machine.build_machine_unit_settings(Config.load({}, firmware_version="6"), web, [])
        unit.INSTALLED.write_text(unit.render(site))
    systemd.add("a", "gunicorn a:app", "User=nobody")
    assert host_app._choose_circumstances(context, ["setup"]).service == service


@pytest.mark.parametrize("chosen", ["wsgi:app", "/srv/by_hand.py"])
def test_the_installed_app_stays_until_the_unit_names_another(systemd: Systemd, chosen: str) -> None:
    systemd.add("a", "gunicorn wsgi:app", "User=nobody")
    unit.APP_SERVICE.write_text(replace(web_app.find(), app=chosen).render_unit(["flask"]))
    systemd.add("hsmx-cluster-app@any.service", "flask cluster load-app", f"Environment=FLASK_APP={chosen}")
    assert web_app.find().is_installed(["flask"])
    systemd.add("a", "gunicorn hotel:create_app()", "User=nobody")
    assert web_app.find().app == "hotel:create_app()"


def test_one_of_several_servers_must_be_named(systemd: Systemd, tmp_path: Path) -> None:
    (tmp_path / "wsgi.py").touch()
    systemd.add("hsmx-cluster-agent.service", "flask cluster agent")
    systemd.add("a.service", "gunicorn a:app", "WorkingDirectory=/srv/a")
    systemd.add("b.service", "gunicorn wsgi:app", f"WorkingDirectory={tmp_path}")
    with pytest.raises(ConfigError, match=r"environment: a\.service, b\.service\."):
        web_app.find()
    assert web_app.find(service="a.service").app == "a:app"
    assert web_app.find(f"{tmp_path}/wsgi.py").service == "b.service"
    with pytest.raises(ConfigError, match="There is no unit c"):
        web_app.find(service="c")


@pytest.mark.parametrize(
    ("served", "other", "named"),
    [
        ("shop.api:app", "shop.events:app", "shop.api:app"),
        ("shop.api:app", "shop.events:app", "shop.api"),
        ("shop.api:app", "api:app", "shop/api.py"),
        ("shop:app", "shop.events:app", "shop/__init__.py:app"),
        ("shop:api", "shop:events", "shop:api"),
        ("shop:create_app()", "shop:create_events()", "shop:create_app"),
        ("shop:create_app('api')", "shop:create_app('events')", "shop:create_app('api')"),
        ("installed.api:app", "api:app", "installed.api"),
    ],
)
def test_the_named_app_chooses_among_several_servers(
    systemd: Systemd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, served: str, other: str, named: str
) -> None:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path)
    for name, app in (("a", other), ("b", served), ("c", other)):
        systemd.add(name, f"gunicorn {app}", f"WorkingDirectory={tmp_path}")
    assert web_app.find(named).service == "b"


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(
    ("served", "typed", "said"),
    [
        (("events:app", "wsgi:app"), "--app wsgi cluster coverage", "voucher"),
        (("events:app", "--config web.py"), "--app wsgi cluster coverage", "voucher"),
        (("wsgi:app", "wsgi:app"), "cluster coverage", "voucher"),
        (("events:app", "wsgi:app"), "cluster coverage", "flask --app MODULE cluster coverage"),
        (("events:app", "wsgi:app"), "cluster database backup -", "with `flask --app`"),
        (("wsgi:app", "wsgi:app"), "--app wsgi cluster database restore -", "as the app's user"),
        (("events:app", "wsgi:app"), "cluster agent install", "agent install --web-unit NAME"),
    ],
)
@pytest.mark.own_process
def test_two_units_do_not_block_coverage_and_each_command_advises_what_it_accepts(
    systemd: Systemd, home: Path, monkeypatch: pytest.MonkeyPatch, served: tuple[str, str], typed: str, said: str
) -> None:
    (home / "wsgi.py").write_text(APP)
    monkeypatch.setattr(unit, "SYSTEMD", home)
    monkeypatch.setattr(unit, "INSTALLED", home / unit.NAME)
    monkeypatch.chdir(home)
    for name, app in zip("ab", served, strict=True):
        systemd.add(name, f"gunicorn {app}", "User=nobody", f"WorkingDirectory={home}")
    result = CliRunner().invoke(FlaskGroup(), typed.split())
    assert said in result.output
    assert ("--web-unit" in result.output) == ("install" in typed)


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(
    ("has_run", "options", "uses_service"), [(True, [], False), (True, ["--web-unit", "a"], True), (False, [], True)]
)
@pytest.mark.own_process
def test_an_agent_that_has_been_loading_the_app_goes_on_until_a_unit_is_named(
    systemd: Systemd,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_run: bool,
    options: list[str],
    uses_service: bool,
) -> None:
    def create_app() -> Flask:
        app = Flask("site")
        app.config["HSMX_CLUSTER_ALLOWED_UIDS"] = [NOBODY]
        HSMXCluster(app, permission=bool, firmware_version=os.environ["VERSION"])
        return app

    systemd.add("a", "gunicorn a:app", "WorkingDirectory=/")
    (tmp_path / "variables").write_text("VERSION=6.0")
    (tmp_path / ("agent.lock" if has_run else "nothing")).touch()
    monkeypatch.setenv("HSMX_CLUSTER_STATE_DIR", str(tmp_path))
    monkeypatch.setattr(unit, "SYSTEMD", tmp_path)
    monkeypatch.setattr(unit, "INSTALLED", tmp_path / unit.NAME)
    unit.INSTALLED.write_text(unit.render(unit.Site("a:app", ("flask",), environment_files=(f"{tmp_path}/variables",))))
    sites: list[unit.Site] = []
    monkeypatch.setattr(machine.Installer, "install", lambda _installer, site, _pppoe: sites.append(site))
    result = CliRunner().invoke(FlaskGroup(create_app=create_app), ["cluster", "agent", "install", *options])
    assert result.exit_code == 0, result.output
    text = unit.render(*sites)
    assert (app_service.SOCKET_VARIABLE in text) == uses_service
    assert unit.read(text)["EnvironmentFile"] == [f"{tmp_path}/variables"]


def test_a_key_that_the_app_lacks_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CLUSTER_HTTP_PORT": "81", "CLUSTER_FIREWALL": "table", "AGENT_WEB_UID": "7"}.items():
        monkeypatch.setenv(f"HSMX_{name}", value)
    config = Config.load({"HSMX_CLUSTER_FIREWALL": "off", "HSMX_CLUSTER_ALLOWED_UIDS": 8}, firmware_version="6")
    assert (config.http_port, config.firewall, config.allowed_uids) == (81, "off", (8, 7))


@pytest.fixture
def home() -> Iterator[Path]:
    """A directory of root's that others may enter."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        Path(name, "site/venv").mkdir(parents=True)
        yield Path(name)


def test_the_agent_sees_only_its_python_in_a_closed_directory(home: Path) -> None:
    home.chmod(0o700)
    site = unit.Site("x", ("flask",), writes=(f"{home}/up",), app_service="any", environment=(home / "site/venv",))
    text = unit.render(site)
    settings = unit.read(text)
    assert settings["TemporaryFileSystem"] == [f"{home}:ro"]
    assert (settings["BindReadOnlyPaths"], settings["BindPaths"]) == ([f"-{home}/site/venv"], [f"-{home}/up"])
    assert settings["AmbientCapabilities"] == unit.read(unit.SHIPPED.read_text())["AmbientCapabilities"]
    assert unit.render(unit.Site(**{**vars(site), "former": text})) == text


def test_the_agent_sees_each_link_to_its_python_in_a_closed_home(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home.chmod(0o700)
    link, python = home / "site/venv/python", home / ".local/bin/python3"
    for directory in (python.parent, home / ".local/share/cpython/bin"):
        directory.mkdir(parents=True)
    python.symlink_to("../share/cpython/bin/python3")
    link.symlink_to(python)
    monkeypatch.setattr(sys, "executable", str(link))
    monkeypatch.setattr(sys, "base_prefix", f"{home}/.local/share/cpython")
    site = machine.build_machine_unit_settings(Config.load({}, firmware_version="6"), WebApp(NOBODY, app="x"), [])
    bound = unit.read(unit.render(site))["BindReadOnlyPaths"]
    assert {f"-{python.parent}", f"-{sys.base_prefix}"} <= set(bound)


@needs_root
@pytest.mark.own_process
def test_root_is_the_apps_user_only_while_the_app_loads(home: Path) -> None:
    def describe() -> tuple[object, ...]:
        return os.getresuid(), os.getresgid(), os.getgroups(), os.getcwd(), dict(os.environ)

    before = describe()
    with WebApp(NOBODY, (NOBODY,), str(home), variables={"MODE": "web"}).entered():
        assert (os.geteuid(), os.getegid(), Path.cwd(), os.environ["MODE"]) == (NOBODY, NOBODY, home, "web")
    assert describe() == before


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("path", ["site/wsgi.py", "site/.env", "site/instance/keys.cfg", "variables", "site", ""])
@pytest.mark.parametrize("how", ["owner", "group"])
@pytest.mark.own_process
def test_what_the_apps_user_can_change_is_named_in_three_lines(home: Path, path: str, how: str) -> None:
    (home / "site/instance").mkdir()
    for name in ("site/wsgi.py", "site/.env", "site/instance/keys.cfg", "variables"):
        (home / name).touch()
    web = WebApp(NOBODY, (NOBODY,), str(home / "site"), files=(str(home / "variables"),))
    with Flask("site", instance_path=str(home / "site/instance")).app_context():
        assert not list(ownership.check(web))
        os.chown(home / path, NOBODY if how == "owner" else 0, NOBODY)
        (home / path).chmod(0o500 if how == "owner" else 0o770)
        [finding] = ownership.check(web)
        assert f"can change {home / path}." in finding.text
        assert len(finding.text + finding.remedy) < 3 * 120
        assert "chown" not in finding.remedy


@pytest.mark.slow
@needs_root
@pytest.mark.own_process
def test_roots_backup_logs_in_as_the_apps_user_and_keeps_its_own_rights_to_files(
    systemd: Systemd, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def create_app() -> Flask:
        app = Flask("site")
        app.config["HSMX_CLUSTER_DATABASE_URL"] = os.environ["URL"]
        HSMXCluster(app, permission=bool, firmware_version="6.0")
        return app

    def connect(*_arguments: object, **_options: object) -> mock.Mock:
        users.append(os.geteuid())
        return mock.Mock(info=mock.Mock(server_version=0))

    def write_backup(session: login.Login, path: Path, _declared: object, _force: bool) -> list[str]:
        with session.dump() as dump:
            path.write_bytes(dump.read())
        with session.run("pg_restore") as script:
            users.append(int(script.read().split()[0]))
        return []

    users: list[int] = []
    (home / "env").touch(0o600)
    (home / "env").write_text("URL=postgresql:///hotel\nPGOPTIONS=given")
    (home / "program").write_text("#!/bin/sh\necho $(/usr/bin/id -u) $PGOPTIONS")
    (home / "program").chmod(0o755)
    systemd.add(
        "a", "gunicorn a:app", "User=nobody", "WorkingDirectory=/", f"EnvironmentFiles={home}/env (ignore_errors=no)"
    )
    monkeypatch.setattr(unit, "SYSTEMD", home)
    monkeypatch.setattr(unit, "INSTALLED", home / unit.NAME)
    monkeypatch.setattr(login.psycopg, "connect", connect)
    monkeypatch.setattr(login.shutil, "which", lambda *_arguments, **_options: str(home / "program"))
    monkeypatch.setattr(archive, "write_backup", write_backup)
    result = CliRunner().invoke(FlaskGroup(create_app=create_app), ["cluster", "database", "backup", f"{home}/dump"])
    assert result.exit_code == 0, result.output
    assert (users, (home / "dump").read_text()) == ([NOBODY, 0], f"{NOBODY} given\n")


def start_service(connection: socket.socket, directory: Path, **variables: str) -> subprocess.Popen[bytes]:
    """Do what systemd does for a connection."""
    (directory / "wsgi.py").write_text(APP)
    command = [sys.executable, "-m", "flask", "cluster", "load-app"]
    with connection:
        return subprocess.Popen(command, stdin=connection, cwd=directory, env=os.environ | variables)


@pytest.mark.slow
def test_the_service_reports_the_apps_configuration(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    with ours, tempfile.TemporaryFile() as file, start_service(theirs, tmp_path, HSMX_AGENT_WEB_UID="7"):
        socket.send_fds(ours, [app_service.REPORT], [file.fileno()])
        assert ours.recv(1) == b""
        file.seek(0)
        agent = json.load(file)["config"]["agent"]
    assert (agent["allowed_uids"], agent["scope"], agent["unshared_tables"]) == ([7], "", True)


@pytest.mark.slow
def test_a_service_whose_app_hangs_ends_with_its_connection(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    os.mkfifo(tmp_path / "loading")
    with start_service(theirs, tmp_path, BLOCK_AT=str(tmp_path / "loading")) as service:
        with ours:
            socket.send_fds(ours, [app_service.REPORT], [2])
            blocking = (tmp_path / "loading").open("w")  # returns when the app has begun to read
        with blocking:
            assert service.wait(60) < 0


@pytest.mark.parametrize("seen_in", ["the unit", "the command"])
def test_the_units_follow_a_link_to_the_current_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seen_in: str
) -> None:
    release, current = tmp_path / "releases/1", tmp_path / "current"
    (release / "venv/bin").mkdir(parents=True)
    for name in ("hotel.py", "venv/bin/flask"):
        (release / name).touch()
    current.symlink_to(release)
    monkeypatch.setattr(sys, "executable", f"{release}/venv/bin/python")
    monkeypatch.setattr(sys, "argv", [f"{current if seen_in == 'the command' else release}/venv/bin/flask"])
    programs = f"{current}/venv/bin" if seen_in == "the unit" else "/usr/bin"
    web = WebApp(NOBODY, directory=str(current), app=f"{release}/hotel.py", programs=programs)
    site = machine.build_machine_unit_settings(Config.load({}, firmware_version="6"), web, [])
    for text in (unit.render(site), site.app_service):
        assert f"{current}/venv/bin/flask " in text
        assert f"FLASK_APP={current}/hotel.py" in text
        assert str(release) not in text
