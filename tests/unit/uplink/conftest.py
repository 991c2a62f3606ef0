"""The scripted pair, on a clock of its own."""

import pytest

from flask_hsmx_cluster.uplink import manager, traffic_manager

from .pair import Pair


@pytest.fixture
def pair(monkeypatch):
    pair = Pair()
    for module in (manager, traffic_manager):
        monkeypatch.setattr(module, "boot_time_s", lambda: pair.now)
    monkeypatch.setattr(manager, "read_references", list)
    monkeypatch.setattr(manager, "read_services_config", lambda _text: pair.firmware)
    pair.run(1)
    return pair
