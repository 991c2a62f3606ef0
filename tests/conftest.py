"""Which tests are quick, so that ``tests/run`` runs them without arguments."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import pytest
from werkzeug.routing import Rule

#: Of these stages, one test in so many is quick. A test's name decides, so the sample is the same in every run.
SAMPLED = {"unit": 2, "web": 3, "manual": 1, "compatibility": 1, "fuzz": 10, "simulation": 30}
#: These are quick in any case: a real pair, and the patches that a change of the decision code can outdate.
CHOSEN = (
    "tests/lab/test_data.py::test_power_off_under_load_loses_nothing_that_was_acknowledged",
    "tests/simulation/broken/test_broken_cores.py::test_each_deliberate_bug_applies_to_the_decision_core_and_gives_valid_python",
)


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in filter(is_quick, items):
        item.add_marker(pytest.mark.quick)


def is_quick(item: pytest.Item) -> bool:
    if item.nodeid.partition("[")[0] in CHOSEN:
        return True
    if item.get_closest_marker("thorough") or item.get_closest_marker("slow"):
        return False
    if "browser" in getattr(item, "fixturenames", ()):
        return False
    stage = item.nodeid.removeprefix("tests/").partition("/")[0]
    return stage in SAMPLED and zlib.crc32(item.nodeid.encode()) % SAMPLED[stage] == 0


@pytest.fixture(scope="session", autouse=True)
def lazy_url_builders() -> Iterator[None]:
    """Let Werkzeug compile a route's URL builder at its first use.

    Most web tests make an app of their own, and compiling all builders is two thirds of that.
    """
    compile_builder = Rule._compile_builder

    def compile_later(rule: Rule, append_unknown: bool = True) -> Callable[..., Any]:
        builder = cache(lambda: compile_builder(rule, append_unknown))
        return lambda *arguments, **values: builder()(*arguments, **values)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(Rule, "_compile_builder", compile_later)
        yield
