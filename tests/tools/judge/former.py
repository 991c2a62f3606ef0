"""Judges an earlier commit on its own simulator, which alone fits its internals."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.bench.results import REPOSITORY

_JUDGE = "tests/tools/judge"


def run_in_former_tree(commit: str, module: str, arguments: Sequence[str], files: Sequence[str]) -> int:
    """Run a module of today's judge there, with today's version of these further files. Return its exit status."""
    with tempfile.TemporaryDirectory(prefix="hsmx-former-") as directory:
        archive = subprocess.run(["git", "archive", commit], cwd=REPOSITORY, check=True, stdout=subprocess.PIPE).stdout
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        shutil.copytree(REPOSITORY / _JUDGE, Path(directory, _JUDGE), dirs_exist_ok=True)
        for name in files:
            shutil.copy(REPOSITORY / name, Path(directory, name))
        command = [sys.executable, "-m", module, *arguments]
        return subprocess.run(command, cwd=directory, env={**os.environ, "PYTHONPATH": directory}).returncode
