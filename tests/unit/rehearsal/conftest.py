import pytest

from .stage import Stage


@pytest.fixture
def stage(world, monkeypatch):
    stage = Stage(world, monkeypatch)
    yield stage
    stage.finish()
