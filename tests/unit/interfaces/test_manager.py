"""The alarms about other programs that configure the ports."""

from types import SimpleNamespace

from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.interfaces import manager
from flask_hsmx_cluster.interfaces.other_managers import OtherNetworkManager
from tests.unit.gateways import make_single_node_settings


def test_alarm_keeps_its_start_time_and_clears_when_its_cause_is_gone(monkeypatch) -> None:
    managers = [OtherNetworkManager("NetworkManager", ("lan0",), ("lan0",))]
    monkeypatch.setattr(manager, "find_managers_for_settings", lambda _settings: managers)
    settings = from_dict(make_single_node_settings())
    interfaces = manager.InterfaceManager(SimpleNamespace(settings=lambda: settings))
    assert "manages lan0" in interfaces.watch()
    before = interfaces.registry.as_dicts(1e9)
    monkeypatch.setattr("flask_hsmx_cluster.core.node.manager.boot_time_s", lambda: 1e9)
    interfaces.watch()
    assert interfaces.alarm_status() == before
    assert before[0]["key"] == "port_managed"
    managers.clear()
    assert interfaces.watch() == "nothing else configures the network"
    assert interfaces.alarm_status() == []
    settings = None
    assert interfaces.watch() == "not in a cluster"
