"""What all unit tests share."""

from collections.abc import Iterator

import pytest

from .gateways import World, start_formed_world


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two whole agents in one process, formed into a cluster; nothing of theirs touches the network."""
    with start_formed_world(monkeypatch) as world:
        yield world
