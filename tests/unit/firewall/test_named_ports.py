"""The rules and services that depend on a port's name, in the listings of other programs."""

from pathlib import Path

from flask_hsmx_cluster.firewall.dnsmasq import read_options
from flask_hsmx_cluster.firewall.named_ports import (
    find_broken_references,
    parse_ip_rule_port_references,
    parse_iptables_port_references,
    parse_port_bound_sockets,
)


def list_broken_places(references) -> list[str]:
    return [reference.place for reference in find_broken_references(list(references), "lan0", "vm-lan0")]


def test_iptables_rules_that_name_the_port_but_not_its_macvlan_are_found() -> None:
    listing = """*filter
:FORWARD DROP [0:0]
-A INPUT -i lan0 -j ACCEPT
-A INPUT -i vm-lan0 -j ACCEPT
-A OUTPUT -o lan0 -j LOG
-A FORWARD -i lan+ -o wan0 -m comment --comment "guests' way" -j ACCEPT
COMMIT"""
    assert list_broken_places(parse_iptables_port_references(listing, "iptables", 4)) == ["iptables -S FORWARD"]


def test_firmware_routing_rules_that_name_a_port_are_found() -> None:
    assert list_broken_places(parse_ip_rule_port_references("100:\tfrom all iif lan0 lookup 7\n", 4)) == ["ip -4 rule"]
    assert (
        list_broken_places(parse_ip_rule_port_references("1:\tfrom all fwmark 0x48534d58 iif lan0 blackhole\n", 4))
        == []
    )


def test_servers_listening_on_all_addresses_of_one_interface_are_found() -> None:
    listing = """udp UNCONN 0 0 0.0.0.0%lan0:67 0.0.0.0:*
udp UNCONN 0 0 0.0.0.0%lan0:68 0.0.0.0:*
udp UNCONN 0 0 10.0.0.2%lan0:7777 0.0.0.0:*
tcp LISTEN 0 5 0.0.0.0:80 0.0.0.0:*"""
    assert list_broken_places(parse_port_bound_sockets(listing)) == ["ss -lnp --udp sport 67"]


def test_dnsmasq_options_come_from_the_command_line_and_included_files(tmp_path: Path) -> None:
    main = tmp_path / "main"
    main.write_text(f"interface = lan1, lan2 # guests\n#interface=lan3\nconf-dir={tmp_path},*.conf\n")
    (tmp_path / "more.conf").write_text(f"bind-dynamic\nconf-file={main}\n")
    (tmp_path / "old.dpkg-old").write_text("interface=lan4\n")
    options = read_options(["-k", "-ilan0", "--conf-file", str(main)])
    assert options["interface"] == ["lan0", "lan1", "lan2"]
    assert "bind-dynamic" in options
