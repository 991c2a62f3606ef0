"""A gateway's installation in the lab: the package in a directory of its own, replaced as pip replaces it."""

import compileall
import configparser
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from sample_app.lab import Gateway
from sample_app.lab.privileges import REPOSITORY

PACKAGE = "flask_hsmx_cluster"
MANUAL = REPOSITORY / "docs" / "upgrade-notes.md"


def read_releases() -> dict[str, str]:
    """Return the commit of each released version, as the manual names them."""
    return dict(re.findall(r"^\| ([0-9.]+) \| `([0-9a-f]{7,40})` \|", MANUAL.read_text(), re.MULTILINE))


def read_last_release() -> str:
    """Return the version from which a pair is upgraded."""
    return list(read_releases())[-1]


def extract_release(commit: str, target: Path) -> Path:
    """Extract a released version's package and sample firmware from the git history into a new directory."""
    if not (REPOSITORY / ".git").exists():
        pytest.skip("needs the released versions, which a clone has and a source archive lacks")
    git = ["git", "-c", f"safe.directory={REPOSITORY}", "-C", str(REPOSITORY)]
    archive = subprocess.run([*git, "archive", commit, PACKAGE, "sample_app", "setup.cfg"], capture_output=True)
    assert archive.returncode == 0, (
        f"The released commit {commit}, from which an upgrade is tried, cannot be had from the repository's history. A "
        f"shallow clone lacks it: git fetch --unshallow. git says: {archive.stderr.decode().strip()}"
    )
    target.mkdir()
    subprocess.run(["tar", "-x", "-C", str(target)], input=archive.stdout, check=True)
    return target


def extract_last_release(parent: Path) -> Path:
    """Extract the last release into a new directory that is named for its version."""
    version = read_last_release()
    return extract_release(read_releases()[version], parent / version)


class Installation:
    """The directory from which a lab gateway imports the package and the firmware (its ``PYTHONPATH``)."""

    def __init__(self, gateway: Gateway) -> None:
        self._directory = Path(gateway.environment["PYTHONPATH"])

    def begin(self, released: Path) -> None:
        """Install a version and its firmware, which stays as it is in an upgrade."""
        # gunicorn's configuration lies in the lab's package, whose other modules use that version's internal names.
        (released / "sample_app/lab/__init__.py").write_text("")
        compileall.compile_dir(released, quiet=1)
        shutil.copytree(released, self._directory)
        write_entry_points(released, self._directory)

    def install(self, source: Path) -> None:
        """Replace the package's files while processes are running, as pip does."""
        compileall.compile_dir(source / PACKAGE, quiet=1)
        shutil.rmtree(self._directory / PACKAGE)
        shutil.copytree(source / PACKAGE, self._directory / PACKAGE)
        write_entry_points(source, self._directory)


def write_entry_points(source: Path, directory: Path) -> None:
    """Write a version's entry points: those of the environment may name modules that it lacks."""
    setup = configparser.ConfigParser()
    setup.read(source / "setup.cfg")
    info = directory / f"{PACKAGE}-0.dist-info"
    info.mkdir(exist_ok=True)
    (info / "METADATA").write_text(f"Name: {setup['metadata']['name']}\nVersion: 0\n")
    groups = setup["options.entry_points"].items()
    (info / "entry_points.txt").write_text("".join(f"[{group}]{lines}\n" for group, lines in groups))
