"""A real app with real Alembic migrations is examined in processes of its own."""

import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.upgrade.installed_app import InstalledApp, NotLoaded, UnknownRevision, build_path
from flask_hsmx_cluster.version import __version__

ALEMBIC = ("alembic", "upgrade", "head")
DOWNGRADE = ("alembic", "downgrade", "one")
FLASK = ("flask", "db", "upgrade")
APP = """
import os, flask, flask_hsmx_cluster, sqlalchemy as sa
{at_start}
app = flask.Flask(__name__)
app.config.update(HSMX_CLUSTER_STATE_DIR=os.getcwd(), HSMX_CLUSTER_FILES=[dict(name="photos", path="/srv/photos")])
room = sa.Table("room", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True))
flask_hsmx_cluster.HSMXCluster(app, allow_unprotected=True, firmware_version="2.0", metadata=room.metadata)
"""
#: SQLite ignores the variable that keeps PostgreSQL from writing.
ENVIRONMENT = """
import os, sqlalchemy
from alembic import context
mode = "ro" if "read_only=on" in os.environ.get("PGOPTIONS", "") else "rw"
with sqlalchemy.create_engine(f"sqlite:///file:db?mode={mode}&uri=true").begin() as connection:
    context.configure(connection=connection)
    context.run_migrations()
"""
#: Like Flask-Migrate, this adds Alembic's commands to `flask`. The app counts how often it is loaded.
WITH_COMMANDS = """
import alembic.config, click
open("loads", "a").write(".")
app.cli.command("db")(click.argument("action")(lambda action: alembic.config.main([action])))
"""
MIGRATES = "from alembic import command, config; command.upgrade(config.Config('alembic.ini'), 'head')"


def install(directory: Path, revision: str, migrate: tuple[str, ...] = (), at_start: str = "") -> InstalledApp:
    """Write a release with the migrations "one" and "two", and a database at some revision."""
    (directory / "versions").mkdir()
    for name, text in {
        "hotel.py": APP.format(at_start=at_start),
        "alembic.ini": "[alembic]\nscript_location = .\n",
        "env.py": ENVIRONMENT,
        "versions/one.py": "revision, down_revision = 'one', None",
        "versions/two.py": "revision, down_revision = 'two', 'one'\ndef upgrade(): pass",
    }.items():
        (directory / name).write_text(text)
    with closing(sqlite3.connect(directory / "db")) as database, database:
        database.execute("CREATE TABLE alembic_version AS SELECT ?1 AS version_num WHERE ?1 <> ''", [revision])
    web = WebApp(os.geteuid(), directory=str(directory), variables={"FLASK_APP": "hotel"})
    return InstalledApp(web, migrate, revision)


def test_the_apps_programs_come_first_whatever_the_path_is() -> None:
    first, *others = build_path("/elsewhere::/bin").split(":")
    assert first == os.path.dirname(sys.executable)
    assert {"/elsewhere", "/usr/sbin"} <= set(others)
    assert "" not in others


@pytest.mark.slow
@pytest.mark.parametrize(
    ("revision", "migrate", "is_migrated"),
    [
        ("two", ALEMBIC, True),
        ("one", ("alembic", "-q", "upgrade", "head"), None),
        ("two", DOWNGRADE, None),
        ("one", (), False),
        ("", (), None),
        ("two", ("true",), None),
    ],
)
def test_the_release_and_its_migrations_are_found(
    tmp_path: Path, revision: str, migrate: tuple[str, ...], is_migrated: bool | None
) -> None:
    found = install(tmp_path, revision, migrate).examine()
    assert found.release is not None
    assert (found.release.versions, found.is_migrated) == (("2.0", __version__), is_migrated)
    assert [directory.path for directory in found.release.directories] == ["/srv/photos"]


@pytest.mark.slow
def test_the_models_are_read_although_the_app_prints(tmp_path: Path) -> None:
    [model] = install(tmp_path, "two", at_start="print('{starting}', flush=True)").examine().models
    assert (model.schema, model.table, model.columns) == ("public", "room", ("id",))


