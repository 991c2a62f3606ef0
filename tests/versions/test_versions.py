"""The oldest and the newest versions of what the package needs, as pip brings them: psycopg is in pure Python then."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.compatibility.installation import write_entry_points
from tests.machines.pair import copy_package

REPOSITORY = Path(__file__).parents[2]
#: What the selected tests need themselves.
TOOLS = ("flask-sqlalchemy", "flask-sqlalchemy-lite", "hypothesis", "pytest")
#: Each dependency is used by one of these, psycopg with two real servers.
SELECTED = (
    "tests/unit/linux/test_memory_file.py",
    "tests/unit/node/test_scheduler.py",
    "tests/unit/startup/test_manager.py",  # Builds of Python differ in what posix_spawn can do.
    "tests/unit/linux/test_address_lease.py",
    "tests/unit/node/test_node_store.py::test_old_revisions_are_forgotten",
    "tests/unit/node/test_node_store.py::test_store_is_thread_safe",
    "tests/unit/membership/test_pairing.py",
    "tests/unit/linux/test_packet_socket.py",
    "tests/unit/settings/test_parsing.py::test_alias_file_reads_the_same_in_each_encoding",
    "tests/web/test_hosts.py",
    "tests/web/test_cli.py::test_create_forms_a_cluster_and_prints_a_pairing_code",
    "tests/web/test_cli.py::test_status_shows_both_gateways",
    "tests/web/test_settings_page.py::test_settings_form_saves_the_settings",
    "tests/unit/test_translations.py::test_numbers_and_dates_follow_the_users_locale",
    "tests/replication/test_pgoutput.py::test_messages_of_a_real_server_are_decoded",
    "tests/replication/test_access.py::test_certificates_in_the_home_directory_are_ignored",
    "tests/replication/test_refused_write.py::test_the_clusters_views_drop_the_hosts_refused_writes",
    "tests/replication/test_rejoin.py::test_diverged_rows_are_quarantined_and_replaced",
)
#: Generated schemas are formed, promoted, copied, resynced and compared.
ONE_OF_A_KIND = ["tests/replication/test_generated_schemas.py", "tests/replication/test_prepare.py"]
IMPORT_ALL = """
import importlib, pkgutil, flask_hsmx_cluster as package
for module in pkgutil.walk_packages(package.__path__, "flask_hsmx_cluster."):
    if not module.name.endswith("__main__"):
        importlib.import_module(module.name)
"""


def run(*command: str | Path, **variables: str) -> None:
    """Run a program, which must succeed."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("PYTEST_", "PSYCOPG_"))}
    done = subprocess.run(
        command,
        cwd=REPOSITORY,
        env={**environment, "PYTHONPATH": str(REPOSITORY), **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert done.returncode == 0, done.stdout[-10_000:]


def python(version: str, directory: Path) -> Path:
    """Return a Python of this version: the one that runs here, or conda-forge's, which lacks ``os.memfd_create``."""
    if version == f"{sys.version_info.major}.{sys.version_info.minor}":
        return Path(sys.executable)
    return from_conda_forge(f"python={version}", directory) / "python"


def from_conda_forge(package: str, directory: Path) -> Path:
    """Install a package, and return the directory of its programs."""
    if shutil.which("micromamba") is None:
        pytest.skip(f"{package} is installed with micromamba, which is not here")
    run("micromamba", "create", "-y", "-q", "-p", directory, "-c", "conda-forge", package)
    return directory / "bin"


@pytest.mark.parametrize(
    ("resolution", "version"),
    [
        ("lowest-direct", "3.14"),
        ("highest", "3.15"),
        pytest.param("highest", "3.14", marks=pytest.mark.thorough),
        pytest.param("lowest-direct", "3.15", marks=pytest.mark.thorough),
    ],
)
def test_the_oldest_and_newest_library_versions_pass(tmp_path: Path, resolution: str, version: str) -> None:
    environment = tmp_path / "environment"

    def install(*arguments: str | Path) -> None:
        run(find_uv_bin(), "pip", "install", "--quiet", "--python", environment, *arguments)

    run(find_uv_bin(), "venv", "--quiet", "--python", python(version, tmp_path / "python"), environment)
    # uv builds beside setup.cfg, and other tests would find what it leaves in the checkout.
    install("--resolution", resolution, "--requirements", copy_package(tmp_path) / "setup.cfg")
    install(*TOOLS)
    write_entry_points(REPOSITORY, environment / f"lib/python{version}/site-packages")
    run(environment / "bin/python", "-W", "error", "-c", IMPORT_ALL)
    run(environment / "bin/python", "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not thorough", *SELECTED)


@pytest.mark.parametrize(
    ("version", "psycopg", "files"),
    [
        pytest.param("18", "python", ONE_OF_A_KIND, id="18-one-of-a-kind"),
        *(
            pytest.param(*each, ["tests/replication"], marks=pytest.mark.thorough, id="-".join(each))
            for each in (("15", "python"), ("16", "binary"), ("17", "python"), ("18", "binary"))
        ),
    ],
)
def test_the_oldest_and_newest_postgresql_versions_pass(version: str, psycopg: str, files: list[str]) -> None:
    """The stage ``replication`` itself has Debian's PostgreSQL and the compiled psycopg."""
    with tempfile.TemporaryDirectory(prefix="pg-hsmx-") as directory:
        Path(directory).chmod(0o755)  # servers run as another user
        programs = from_conda_forge(f"postgresql={version}", Path(directory, "server"))
        run(
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "-n",
            "4",
            "-m",
            "not thorough",
            *files,
            HSMX_LAB_POSTGRES=str(programs),
            PSYCOPG_IMPL=psycopg,
            HSMX_SCHEMAS="100:102",
        )
