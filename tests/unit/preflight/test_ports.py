"""Network ports as the kernel tells of them."""

import json
from typing import Any

import pytest

from flask_hsmx_cluster.core.heartbeat.devices import describe_port
from flask_hsmx_cluster.core.linux.netlink import KernelLink, pack_attribute, parse_link
from flask_hsmx_cluster.core.linux.ports import read_ports
from flask_hsmx_cluster.core.settings.addressing import PORT_NAME
from flask_hsmx_cluster.settings.peer_ports import read_peer_ports

IFLA_IFNAME = 3


class Kernel:
    """A fake netlink socket that reports one port with the given name."""

    def __init__(self, name: Any) -> None:
        self.name = name

    def addresses(self) -> list[Any]:
        return []

    def links(self) -> list[KernelLink | None]:
        name = self.name if isinstance(self.name, bytes) else self.name.encode(errors="surrogatepass")
        return [parse_link(memoryview(bytes(16) + pack_attribute(IFLA_IFNAME, name + b"\0")))]


@pytest.mark.parametrize("name", [b"\xff\xfe", "a\x1b[2J", "\u202e0nal", "\ud800", "\x00"])
def test_unprintable_port_name_is_reported_safely_and_is_invalid_in_settings(name: Any) -> None:
    [port] = read_ports(Kernel(name))  # type: ignore[arg-type]
    [reported] = read_peer_ports(json.loads(json.dumps([describe_port(port)]).encode()))
    assert reported["name"] == port.name
    assert port.name.isprintable()
    assert not PORT_NAME.fullmatch(port.name)


@pytest.mark.parametrize("name", ["lan0", "lan0.100", "br-lan", "é", "<b>"])
def test_printable_port_name_is_unchanged(name: str) -> None:
    assert read_ports(Kernel(name))[0].name == name  # type: ignore[arg-type]
