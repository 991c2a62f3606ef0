"""What all unit tests share."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from .gateways import World, make_memory_directory, stub_link_checks

# Hypothesis must not fail a test because a busy machine generates its input slowly.
settings.register_profile("noisy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("noisy machine")


@cache
def _read_formed_stores() -> dict[Path, bytes]:
    """Form a pair once, and return its node stores. Forming costs twice as much as starting."""
    with make_memory_directory() as root:
        world = World(root)
        world.form()
        world.close()
        return {path.relative_to(root): path.read_bytes() for path in root.glob("*/node.sqlite")}


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two whole agents in one process, formed into a cluster; nothing of theirs touches the network."""
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        for path, content in _read_formed_stores().items():
            (root / path).parent.mkdir()
            (root / path).write_bytes(content)
        world = World(root)
        world.a.heartbeat.role = "active"
        yield world
        world.close()
