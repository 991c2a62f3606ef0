"""The current app's whole configuration. The core knows only its general part."""

from ..config import Config
from ..core.web.state import state


def get_config() -> Config:
    config = state().config
    assert isinstance(config, Config)
    return config
