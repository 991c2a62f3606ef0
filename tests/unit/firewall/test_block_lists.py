"""The agent's tables avoid the commands for which nft first reads every block list of the site."""

import subprocess
from ipaddress import ip_interface

from flask_hsmx_cluster.core.linux.nftables import build_replace_script
from flask_hsmx_cluster.network import steering
from flask_hsmx_cluster.network.shared_ports import SharedPort
from flask_hsmx_cluster.uplink import traffic_rules
from flask_hsmx_cluster.uplink.model import GuestInternetPath
from tests.support.marks import needs_a_kernel

pytestmark = needs_a_kernel


def load_and_list_sets(script: str) -> str:
    assert "auto-merge" not in script
    assert "add element" not in script
    commands = "ip link add lan0 type veth peer name other; nft -f -; nft list sets"
    return subprocess.check_output(["unshare", "--net", "sh", "-ec", commands], input=script, text=True)


def test_overlapping_and_adjacent_guest_networks_are_merged_beforehand() -> None:
    addresses = ("10.0.0.1/24", "100.64.0.1/16", "100.64.1.1/24", "100.65.0.1/24", "fd00::1/64", "2001:db8::1/64")
    paths = [GuestInternetPath("lan0", ip_interface(address)) for address in addresses]
    sets = load_and_list_sets(build_replace_script("traffic", traffic_rules.render_table(paths)))
    assert all(network in sets for network in ("10.0.0.0/8", "100.64.0.0/16", "100.65.0.0/24", "2001:db8::/64"))


def test_virtual_mac_of_two_ports_is_added_to_the_new_set() -> None:
    port = SharedPort("lan0", (), "02:00:00:00:00:64", ())
    plans = [steering.VirtualMacRedirection(port, "02:00:00:00:00:01", True, (), ())] * 2
    table = build_replace_script(steering.TABLE, steering.build_redirection_nft_table(plans), "netdev")
    assert port.virtual_mac in load_and_list_sets(table + steering.build_commands_marking_macs_local(plans))
