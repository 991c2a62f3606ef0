"""The installation page's commands remove the packet rules that an agent leaves behind."""

import re
from pathlib import Path

from flask_hsmx_cluster.network import proxy_guard, steering
from flask_hsmx_cluster.uplink import traffic_table
from sample_app.lab import Lab

PAGE = Path(__file__).parents[2] / "docs" / "installation.md"


def test_downgrade_and_uninstall_remove_the_nftables_rules() -> None:
    [commands] = re.findall(r"(?ms)^nft delete table arp .*?^ip rule .*?$", PAGE.read_text())
    with Lab() as lab:
        namespace = lab.a.namespace
        for table in (f"arp {proxy_guard.TABLE}", f"ip6 {proxy_guard.TABLE}", f"netdev {steering.TABLE}"):
            namespace.run("nft", f"add table {table}")
        namespace.run("nft", f"add table inet {traffic_table.TABLE}")
        namespace.ip(*(f"rule add fwmark {proxy_guard.PROXY_MARK} iif {port} blackhole" for port in ("lan0", "lo")))
        for _ in range(2):
            namespace.run("sh", "-ec", commands)
            assert "hsmx" not in namespace.run("nft", "list tables")
            assert "blackhole" not in namespace.run("ip", "rule", "show")
