"""The rules of the test suite itself."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

TESTS = Path(__file__).parents[1]


def find(pattern: str, *folders: str) -> list[str]:
    """Return the files of some stages that match a pattern."""
    paths = (path for folder in folders for path in (TESTS / folder).rglob("*.py"))
    return [str(path.relative_to(TESTS)) for path in paths if re.search(pattern, path.read_text(), re.MULTILINE)]


def test_continuous_integration_has_a_case_of_every_lab_file() -> None:
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", "--assert=plain", "-m", "not thorough", "lab"]
    listed = subprocess.run(command, cwd=TESTS, capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r"(test_\w+\.py): \d+", listed)) == {path.name for path in TESTS.glob("lab/test_*.py")}


def test_no_helper_is_imported_from_a_test_module() -> None:
    assert find(r"^\s*(from|import) [\w.]*\btest_\w+", ".") == []


def test_no_unit_or_web_test_is_left_out_of_the_quick_run() -> None:
    assert find(r"mark\.thorough|first_and_thorough\(", "unit", "web") == []
