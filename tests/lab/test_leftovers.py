"""``agent uninstall`` removes the packet rules that an agent leaves behind."""

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.firewall.rules import OWN_TABLES
from flask_hsmx_cluster.installation import machine
from flask_hsmx_cluster.network import proxy_guard
from sample_app.lab import Lab


def test_uninstall_removes_the_agents_packet_rules_and_no_others() -> None:
    with Lab() as lab:
        namespace = lab.a.namespace

        def read_rules() -> str:
            return namespace.run("nft", "list tables") + namespace.run("ip", "rule", "show")

        namespace.run("nft", "add table inet hsmx_portal")
        namespace.ip("rule add fwmark 7 iif lan0 blackhole")
        hosts = read_rules()
        families = ("arp", "inet", "ip6", "netdev")
        namespace.run("nft", "; ".join(f"add table {family} {name}" for family in families for name in OWN_TABLES))
        ports = ("lan0", "lo", "unplugged0")
        namespace.ip(*(f"rule add fwmark {proxy_guard.PROXY_MARK} iif {port} blackhole" for port in ports))
        for changes in (len(families) * len(OWN_TABLES) + len(ports), 0):
            config = Config.load({}, firmware_version="6")
            installer = machine.Installer(config, lambda *command, **_options: namespace.run(*command))
            installer._remove_packet_rules()  # the other steps would change this machine's files
            assert read_rules() == hosts
            assert [now for _what, now in installer.changes] == ["removed"] * changes
