"""The agent lists only the sets that it needs, and takes no failed listing for an empty one."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.core.linux.nftables import ToolFailed, ToolTimedOut
from flask_hsmx_cluster.errors import NetworkError
from flask_hsmx_cluster.firewall import named_ports
from flask_hsmx_cluster.firewall.managed_table import ManagedTable
from tests.support.marks import needs_a_kernel

RULES = """table inet site {
    set blocked { type ipv4_addr; elements = { 192.0.2.66 }; }
    set admins { type ipv4_addr; elements = { 192.0.2.7 }; }
    chain in { type filter hook input priority 0; ip saddr @blocked drop; ip saddr @admins tcp dport 22 accept; }
}"""
READER = """
import sys
from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.firewall import check
run, outputs = nftables.run, []
run("nft", sys.argv[1])
nftables.run = lambda *argv: outputs.append(run(*argv)) or outputs[-1]
listing = nftables.ruleset()
assert [str(*each.sources) for each in check.allowed(listing)] == ["192.0.2.7/32"]
assert nftables.list_table("absent") == ""
assert "192.0.2.66" not in "".join(outputs)
"""


@needs_a_kernel
def test_sets_of_allowed_sources_are_read_but_no_block_list() -> None:
    subprocess.run(["unshare", "--net", sys.executable, "-c", READER, RULES], check=True)


def test_iptables_rules_that_differ_only_in_an_address_give_one_reference() -> None:
    listing = "\n".join(f"-A FORWARD -s 192.0.2.{n}/32 -i lan{n % 2} -j DROP" for n in range(9))
    references = named_ports.parse_iptables_port_references(listing, "iptables", 4)
    assert [(*each.names, each.action) for each in references] == [("lan0", "DROP"), ("lan1", "DROP")]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(named_ports, "_last_read", {})
    monkeypatch.setattr(named_ports, "_read_dnsmasq_port_references", list)
    monkeypatch.setattr(named_ports, "read_port_matches", set)
    monkeypatch.setattr(nftables, "run", run := Mock(return_value=""))
    return run


@pytest.mark.parametrize("failure", [ToolFailed, ToolTimedOut, NetworkError])
def test_failed_listing_keeps_its_last_result(run: Mock, failure: type[Exception]) -> None:
    run.side_effect = lambda *argv: "100: from all iif lan0 lookup 7" if "-4" in argv else ""
    [reference] = named_ports.read_references()
    run.side_effect = failure("It fails.")
    assert named_ports.read_references() == [reference]
    run.side_effect = None
    assert named_ports.read_references() == []


def test_missing_program_has_no_rules_but_a_slow_one_has_unknown_rules(run: Mock) -> None:
    run.side_effect = ToolFailed("It is not installed.")
    assert named_ports.read_references() == []
    run.side_effect = ToolTimedOut("It is slow.")
    with pytest.raises(ToolTimedOut):
        named_ports.read_references()


def test_removal_that_took_too_long_is_repeated(run: Mock) -> None:
    table = ManagedTable("inet", "own")
    run.side_effect = [ToolTimedOut("It is slow."), ""]
    for _ in range(3):
        table.apply("")
    assert run.call_count == 2


def test_table_that_cannot_be_listed_is_left_alone(run: Mock) -> None:
    table = ManagedTable("inet", "own")
    run.side_effect = ["", "its listing", ToolTimedOut("It is slow."), "its listing"]
    assert [table.apply("chain c { }") for _ in range(3)] == [False] * 3
