"""What all unit tests share."""

from collections.abc import Iterator

import pytest

from flask_hsmx_cluster import features

from .gateways import World, start_formed_world

features.load("api")  # Otherwise the kinds of alarm would depend on which tests are collected.


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two whole agents in one process, formed into a cluster; nothing of theirs touches the network."""
    with start_formed_world(monkeypatch) as world:
        yield world
