"""Each requirement of the HSMX manual's cluster page has its own test in the lab, and a row in docs/hsmx.md."""

from __future__ import annotations

import ast
import re

import pytest

from flask_hsmx_cluster.files.config import choose_transport

from .pages import DOCS, PACKAGE, REPOSITORY

MODULE = REPOSITORY / "tests" / "lab" / "test_manual.py"


def read_tests() -> list[tuple[str, str]]:
    """Return the docstring and name of each of the module's tests, in their order."""
    functions = [each for each in ast.parse(MODULE.read_text()).body if isinstance(each, ast.FunctionDef)]
    return [(ast.get_docstring(each) or "", each.name) for each in functions if each.name.startswith("test_")]


def table_rows() -> list[list[str]]:
    table = (DOCS / "hsmx.md").read_text().partition("| requirement |")[2]
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:]]


def test_the_table_has_each_requirement_with_its_test() -> None:
    listed = [(requirement, test.strip("`")) for requirement, _page, _command, test in table_rows()]
    assert listed == read_tests()


def test_the_table_gives_each_requirement_a_command_and_a_page_with_real_labels() -> None:
    """``test_commands.py`` parses the commands."""
    texts = "".join(path.read_text() for path in PACKAGE.rglob("*") if path.suffix in (".html", ".py"))
    for _requirement, page, command, _test in table_rows():
        assert page
        assert command.startswith("`flask cluster ")
        assert not [label for label in re.findall(r"\*\*(.+?)\*\*", page) if f'"{label}"' not in texts]


@pytest.mark.parametrize(
    ("version", "transport"), [("1.0", "rsync"), ("v1.0", "rsync"), ("5.2.03", "ssh"), ("acme-1.0", "ssh")]
)
def test_the_example_versions_select_the_documented_transport(version: str, transport: str) -> None:
    assert choose_transport(version, "5.2.03") == transport
