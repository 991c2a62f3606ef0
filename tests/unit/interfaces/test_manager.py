"""The alarms about other programs that configure the ports."""

from types import SimpleNamespace

from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.interfaces import manager
from flask_hsmx_cluster.interfaces.other_managers.detection import OtherNetworkManager
from tests.unit.gateways import make_single_node_settings


def test_several_network_managers_are_one_alarm_that_clears_when_they_are_gone(monkeypatch) -> None:
    managers = [OtherNetworkManager(name, ("lan0",), ("lan0",)) for name in ("NetworkManager", "dhcpcd")]
    monkeypatch.setattr(manager, "find_managers_for_settings", lambda _settings: managers)
    settings = from_dict(make_single_node_settings())
    interfaces = manager.InterfaceManager(SimpleNamespace(settings=lambda: settings))
    assert "manages lan0" in interfaces.watch()
    (alarm,) = interfaces.alarms()
    assert alarm.key == "port_managed"
    assert "NetworkManager" in alarm.text
    assert "dhcpcd" in alarm.text
    assert "nmcli" in alarm.remedy
    assert "configure that program" in alarm.remedy
    managers.clear()
    assert interfaces.watch() == "nothing else configures the network"
    assert interfaces.alarms() == []
    settings = None
    assert interfaces.watch() == "not in a cluster"
