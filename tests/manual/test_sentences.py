"""Each sentence of the HSMX gateway manual's cluster page has its own test in the lab."""

from __future__ import annotations

import ast
import re

import pytest

from .pages import REPOSITORY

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
