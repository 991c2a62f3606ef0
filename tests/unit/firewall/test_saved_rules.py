"""A rule set that was saved together with the agent's tables."""

import subprocess
import sys
from ipaddress import ip_address, ip_interface
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.linux.nftables import build_replace_script
from flask_hsmx_cluster.core.linux.ports import Port
from flask_hsmx_cluster.firewall import rules
from flask_hsmx_cluster.firewall.saved_rules import WITHOUT_OWN_TABLES, check_saved_rules
from flask_hsmx_cluster.network import proxy_guard, steering
from flask_hsmx_cluster.network.shared_ports import SharedPort
from flask_hsmx_cluster.services import conntrackd_config, drain, passive_internet
from flask_hsmx_cluster.services.worker_api import ConntrackSetup, DirectLink
from tests.support.marks import needs_a_kernel

HOST_RULES = "table inet hsmx_portal {\n\tchain input {\n\t}\n}\n"
ADD_PORT = "ip link add lan0 type veth peer name other"


def render_own_tables() -> str:
    """Return the tables of a draining gateway. The traffic table is tried in the lab, where guests fill its sets."""
    addresses = (ip_interface("10.0.0.100/24"), ip_interface("fd00::100/64"))
    port = SharedPort("lan0", addresses, "02:00:00:00:00:64", addresses)
    devices = [
        Port("lan0", 2, "02:00:00:00:00:01", "veth", 1500, True, ()),
        Port("vm-lan0", 3, port.virtual_mac, "macvlan", 1500, True, ()),
    ]
    plans = [steering.VirtualMacRedirection(port, devices[0].mac, True, (), ())]
    link = DirectLink("sync0", ip_address("10.9.0.1"), ip_address("10.9.0.2"))
    guard = proxy_guard.ProxyGuard()
    guard.configure([port], [link.port])
    tables = (
        (steering.TABLE, steering.build_redirection_nft_table(plans), "netdev"),
        (proxy_guard.TABLE, guard._build_arp_table(), "arp"),
        (proxy_guard.TABLE, guard._build_ndp_table(), "ip6"),
        (rules.TABLE, rules.own_table(rules.services(["5.3"]), [link.peer])),
        (passive_internet.TABLE, passive_internet.render_nft_rules(link, True)),
        (conntrackd_config.TABLE, conntrackd_config.render_packet_rules(ConntrackSetup("", "", (link,), 2, ()))),
    )
    return (
        "".join(build_replace_script(*table) for table in tables)
        + steering.build_commands_marking_macs_local(plans)
        + drain.render_tables({address.ip: 600 for address in addresses}, devices, "")
    )


def boot(script: str, stdin: str) -> str:
    """Run a script in an empty network namespace."""
    done = subprocess.run(["unshare", "--net", "sh", "-ec", script], input=stdin, capture_output=True, text=True)
    assert not done.returncode, done.stderr
    return done.stdout


@needs_a_kernel
def test_saved_tables_need_only_their_port_and_the_remedy_leaves_the_hosts_rules(tmp_path: Path) -> None:
    saved = boot(f"{ADD_PORT}; nft -f -; nft list ruleset", render_own_tables() + HOST_RULES)
    assert HOST_RULES in boot(f"{ADD_PORT}; nft -f -; nft list ruleset", saved)
    file = tmp_path / "saved rules"
    file.write_text(saved)
    (finding,) = check_saved_rules([str(file)])
    assert finding.blocking
    subprocess.run(finding.remedy.partition(": ")[2], shell=True, check=True)
    assert file.read_text() == HOST_RULES
    assert not list(check_saved_rules([str(file)]))


@needs_a_kernel
def test_saved_copy_of_a_table_is_replaced_although_only_its_elements_differ() -> None:
    code = """
from flask_hsmx_cluster.core.linux.nftables import run
from flask_hsmx_cluster.firewall.managed_table import ManagedTable
table, body = ManagedTable("inet", "own"), "set local { type ether_addr; }"
table.apply(body)
assert not table.apply(body)
run("nft", "-f", "-", stdin="flush ruleset;" + run("nft", "list ruleset"))
assert table.apply(body)
"""
    boot(sys.executable, code)


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ('include "{}/*"', True),
        ("ExecStart=/usr/sbin/nft -f {}/saved", True),
        ("  pre-up nft --file '{}/saved'", True),
        ("# nft -f {}/saved", False),
        ("table inet hsmx_traffic {{ }}", False),
    ],
)
def test_check_follows_the_files_that_are_loaded(tmp_path: Path, line: str, found: bool) -> None:
    (tmp_path / "saved").write_text("table inet hsmx_traffic {\n}\n")
    (tmp_path / "first").write_text(line.format(tmp_path))
    assert [finding.blocking for finding in check_saved_rules([f"{tmp_path}/first"])] == [False] * found


def test_the_manual_leaves_out_every_table() -> None:
    assert WITHOUT_OWN_TABLES in (Path(__file__).parents[3] / "docs/reference/networks.md").read_text()
