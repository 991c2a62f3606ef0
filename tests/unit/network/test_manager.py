"""When the manager of the shared addresses reads the firmware's rules, and which sysctls it restores."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.heartbeat.topology import LeasedPort
from flask_hsmx_cluster.network import manager, sysctls
from tests.unit.settings.examples import GOOD


@pytest.mark.parametrize("proxies", [False, True])
def test_firmware_firewall_rules_are_reread_every_second_just_after_a_takeover(monkeypatch, proxies):
    settings = replace(GOOD, virtual_ips=(replace(GOOD.virtual_ips[0], virtual_mac=True),))
    gateway = SimpleNamespace(now=0.0, role="passive", reads=[])
    cluster = Mock(replaced=False, leased_port=None, role=lambda: gateway.role)
    cluster.settings.return_value = settings
    heartbeat = Mock(ports=list)
    monkeypatch.setattr(manager, "boot_time_s", lambda: gateway.now)
    monkeypatch.setattr(manager, "read_references", lambda: gateway.reads.append(gateway.now))
    monkeypatch.setattr(manager, "PortSysctls", lambda port: Mock(port=port, restore=list))
    monkeypatch.setattr(manager, "MachineSysctls", lambda *_: Mock(restore=list))
    monkeypatch.setattr(manager, "ProxyGuard", lambda: Mock(needed=proxies, apply=lambda _active: False))
    monkeypatch.setattr(manager, "ManagedTable", lambda *_: Mock(apply=lambda *_: False))
    networks = manager.NetworksManager(Mock(cluster=cluster, heartbeat=heartbeat))
    period_s, check = networks.periodic_jobs()[manager.JOB]
    check()
    gateway.now = 2.0
    gateway.role = "active"
    while gateway.now < 22:
        check()
        gateway.now += period_s()
    assert gateway.reads == [0, *range(3, 12)]


def test_the_sysctls_of_a_dhcp_uplink_are_restored(monkeypatch):
    wanted = {"ipv4/conf/dsl0/arp_ignore": "1", "ipv4/conf/vm-dsl0/arp_ignore": "1"}
    kernel = dict.fromkeys(wanted, "8")
    cluster = Mock(replaced=False, leased_port=LeasedPort("dsl0"), settings=lambda: GOOD)
    monkeypatch.setattr(sysctls, "read_sysctl", kernel.get)
    monkeypatch.setattr(sysctls, "write_sysctl", kernel.__setitem__)
    monkeypatch.setattr(sysctls, "exists", lambda _device: False)
    monkeypatch.setattr(manager, "read_references", list)
    monkeypatch.setattr(manager, "ProxyGuard", lambda: Mock(needed=False, apply=lambda _active: False))
    monkeypatch.setattr(manager, "ManagedTable", lambda *_: Mock(apply=lambda *_: False))
    manager.NetworksManager(Mock(cluster=cluster, heartbeat=Mock(ports=list))).check()
    assert kernel == wanted


def test_steering_table_of_an_earlier_agent_stays_while_the_rules_are_unknown(monkeypatch):
    settings = replace(GOOD, virtual_ips=(replace(GOOD.virtual_ips[0], virtual_mac=True),))
    cluster = Mock(replaced=False, leased_port=None, settings=lambda: settings)
    apply = Mock(return_value=False)
    monkeypatch.setattr(manager, "read_references", Mock(side_effect=[manager.ClusterError("It is slow."), []]))
    monkeypatch.setattr(manager, "PortSysctls", lambda port: Mock(port=port, restore=list))
    monkeypatch.setattr(manager, "MachineSysctls", lambda *_: Mock(restore=list))
    monkeypatch.setattr(manager, "ProxyGuard", lambda: Mock(needed=False, apply=lambda _active: False))
    monkeypatch.setattr(manager, "ManagedTable", lambda *_: Mock(apply=apply))
    networks = manager.NetworksManager(Mock(cluster=cluster, heartbeat=Mock(ports=list)))
    for count in (0, 1):
        networks.check()
        assert apply.call_count == count