@pytest.mark.slow
@pytest.mark.parametrize("environment", [ENVIRONMENT, "raise SystemExit(1)"], ids=["said", "in silence"])
def test_a_revision_that_the_release_lacks_is_named(tmp_path: Path, environment: str) -> None:
    app = install(tmp_path, "three", ALEMBIC)
    (tmp_path / "env.py").write_text(environment)
    with pytest.raises(UnknownRevision, match="three"):
        app.examine()


@pytest.mark.slow
@pytest.mark.parametrize("at_start", ["", MIGRATES], ids=["plain", "migrates as it starts"])
def test_a_script_may_stamp_a_revision_that_the_release_lacks(tmp_path: Path, at_start: str) -> None:
    assert install(tmp_path, "three", ("./migrate",), at_start).examine().is_migrated is False


@pytest.mark.slow
@pytest.mark.parametrize(("second", "is_migrated"), [("db", True), ("empty", None)])
def test_each_database_must_have_the_heads(tmp_path: Path, second: str, is_migrated: bool | None) -> None:
    app = install(tmp_path, "two", ALEMBIC)
    (tmp_path / "empty").touch()
    (tmp_path / "env.py").write_text(ENVIRONMENT + ENVIRONMENT.replace("file:db", f"file:{second}"))
    assert app.examine().is_migrated is is_migrated


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at_start", "revision", "cause"), [("import absent", "one", "absent"), ("1 / 0", "two", "ZeroDivision")]
)
def test_a_fault_that_no_migration_cures_is_named(tmp_path: Path, at_start: str, revision: str, cause: str) -> None:
    with pytest.raises(NotLoaded, match=cause):
        install(tmp_path, revision, ALEMBIC, at_start).examine()


@pytest.mark.slow
@pytest.mark.parametrize(("at_start", "migrate"), [(MIGRATES, ()), ("raise SystemExit('Migrate first.')", ALEMBIC)])
def test_an_app_that_needs_its_migration_to_load_is_not_migrated_by_the_look(
    tmp_path: Path, at_start: str, migrate: tuple[str, ...]
) -> None:
    app = install(tmp_path, "one", migrate, at_start)
    before = (tmp_path / "db").read_bytes()
    found = app.examine()
    assert (found.release, found.is_migrated, (tmp_path / "db").read_bytes()) == (None, False, before)


@pytest.mark.slow
def test_an_app_that_writes_local_rows_as_it_starts_is_loaded(tmp_path: Path) -> None:
    found = install(tmp_path, "two", ALEMBIC, "assert 'PGOPTIONS' not in os.environ").examine()
    assert (found.release is not None, found.is_migrated) == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize(("revision", "is_migrated"), [("one", False), ("two", True)])
def test_the_app_is_loaded_once(tmp_path: Path, revision: str, is_migrated: bool) -> None:
    app = install(tmp_path, revision, FLASK, at_start="print('ready')")
    with (tmp_path / "hotel.py").open("a") as file:
        file.write(WITH_COMMANDS)
    assert (app.examine().is_migrated, app.migration_account["cwd"]) == (is_migrated, str(tmp_path))
    assert (tmp_path / "loads").read_text() == "."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("app_in", "shell_in", "migrates_in"),
    [("current", "former", "new"), ("new", "former", "new"), ("former", "new", "new")],
    ids=["a link is moved", "the shell is in a former release", "only the shell's directory has the release"],
)
def test_the_new_migrations_are_found_wherever_the_shell_stands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, app_in: str, shell_in: str, migrates_in: str
) -> None:
    for name in ("former", "new"):
        (tmp_path / name).mkdir()
        install(tmp_path / name, "one")
    (tmp_path / "former/versions/two.py").unlink()
    (current := tmp_path / "current").symlink_to("former")
    monkeypatch.chdir(tmp_path / shell_in)
    web = WebApp(os.geteuid(), directory=str(tmp_path / app_in), variables={"FLASK_APP": "hotel"})
    app = InstalledApp(web, ALEMBIC, "one")
    current.unlink()
    current.symlink_to("new")
    assert app.examine().is_migrated is False
    assert Path(app.migration_account["cwd"] or ".").resolve() == tmp_path / migrates_in
