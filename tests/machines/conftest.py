"""Two complete machines that "Getting started" has made a pair, and what the tests report at the end."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.machines.pair import Pair, installed_pair

LINES = pytest.StashKey[list[str]]()


@pytest.fixture(scope="session", params=["12", pytest.param("13", marks=pytest.mark.thorough)], ids="debian{}".format)
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    with installed_pair(f"debian{request.param}", request.param) as pair:
        yield pair


@pytest.fixture
def report(request: pytest.FixtureRequest) -> Callable[[str], None]:
    """Takes lines that are printed after all tests."""
    return request.config.stash.setdefault(LINES, []).append


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if lines := terminalreporter.config.stash.get(LINES, []):
        terminalreporter.section("machines")
        for line in lines:
            terminalreporter.write_line(line)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the tests of the shared pair last, so that it does not idle beside other tests' machines."""
    items.sort(key=lambda item: item.path.parent == Path(__file__).parent and "pair" in item.fixturenames)
