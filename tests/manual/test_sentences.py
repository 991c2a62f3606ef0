"""Each sentence of the HSMX gateway manual's cluster page has its own test in the lab, and a row in docs/hsmx.md."""

from __future__ import annotations

import ast
import re

import pytest

from flask_hsmx_cluster.files.config import choose_transport

from .pages import DOCS, PACKAGE, REPOSITORY

MODULE = REPOSITORY / "tests" / "lab" / "test_manual.py"
SENTENCES = MODULE.with_name("manual.txt").read_text().splitlines()


def words(text: str) -> list[str]:
    return re.findall(r"[a-z0-9]+", text.lower().replace("'", ""))


def named() -> dict[str, str]:
    """Return the names of the module's tests by the sentences that they are about, in their order."""
    functions = [each for each in ast.parse(MODULE.read_text()).body if isinstance(each, ast.FunctionDef)]
    tests = [each for each in functions if each.name.startswith("test_")]
    return {" ".join((ast.get_docstring(each) or "").split()): each.name for each in tests}


def test_each_sentence_of_the_original_manual_has_a_test_in_the_same_order() -> None:
    assert list(named()) == SENTENCES


@pytest.mark.parametrize("sentence", named())
def test_each_manual_test_is_named_after_the_sentence_that_it_checks(sentence: str) -> None:
    left = iter(words(sentence))
    assert all(word in left for word in words(named()[sentence].removeprefix("test_").replace("_", " ")))


def table_rows() -> list[list[str]]:
    table = (DOCS / "hsmx.md").read_text().partition("| the manual says |")[2]
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()[2:]]


def test_the_table_has_each_sentence_with_its_test() -> None:
    listed = [(sentence, test.strip("`")) for sentence, _page, _command, test in table_rows()]
    assert listed == list(named().items())


def test_the_table_gives_each_sentence_a_command_and_a_page_with_real_labels() -> None:
    """``test_commands.py`` parses the commands."""
    texts = "".join(path.read_text() for path in PACKAGE.rglob("*") if path.suffix in (".html", ".py"))
    for _sentence, page, command, _test in table_rows():
        assert page
        assert command.startswith("`flask cluster ")
        assert not [label for label in re.findall(r"\*\*(.+?)\*\*", page) if f'"{label}"' not in texts]


@pytest.mark.parametrize(
    ("version", "transport"), [("1.0", "rsync"), ("v1.0", "rsync"), ("5.2.03", "ssh"), ("acme-1.0", "ssh")]
)
def test_the_example_versions_select_the_documented_transport(version: str, transport: str) -> None:
    assert choose_transport(version, "5.2.03") == transport
