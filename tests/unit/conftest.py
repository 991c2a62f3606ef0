"""What all unit tests share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from .gateways import World, make_memory_directory, stub_link_checks

# Hypothesis must not fail a test because a busy machine generates its input slowly.
settings.register_profile("noisy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("noisy machine")


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two whole agents in one process, formed into a cluster; nothing of theirs touches the network."""
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        world = World(root)
        world.form()
        yield world
        world.close()
