import pytest

from ..gateways import World
from .pair import Pair


@pytest.fixture
def pair(world: World, monkeypatch: pytest.MonkeyPatch) -> Pair:
    pair = Pair(world, monkeypatch)
    pair.run(3)
    return pair
