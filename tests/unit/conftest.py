"""What all unit tests share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from .gateways import World, start_formed_world

# Hypothesis must not fail a test because a busy machine generates its input slowly. Each run has the same inputs.
settings.register_profile("repeatable", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True)
settings.load_profile("repeatable")


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two whole agents in one process, formed into a cluster; nothing of theirs touches the network."""
    with start_formed_world(monkeypatch) as world:
        yield world
