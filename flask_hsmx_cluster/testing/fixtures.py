"""The pytest plugin: ``pytest_plugins = ["flask_hsmx_cluster.testing.fixtures"]``. It needs a fixture ``app``."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from flask import Flask

from .gateway import Gateway
from .pair import SimulatedPair, open_pairs


@pytest.fixture
def cluster_pair(app: Flask) -> Iterator[SimulatedPair]:
    """A newly formed pair under the app. To share one pair, override this fixture with a wider scope."""
    with SimulatedPair(app) as pair:
        yield pair


@pytest.fixture
def gateway(cluster_pair: SimulatedPair) -> Gateway:
    """The gateway on which the app runs. It is the active one of a ready pair at first."""
    cluster_pair.reset()
    return cluster_pair.a


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_teardown() -> Iterator[None]:
    """Keep a test's faults from the host's fixtures. A fixture could not do that, because it would depend on order."""
    with ExitStack() as stack:
        for pair in open_pairs:
            stack.enter_context(pair.clean_up())
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call() -> None:
    for pair in open_pairs:
        pair.protect_writes()
