"""``setup`` compares the app that it has loaded with the running one."""

import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from flask_hsmx_cluster.installation import comparison, processes
from flask_hsmx_cluster.installation.footprint import Footprint
from flask_hsmx_cluster.installation.web_app import WebApp

DRIVER = "/venv/site-packages/psycopg_binary/pq.so"
SQLITE = "/usr/lib/python3/_sqlite3.so"
BY_SOCKET = """u_str ESTAB 0 0 * 11 * 12 users:(("uwsgi",pid=1,fd=5))
u_str ESTAB 0 0 /run/postgresql/.s.PGSQL.5432 12 * 11 users:(("postgres",pid=2,fd=9))"""
BY_TCP = """tcp ESTAB 0 0 [::1]:4000 [::1]:5432 users:(("gunicorn: work",pid=1,fd=5))
tcp ESTAB 0 0 [::1]:5432 [::1]:4000 users:(("postgres",pid=2,fd=9))"""


@pytest.fixture
def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> WebApp:
    """An app whose worker is process 1. Process 2 is a session of PostgreSQL."""
    monkeypatch.setattr(processes, "PROC", tmp_path)
    monkeypatch.setattr(processes, "run", lambda *_command: BY_SOCKET)
    for pid in "12":
        (tmp_path / pid).mkdir()
    (tmp_path / "2/cmdline").write_text("postgres: 15/main: web hotel [local] idle\0")
    (tmp_path / "app.py").write_text('environ["KEY"], environ["MODE"], path; config.from_prefixed_env("HOTEL")')
    loaded = Footprint(str(tmp_path), {"MODE": "a"}, str(tmp_path), (), (f"{tmp_path}/app.py",))
    return WebApp(1, directory=str(tmp_path), service="a.service", workers=(1,), footprint=loaded)


def compare(web: WebApp, database: str = "hotel", was_told: bool = False) -> list[bool]:
    config = mock.Mock(database_url=f"postgresql:///{database}")
    findings = list(comparison.check_circumstances(web, config, was_told))
    assert all("secret" not in finding.text and "--environment-file" in finding.remedy for finding in findings)
    return [finding.blocking for finding in findings]


@pytest.mark.parametrize("name", ["KEY", "MODE", "HOTEL_KEY", "FLASK_SECRET_KEY", "PGDATABASE"])
def test_an_unknown_variable_of_the_app_stops_setup_until_a_file_is_given(web: WebApp, name: str) -> None:
    (processes.PROC / "1/environ").write_text(f"A=1\0{name}=secret\0")
    assert (compare(web), compare(web, was_told=True)) == ([True], [False])


def test_the_servers_own_variables_do_not_count(web: WebApp) -> None:
    (processes.PROC / "1/environ").write_text("MODE=a\0PATH=/x\0SUPERVISOR_ENABLED=1\0WORKERS=4\0")
    assert compare(web) == []


@pytest.mark.parametrize(
    ("line", "blocks"),
    [("env = KEY=secret", [True]), ('raw_env = ["A=1", "KEY=secret"]', [True]), ("#env=KEY=1", []), ("env=MODE=a", [])],
)
def test_a_variable_in_the_servers_settings_counts(web: WebApp, tmp_path: Path, line: str, blocks: list[bool]) -> None:
    (tmp_path / "settings").write_text(line)
    (processes.PROC / "1/cmdline").write_text(f"server\0--config={tmp_path}/settings\0")
    assert compare(web) == blocks


@pytest.mark.slow
def test_the_extension_does_not_make_a_web_worker_look_as_if_it_used_sqlite() -> None:
    program = """import sys, flask, flask_hsmx_cluster
flask_hsmx_cluster.HSMXCluster(flask.Flask("site"), permission=bool, firmware_version="6")
assert "_sqlite3" not in sys.modules"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_guessed_directory_stops_setup(web: WebApp) -> None:
    (processes.PROC / "1/cwd").symlink_to("/srv/site")
    web = replace(web, is_directory_chosen=True)
    assert compare(web) == [False]
    assert compare(replace(web, footprint=replace(web.footprint, directory="/home/admin"))) == [True]


def test_another_database_stops_setup(web: WebApp) -> None:
    assert compare(web, "development") == [True]


@pytest.mark.parametrize(
    ("url", "imported", "open_files", "sockets", "stops"),
    [
        ("sqlite://", (), [SQLITE], "", False),
        ("sqlite://", (DRIVER,), [SQLITE, DRIVER], "", False),
        ("sqlite:////srv/a.db", (), [SQLITE, DRIVER, "/srv/a.db"], BY_TCP, False),
        ("sqlite://", (), [SQLITE], BY_TCP.replace("pid=1", "pid=3"), False),
        ("sqlite://", (), [SQLITE, DRIVER], "", True),
        ("sqlite://", (DRIVER, SQLITE), [DRIVER], "", True),
        ("sqlite://", (), [], BY_SOCKET, True),
        ("sqlite://", (), [], BY_TCP, True),
        (None, (DRIVER,), [DRIVER], "", False),
        (None, (DRIVER,), [DRIVER], BY_SOCKET, True),
        ("postgresql:///hotel", (), [], "", True),
    ],
)
def test_no_replication_is_accepted_only_for_an_app_that_does_not_run_on_postgresql(
    web: WebApp, url: str | None, imported: tuple[str, ...], open_files: list[str], sockets: str, stops: bool
) -> None:
    (processes.PROC / "1/maps").write_text("".join(f"0-1 r--p 0 0:0 1  {name}\n" for name in open_files))
    web = replace(web, footprint=replace(web.footprint, code=imported))
    with mock.patch.object(processes, "run", return_value=sockets):
        findings = list(comparison.check_replication(web, mock.Mock(database_url=url, scope="")))
    assert [finding.blocking for finding in findings] == [True] * stops


@pytest.mark.parametrize(
    ("line", "blocks"),
    [("DB_USER=new", True), ("URL=postgresql:///hotel", True), ("URL=postgresql:///new", False), ("DB=new", False)],
)
def test_only_a_file_that_names_the_other_database_lets_setup_go_on(web: WebApp, line: str, blocks: bool) -> None:
    (file := processes.PROC / "env").write_text(line)
    assert compare(replace(web, files=(str(file),)), "new", was_told=True) == [blocks]
