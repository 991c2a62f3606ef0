"""The built wheel, alone in a new environment. All other stages import the package from the checkout."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from uv import find_uv_bin

from flask_hsmx_cluster.version import __version__
from tests.machines.pair import build_wheel
from tests.manual.pages import DOCS, blocks

REPOSITORY = Path(__file__).parents[2]
PACKAGE = REPOSITORY / "flask_hsmx_cluster"
NOBODY = 65534
APP = """
import os
from flask import Flask
from flask_hsmx_cluster import HSMXCluster

app = Flask("firmware")
app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03", HSMX_CLUSTER_STATE_DIR=os.getcwd())
app.config.from_prefixed_env()
HSMXCluster(app, permission=lambda action: True)
"""
SHOW_PAGE = """
import os, re, sys
os.environ["FLASK_HSMX_CLUSTER_LANGUAGE"] = sys.argv[1]
from app import app
from flask_hsmx_cluster.testing import simulate

simulate(app)
client = app.test_client()
page = client.get("/network/cluster/")
assert page.status_code == 200, page.text
links = re.findall(r'"(/[^"]+[.](?:css|js))[?"]', page.text)
assert links and all(client.get(link).status_code == 200 for link in links), links
print(page.text)
"""


def run(*command: str | Path, cwd: Path, user: int | None = None) -> str:
    """Return the output of a program that cannot import from the checkout."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, user=user, group=user)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"), "", REPOSITORY)


@pytest.fixture(scope="module")
def firmware(wheel: Path) -> Iterator[Path]:
    """A directory with a small app, and an environment that has the wheel and what it requires."""
    directory = Path(tempfile.mkdtemp())
    directory.chmod(0o755)  # pytest's own directories are closed to other users
    (directory / "app.py").write_text(APP)
    run(find_uv_bin(), "venv", "--python", sys.executable, "venv", cwd=directory)
    run(find_uv_bin(), "pip", "install", "--python", directory / "venv", "--compile-bytecode", wheel, cwd=directory)
    yield directory
    shutil.rmtree(directory)


def test_the_wheel_has_every_file_of_the_package_and_no_other(wheel: Path) -> None:
    files = {path for path in PACKAGE.rglob("*") if path.is_file() and path.suffix not in (".pyc", ".md")}
    with zipfile.ZipFile(wheel) as archive:
        assert {REPOSITORY / name for name in archive.namelist() if ".dist-info/" not in name} == files


def test_the_manual_names_the_wheel(wheel: Path) -> None:
    assert wheel.name == f"flask_hsmx_cluster-{__version__}-py3-none-any.whl"
    assert f"WHEEL=/root/{wheel.name}" in (REPOSITORY / "docs/getting-started.md").read_text()


def test_the_package_is_imported_from_the_new_environment(firmware: Path) -> None:
    path = run("venv/bin/python", "-c", "import flask_hsmx_cluster as package; print(package.__file__)", cwd=firmware)
    assert Path(path.strip()).is_relative_to(firmware)


def test_the_entry_point_gives_help_without_an_app(firmware: Path) -> None:
    assert "failover" in run(firmware / "venv/bin/flask", "cluster", "--help", cwd=firmware / "venv")


@pytest.mark.parametrize("language, word", [("en", "Settings"), ("de", "Einstellungen")])
def test_the_status_page_renders_with_its_static_files_and_translations(
    firmware: Path, language: str, word: str
) -> None:
    page = run("venv/bin/python", "-c", SHOW_PAGE, language, cwd=firmware)
    assert word in page
    assert "10.0.0.100" in page


def test_the_manuals_five_tests_pass_without_root(firmware: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """This test comes last, because the others show that the wheel needs neither pytest nor Flask-SQLAlchemy."""
    install = ("pip", "install", "--python", firmware / "venv", "pytest", "flask-sqlalchemy")
    run(find_uv_bin(), *install, "--compile-bytecode", cwd=firmware)
    project = firmware / "project"
    project.mkdir()
    project.chmod(0o777)
    app, tests, *_rest = (block.text for block in blocks("python") if block.page == DOCS / "testing.md")
    (project / "app.py").write_text(app)
    (project / "test_app.py").write_text(tests)
    began = time.monotonic()
    output = run(firmware / "venv/bin/pytest", cwd=project, user=NOBODY if os.geteuid() == 0 else None)
    with capsys.disabled():
        print(f"\nThe manual's five tests took {time.monotonic() - began:.1f} s.")
    assert " 5 passed in " in output
