"""Valid settings, and the ports that they need."""

from ipaddress import ip_address, ip_interface

from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.model import Advanced, Link, LinkEnd, Node, Settings, VirtualIP
from tests.unit.gateways import port

KEY = Key(1, b"k" * 32)
A = "aa" * 16
B = "bb" * 16
PORTS = {
    A: [
        port("lan0", "", "10.0.0.1/24", "2001:db8::1/64"),
        port("sync0", "", "10.9.0.1/24"),
        port("bak0", "", "10.8.0.1/24"),
    ],
    B: [
        port("lan0", "", "10.0.0.2/24", "2001:db8::2/64"),
        port("sync0", "", "10.9.0.2/24"),
        port("bak0", "", "10.8.0.2/24"),
    ],
}


def build_link(kind: str, name: str, a: str, b: str = "") -> Link:
    ends = {A: LinkEnd(name, ip_interface(a))}
    if b:
        ends[B] = LinkEnd(name, ip_interface(b))
    return Link(kind, ends)  # type: ignore[arg-type]


SYNC = build_link("sync", "sync0", "10.9.0.1/24", "10.9.0.2/24")
BACKUP = build_link("backup", "bak0", "10.8.0.1/24", "10.8.0.2/24")
SERVICE = build_link("service", "lan0", "10.0.0.1/24", "10.0.0.2/24")
GOOD = Settings(
    "c" * 32,
    (Node(A, "A"), Node(B, "B")),
    (VirtualIP(ip_interface("10.0.0.100/24"), "lan0"), VirtualIP(ip_interface("2001:db8::100/64"), "lan0")),
    (SYNC, BACKUP, SERVICE),
    Advanced(references=(ip_address("10.0.0.254"),)),
)
