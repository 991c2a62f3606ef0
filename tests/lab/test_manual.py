"""What the cluster page of the HSMX manual requires, in its order, on one running pair.

Each test's docstring becomes a row of ``docs/reference/hsmx.md``. The pair begins as two standalone gateways of the
older firmware with closed firewalls, and is formed by its pages alone (``manual_pair.py``).
"""

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from sample_app.lab import Gateway
from sample_app.lab.concentrator import Concentrator
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until, within

from . import manual_checks as check
from .fields import fields
from .hotel import connect, needs_postgres, sell, vouchers, wait_until_in_step
from .manual_checks import name
from .manual_pair import (
    CLUSTER,
    ENDS,
    FIREWALL,
    SETTINGS,
    SINCE,
    VIRTUAL_IP,
    Pair,
    address,
    formed_pair,
    keep,
    kernel_rules,
    on_port,
    rows,
    version,
)
from .manual_renewal import CERTIFICATES, Renewal, install, renew, shown
from .pages import Visitor

pytestmark = [needs_postgres, pytest.mark.usefixtures("lab")]

PLAN = "/network/interfaces"
LANGUAGE = "/system/language"
NETWORKS = f"{CLUSTER}networks"
PPPOE = f"{CLUSTER}pppoe"
SECOND_IP = "10.5.0.100"
GUESTS = "10.6.0.1"
ALIAS = "10.0.0.7"
USER = "hotel@provider.example"
PASSWORD = "a secret"
#: The manual's list, as the sample firmware's tables.
LOCAL = {"language", "licence", "performance", "certificate", "firewall_rule", "backup_settings", "backup"}


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with formed_pair() as pair:
        yield pair


@pytest.fixture(scope="module")
def lab(pair: Pair) -> Any:
    """What a failing test shows (``conftest.py``)."""
    return pair.lab


def test_two_gateways_form_a_pair_that_survives_a_power_cut(pair: Pair) -> None:
    """Two single gateways become a pair, and either one serves when the other fails.

    Page: **Create a cluster**, **Join a cluster**
    Command: ``flask cluster create``, ``flask cluster join``
    """
    assert pair.forming.alone == {"a": "standalone", "b": "standalone"}
    active, passive = pair.both()
    admin = Visitor(pair.lab.client, VIRTUAL_IP)
    wait_until(lambda: check.sells(admin, active, "before"))
    wait_until_in_step(pair.lab, active)
    pair.lab.faults.power_off(active)
    wait_until(lambda: check.sells(admin, passive, "after"))
    pair.machines.power_on(active)
    assert pair.both() == (passive, active)
    for gateway in pair.both():
        assert {"before", "after"} <= {row[4] for row in pair.open(gateway, "/vouchers").rows()[1:]}


def test_a_faulty_gateway_cannot_join(pair: Pair) -> None:
    """A gateway with a fault can't join.

    Page: **Check without saving**
    Command: ``flask cluster preflight``
    """
    forming = pair.forming
    assert forming.ill.status == 422
    assert "Gateway B: PostgreSQL cannot be reached" in forming.ill.text
    assert "Nothing was changed yet." in forming.ill.text
    assert forming.refused == {"a": "active", "b": "standalone"}
    assert "This gateway has joined the cluster of Gateway A." in forming.joined.text


# Firewall


def test_joining_needs_open_ports(pair: Pair) -> None:
    """Each gateway's firewall must admit its peer.

    Page: **Firewall rules**
    Command: ``flask cluster firewall rules``
    """
    closed = pair.forming.closed
    assert closed.status == 422
    assert "Nothing was changed yet." in closed.text
    for port in ("TCP port 873", "TCP port 5432", "UDP port 5555"):
        assert f"{port}" in closed.text, closed.text
    assert pair.forming.joined.status == 200, "the same settings, and the ports are open"
    for gateway in pair.both():
        assert "✓ The cluster's TCP/UDP ports are open in both directions" in pair.check(gateway)


def test_the_cluster_page_links_to_the_firewall_page(pair: Pair) -> None:
    """The firewall's own page has the details.

    Page: A link to your firewall page
    Command: ``flask cluster firewall rules``
    """
    for gateway in pair.both():
        page = pair.open(gateway).follow("The firewall of this gateway")
        assert page.url.endswith(FIREWALL)
        assert "Who may speak to this gateway" in page.text
        more = {(row[0], row[1]) for row in page.follow("More about these rules").rows()[1:]}
        other = pair.lab.other(gateway)
        assert {(f"{port}/tcp", address(other, "sync0")) for port in (80, 5432)} <= more


def test_port_80_carries_pairing_and_settings(pair: Pair) -> None:
    """Pairing and settings use TCP port 80.

    Page: **Firewall rules**: pairing and settings
    Command: ``flask cluster firewall rules``
    """
    check.let_in(pair, "tcp", 80, ("sync", "backup", "service"))
    check.missed(pair, "backup0", "tcp dport 80", "TCP port 80 (settings and pairing)")


def test_port_873_carries_the_files_of_older_firmware(pair: Pair) -> None:
    """Firmware older than 5.2.03 copies files over TCP port 873.

    Page: **Firewall rules**: files, unencrypted, while SSH can't connect
    Command: ``flask cluster firewall rules``
    """
    check.let_in(pair, "tcp", 873, ("sync", "backup"))
    active, passive = pair.both()
    with check.shut(active, "{ sync0, backup0 }", "tcp dport 22"):
        assert within(60, lambda: passive.call("status")["files"]["way"] == "rsync")
        assert check.copied(pair, "Foyer 5.2.02") == "rsync"
        listening = {line.split()[3] for line in active.namespace.run("ss", "-Hltn", "sport = :873").splitlines()}
    assert within(60, lambda: passive.call("status")["files"]["way"] == "ssh")
    assert listening == {f"{address(active, port)}:873" for port in ("sync0", "backup0")}


def test_port_5432_carries_the_database(pair: Pair) -> None:
    """The database replicates over TCP port 5432.

    Page: **Firewall rules**: database
    Command: ``flask cluster firewall rules``
    """
    check.let_in(pair, "tcp", 5432, ("sync", "backup"))
    check.missed(pair, "sync0", "tcp dport 5432", "TCP port 5432 (database)")


def test_port_5555_carries_heartbeats(pair: Pair) -> None:
    """Heartbeats use UDP port 5555.

    Page: **Firewall rules**: heartbeats
    Command: ``flask cluster firewall rules``
    """
    check.let_in(pair, "udp", 5555, ("sync", "backup", "service"))
    check.missed(pair, "lan0", "udp dport 5555", "UDP port 5555")


def test_port_22_carries_the_files_of_newer_firmware(pair: Pair) -> None:
    """Firmware 5.2.03 and newer copies files over TCP port 22.

    Page: **Firewall rules**: files, over SSH
    Command: ``flask cluster firewall rules``
    """
    for gateway in reversed(pair.both()):  # the passive one first
        pair.restart(gateway, **version(SINCE))
        pair.both()
    check.let_in(pair, "tcp", 22, ("sync", "backup"))
    assert check.copied(pair, "Foyer 5.2.03") == "ssh"
    check.missed(pair, "sync0", "tcp dport 22", "TCP port 22 (files)")


def test_the_needed_rules_are_shown_among_the_existing_ones(pair: Pair) -> None:
    """The needed rules are shown among the firewall's existing ones.

    Page: **Firewall rules**, to add to your firewall
    Command: ``flask cluster firewall rules --format nft``
    """
    default = {("icmp", "–"), ("tcp", "80"), ("tcp", "443"), ("udp", "53"), ("udp", "1812")}
    added = {"before 5.2.03": ("873", "22"), "5.2.03 and later": ("22",)}
    for part in pair.forming.rules.all("details"):
        title = next(part.all("summary")).text
        own = next(ports for heading, ports in added.items() if heading in title)
        cells = [[cell.text for cell in row.all("td")] for row in part.all("tr")][1:]
        assert {(row[1], row[2]) for row in cells if "not added yet" not in row[4]} == default
        new = {(row[1], row[2]) for row in cells if "not added yet" in row[4]}
        assert new == {("tcp", "80"), *(("tcp", port) for port in own), ("tcp", "5432"), ("udp", "5555")}
        added = {heading: ports for heading, ports in added.items() if heading not in title}
    assert not added


def test_each_rule_admits_one_address_of_the_peer(pair: Pair) -> None:
    """Each rule admits one address of the peer. A rule for a range gets a warning.

    Page: **Firewall rules**: each rule names one source address
    Command: ``flask cluster firewall check``
    """
    active, passive = pair.both()
    for gateway, other in ((active, passive), (passive, active)):
        known = {f"{address(other, port)}/32" for port in ENDS.values()}
        rules = [row for row in pair.open(gateway, FIREWALL).rows() if len(row) > 4 and row[4].startswith("Cluster:")]
        sources = {row[3] for row in rules}
        assert sources == known
    warning = "Open to a whole address range: 5432/tcp (database)"
    assert warning not in pair.open(active, f"{CLUSTER}firewall").text
    pair.open(active, FIREWALL).press(
        "Add the rule", action="allow", protocol="tcp", port="5432", source="10.99.0.0/24", note="too wide"
    )
    page = pair.open(active, FIREWALL)
    assert "10.99.0.0/24 name one address" in {row[3] for row in page.rows() if len(row) > 4}
    wait_until(lambda: warning in pair.open(active, f"{CLUSTER}firewall").text)
    page.press("Delete the rule “too wide”")
    wait_until(lambda: warning not in pair.open(active, f"{CLUSTER}firewall").text)


# Settings


def test_one_checkbox_turns_clustering_on_and_off(pair: Pair) -> None:
    """The settings are entered once, and one checkbox turns clustering on or off.

    Page: **Create a cluster**
    Command: ``flask cluster create``
    """
    typed = {each["name"] for each in pair.forming.closed.all("input", "select") if each["name"]}
    assert not {field for field in typed if field.startswith(("vip", "heartbeat"))}, "the settings are entered once"
    for gateway in pair.both():
        page = pair.open(gateway)
        (tick,) = [each for each in page.all("input") if each["name"] == "enabled"]
        assert "checked" in tick.attributes
        confirmation = page.press("Save", enabled=False)
        assert confirmation.url.endswith("/leave")
        assert "Leave the cluster?" in confirmation.text
    pair.both()


def test_the_network_menu_leads_to_the_cluster_page(pair: Pair) -> None:
    """The cluster page is in the firmware's *Network* menu.

    Page: ``/network/cluster/``
    Command: ``flask cluster status``
    """
    for visitor in (*pair.visitors.values(), Visitor(pair.lab.client, VIRTUAL_IP)):
        page = visitor.open("/")
        (group,) = [each for each in page.all("div") if [heading.text for heading in each.all("h2")] == ["Network"]]
        assert "Cluster settings" in [each.text for each in group.all("a")]
        page = page.follow("Cluster settings")
        assert page.url.endswith(CLUSTER)
        assert "Network / Cluster settings" in page.text


def test_the_settings_have_three_groups(pair: Pair) -> None:
    """The settings have three groups: virtual IPs, links and own addresses.

    Page: **Settings**
    Command: ``flask cluster settings``
    """
    for gateway in pair.both():
        titles = [each.text for each in pair.open(gateway).all("h2", "legend")]
        places = [titles.index(title) for title in ("Virtual IPs", "Synchronisation IP", "Network interface")]
        assert places == sorted(places)


def test_the_virtual_ip_follows_the_active_role(pair: Pair) -> None:
    """The virtual IP follows the active role. The form suggests the administrator's network for it.

    Page: **Settings**, *Virtual IP*
    Command: ``flask cluster create --virtual-ip 10.0.0.100/24@eth0``
    """
    offered = pair.forming.offered
    assert offered.value("vip0-port") == "lan0"
    assert "because you reached this page at 10.0.0.1" in offered.text
    admin = Visitor(pair.lab.client, VIRTUAL_IP)
    for look in (pair.both, pair.fail_over):
        active, passive = look()
        assert active.holds(VIRTUAL_IP)
        assert not passive.holds(VIRTUAL_IP)
        assert f"Served by {name(active)}" in admin.open("/").text


def test_a_virtual_ip_needs_a_prefix_and_an_interface(pair: Pair) -> None:
    """A virtual IP needs an address, a prefix length and an interface.

    Page: **Settings**, *IP / prefix* and *Interface*
    Command: ``flask cluster settings --set virtual_ip.1=10.0.0.100/24@eth0``
    """
    active, passive = pair.both()
    for wrong, expected in (("10.0.0.101", "prefix"), ("10.5.0.100/16", "is not in a subnet")):
        page = pair.open(active).press("Save", vip0_address=wrong)
        assert page.status == 422
        assert expected in page.text
        assert page.value("vip0-address") == wrong
    assert "lan0" in page.offered("vip0-port")
    assert page.press("Save", vip0_address=f"{VIRTUAL_IP}/24", vip0_port="").status == 422
    pair.save(active, vip0_address="10.0.0.101/24")
    try:
        wait_until(lambda: "10.0.0.101/32" in on_port(active, "lan0"))
        assert not active.holds(VIRTUAL_IP)
        assert not passive.holds("10.0.0.101")
    finally:
        pair.save(passive, vip0_address=f"{VIRTUAL_IP}/24")
    wait_until(lambda: f"{VIRTUAL_IP}/32" in on_port(active, "lan0"))


def test_a_pair_can_have_two_virtual_ips(pair: Pair) -> None:
    """A pair can have two virtual IPs.

    Page: **Settings**, *Second virtual IP*
    Command: ``flask cluster settings --set virtual_ip.2=10.0.1.100/24@eth0``
    """
    active, passive = pair.both()
    assert pair.open(active).value("vip1-address") == ""
    pair.save(active, vip1_address=f"{SECOND_IP}/16", vip1_port="lan1", vip1_off_subnet=True)
    wait_until(lambda: f"{SECOND_IP}/16" in on_port(active, "lan1"))
    assert f"{VIRTUAL_IP}/32" in on_port(active, "lan0"), "the first one stays"
    assert not passive.holds(SECOND_IP)
    pair.lab.client.run("ping", "-c", "1", "-w", "10", SECOND_IP)


def test_both_ends_of_the_sync_link_are_settings(pair: Pair) -> None:
    """Both ends of the sync link are settings.

    Page: **Settings**, *Synchronisation IP*
    Command: ``flask cluster create --sync 192.168.254.1/30@eth1``
    """
    for gateway in pair.both():
        page = pair.open(gateway)
        other = pair.lab.other(gateway)
        assert (page.value("sync-mine-port"), page.value("sync-other-port")) == ("sync0", "sync0")
        assert page.value("sync-mine-address") == gateway.address("sync0")
        assert page.value("sync-other-address") == other.address("sync0")
        ends = f"{address(gateway, 'sync0')} ↔ {address(other, 'sync0')}"
        wait_until(lambda: [f"Sync link {ends}", "✓ up"] in [row[:2] for row in pair.open(gateway).rows()])  # noqa: B023


def test_the_sync_link_works_without_the_lan(pair: Pair) -> None:
    """The sync link can have a cable of its own, and then works without the LAN.

    Page: **Status** shows this port as the *sync link*
    Command: ``flask cluster status``
    """
    active, passive = pair.both()
    for gateway in (active, passive):
        assert {address for address in on_port(gateway, "sync0") if not address.startswith("fe80")} == {
            gateway.address("sync0")
        }
    pair.lab.faults.pull(passive, "lan")
    try:
        expected = {"sync": "up", "backup": "up", "service": "down"}
        wait_until(lambda: check.states(active) == expected, lambda: str(check.states(active)))
        with connect(active) as connection:
            wait_until(lambda: active.call("status")["data"]["synchronous"])
            number = sell(connection)
        assert number in vouchers(passive), "confirmed by both, without the guests' network"
    finally:
        pair.lab.faults.plug(passive, "lan")
    assert pair.both() == (active, passive)


def last_host(gateway: Gateway) -> str:
    """Return from where it has looked at the other's files last; a look that had begun may end after the cut."""
    return str(gateway.call("status")["files"]["trees"][0]["last"]["host"])


def test_data_moves_to_the_backup_link_when_the_sync_link_fails(pair: Pair) -> None:
    """Rows and files travel over the sync link, or over the backup link if that fails.

    Page: **Settings**, *Backup link*
    Command: ``flask cluster create --backup 172.31.0.1/30@eth2``
    """
    active, passive = pair.both()
    try:
        for link in ("sync0", "backup0"):
            if link == "backup0":
                pair.lab.faults.pull(passive, "sync")
            source = {address(passive, link)}
            wait_until(lambda: check.followers(active) == source, lambda: str(check.followers(active)))  # noqa: B023
            pair.settle()
            check.copied(pair, f"Foyer over {link}")
            wait_until(lambda: last_host(passive) == address(active, link), lambda: last_host(passive))  # noqa: B023
    finally:
        pair.lab.faults.plug(passive, "sync")
    assert pair.both() == (active, passive), "nothing moved because of it"


def test_a_link_needs_an_address_that_the_gateway_already_has(pair: Pair) -> None:
    """A link can only use an address that the gateway already has.

    Page: A link to your network page
    Command: ``flask cluster preflight``
    """
    page, answer = pair.forming.bare
    assert "No address yet: backup0" in page.text
    assert page.follow("Assign one in Network settings").url.endswith(SETTINGS)
    assert answer.status == 422
    assert "Gateway A does not have the address 10.98.0.1 on backup0. Configure it in Network settings" in answer.text
    assert "No address yet: lan1." in pair.forming.offered.text
    for gateway in pair.both():
        assert pair.open(gateway, SETTINGS).value("addresses-backup0") == gateway.address("backup0")
        assert gateway.address("backup0") in on_port(gateway, "backup0")


def test_networks_and_routes_apply_to_both_gateways(pair: Pair) -> None:
    """Networks and routes are entered once, and apply to both gateways.

    Page: **Settings**, *Network interface*
    Command: ``flask cluster network interfaces``
    """
    active, passive = pair.both()
    typed = {"network_address": f"{GUESTS}/16", "network_port": "lan1"}
    page = pair.open(passive, NETWORKS).press("Add", "/add/network", **typed)
    assert page.status == 200, page.text
    page = page.press("Add", "/add/route", route_destination="10.77.0.0/16", route_via="10.6.0.9")
    assert page.status == 200, page.text
    keep(page)
    wait_until(lambda: f"{GUESTS}/16" in on_port(active, "lan1"))
    wait_until(lambda: "10.77.0.0/16 via 10.6.0.9" in active.namespace.run("ip", "route"))
    for gateway in (active, passive):
        text = pair.open(gateway, NETWORKS).text
        assert f"{GUESTS}/16" in text
        assert "10.77.0.0/16" in text
    assert active.call("settings")["settings"] == passive.call("settings")["settings"]


@pytest.fixture(scope="module")
def provider(pair: Pair) -> Iterator[Concentrator]:
    with Concentrator(pair.lab, {USER: PASSWORD}).running() as provider:
        yield provider


def test_both_gateways_know_each_alias_and_pppoe_account(pair: Pair, provider: Concentrator) -> None:
    """Both gateways know each IP alias and each PPPoE account.

    Page: **IP aliases and networks**, PPPoE
    Command: ``flask cluster network list``, ``flask cluster pppoe list``
    """
    active, passive = pair.both()
    page = pair.open(active, NETWORKS).press("Add", "/add/alias", alias_address=ALIAS, alias_port="lan0")
    assert page.status == 200, page.text
    keep(page)
    page = pair.open(passive, PPPOE).press("Add", name="fibre", port="lan1", user=USER, password=PASSWORD)
    assert page.status == 200, page.text
    keep(page)
    for gateway in (active, passive):
        assert f"{ALIAS}/32" in pair.open(gateway, NETWORKS).text
        assert f"{USER} on lan1" in pair.open(gateway, PPPOE).text


def test_only_the_active_gateway_holds_aliases_and_dials(pair: Pair, provider: Concentrator) -> None:
    """Only the active gateway holds the aliases and dials.

    Page: **Status**
    Command: ``flask cluster status``
    """
    for look in (pair.both, pair.fail_over):
        active, passive = look()
        wait_until(lambda: active.holds(ALIAS) and check.dialled(active))  # noqa: B023
        assert not passive.holds(ALIAS)
        assert not check.dialled(passive)


def test_the_peers_own_addresses_are_set_on_the_same_page(pair: Pair) -> None:
    """The peer's own addresses are set on the same page, for each interface in use.

    Page: **Settings**, *Network interface*
    Command: ``flask cluster network set-interface``
    """
    active, passive = pair.both()
    page = pair.open(active)
    assert page.value("interfaces-0-port") == "lan0", "it has an address here already"
    assert address(active, "lan0") in page.value("interfaces-0-mine")
    page = pair.save(active, interfaces_0_other="\n".join([*passive.addresses["lan0"], "10.0.0.22/24"]))
    assert f"lan0: {name(passive)} has" in page.text
    assert "10.0.0.22/24" in on_port(passive, "lan0")
    assert not active.holds("10.0.0.22")
    page = pair.open(passive, SETTINGS)
    assert "10.0.0.22/24" in page.value("addresses-lan0")
    assert "Set on Cluster settings , for both gateways." in page.text


def test_a_button_fetches_the_peers_addresses_by_interface_name(pair: Pair) -> None:
    """A button fetches the peer's addresses. It matches interfaces by name.

    Page: **Settings**, the button *Fetch own addresses of …*
    Command: ``flask cluster network fetch-interfaces``
    """
    active, passive = pair.both()
    ports = ((active, "dmz0", "192.0.2.1/28"), (passive, "dmz1", "192.0.2.2/28"))
    for gateway, port, own in ports:
        gateway.namespace.ip(
            f"link add {port} type veth peer name far0",
            "link set far0 up",
            f"link set {port} up",
            f"addr add {own} dev {port}",
        )
    try:
        button = f"Fetch own addresses of {name(passive)}"
        page = pair.open(active)
        assert any(each.text == button and list(each.all("svg")) for each in page.all("button")), "an icon"
        row = next(row for row in range(9) if page.value(f"interfaces-{row}-port") == "lan0")
        page = page.press(button, **{f"interfaces-{row}-other": ""})
        assert "Filled in:" in page.text
        assert "Nothing is saved yet." in page.text
        filled = {page.value(f"interfaces-{row}-port"): page.value(f"interfaces-{row}-other") for row in range(2)}
        assert set(filled["lan0"].split()) == {address for address in on_port(passive, "lan0") if "fe80" not in address}
        assert filled["dmz0"] == ""
        assert "dmz0 is only on this gateway." in page.text
        assert "dmz1 is only on the other gateway, or has no address here." in page.text
    finally:
        for gateway, port, _own in ports:
            gateway.namespace.ip(f"link del {port}")


# Shared and local data


def test_a_page_lists_how_each_table_is_replicated(pair: Pair) -> None:
    """A page lists how each table is replicated.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    active, passive = pair.both()
    for gateway, summary in (
        (active, "Every write is confirmed by both gateways."),
        (passive, f"This gateway replicates from {name(active)}"),
    ):
        wait_until(lambda: summary in pair.open(gateway).text, lambda: pair.open(gateway).text)  # noqa: B023
    with connect(active) as connection:
        rows = connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
    for gateway in (active, passive):
        page = pair.open(gateway, f"{CLUSTER}quarantine").follow("What is shared")
        assert {table for (table,) in rows} <= {each.text for each in page.all("h2")}


def test_a_table_is_replicated_unless_it_is_local(pair: Pair) -> None:
    """A table is replicated unless it is one of the local kinds below.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    active, passive = pair.both()
    all_fields = fields(active)
    shared = {field.table: field for field in all_fields if field.kind in ("shared", "bulk")}
    assert {field.table for field in all_fields} - set(shared) == LOCAL
    for field in shared.values():
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            field.change(passive)
        value = field.change(active)
        wait_until(lambda: field.read(passive) == value, lambda: f"{field} does not come")  # noqa: B023
    page = pair.open(passive, "/vouchers").press("Create vouchers", count="1", note="here")
    assert "This was not saved" in page.text
    assert "here" not in {row[4] for row in pair.open(active, "/vouchers").rows()[1:]}
    check.copied(pair, "Foyer for both")


@pytest.mark.parametrize("reading", first_and_thorough("wan", "lan"))
def test_one_kind_of_interface_stays_local(pair: Pair, reading: str) -> None:
    """One kind of interface stays local. Virtual IPs and aliases never do.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    if reading == "lan":
        check.with_the_other_reading(pair)
    active, passive = pair.both()
    both = "lan" if reading == "wan" else "wan"
    for kind in (both, "virtual", "alias"):
        noted = f"{kind} of both"
        assert "Saved." in pair.open(active, f"{PLAN}/{kind}/1").press("Save", note=noted).text
        wait_until(lambda: pair.open(passive, f"{PLAN}/{kind}/1").value("note") == noted)  # noqa: B023
        refused = pair.open(passive, f"{PLAN}/{kind}/1").press("Save", note="of the passive alone")
        assert "This was not saved" in refused.text
        assert pair.open(active, f"{PLAN}/{kind}/1").value("note") == noted
    notes = [{"note": "of the active"}, {"note": "of the passive"}]
    check.keeps_its_own(pair, f"{PLAN}/{reading}/1", "interface", notes)
    own = [{"addresses-lan1": "203.0.113.1/28"}, {"addresses-lan1": "203.0.113.2/28"}]
    check.keeps_its_own(pair, SETTINGS, "", own, button="Save and apply")
    for gateway, typed in zip((active, passive), own, strict=True):
        wait_until(lambda: typed["addresses-lan1"] in on_port(gateway, "lan1"))  # noqa: B023
    assert own[0]["addresses-lan1"] not in on_port(passive, "lan1")
    assert own[1]["addresses-lan1"] not in on_port(active, "lan1")


def test_each_gateway_keeps_its_language(pair: Pair) -> None:
    """Each gateway keeps its own language.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    chosen = [
        {"interface": "de", "date_format": "2026-12-31", "time_zone": "Europe/Berlin"},
        {"interface": "fr", "date_format": "31/12/2026", "time_zone": "Europe/Paris"},
    ]
    try:
        check.keeps_its_own(pair, LANGUAGE, "language", chosen)
        active, passive = pair.both()
        assert "Cluster-Einstellungen" in pair.open(active).text
        assert "Paramètres du cluster" in pair.open(passive).text
    finally:  # The other tests of this pair press English buttons.
        for gateway in pair.lab.gateways:
            pair.open(gateway, LANGUAGE).press("Save", interface="en")


def test_each_gateway_keeps_its_licence(pair: Pair) -> None:
    """Each gateway keeps its own licence.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    assert [row[1] for row in rows(pair.lab.a, "licence")] != [row[1] for row in rows(pair.lab.b, "licence")], "serials"
    check.keeps_its_own(pair, "/system/licence", "licence", [{"key": "-".join([5 * digit] * 5)} for digit in "AB"])
    check.never_sent(pair, "licence.key")


def test_each_gateway_keeps_its_performance_settings(pair: Pair) -> None:
    """Each gateway keeps its own performance settings.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    check.keeps_its_own(
        pair,
        "/system/performance",
        "performance",
        [{"connections": "20000", "guest_mbit": "20"}, {"connections": "30000", "guest_mbit": "30"}],
    )


def test_each_gateway_keeps_its_certificates(pair: Pair) -> None:
    """Each gateway keeps its own TLS certificates.

    Page: **What is shared**. Key files aren't copied either.
    Command: ``flask cluster coverage``
    """
    active, passive = pair.both()
    for gateway, other in ((active, passive), (passive, active)):
        before = rows(other, "certificate"), pair.open(other, CERTIFICATES).text, shown(pair)
        with connect(gateway) as connection:
            connection.execute("UPDATE certificate SET fingerprint = md5(fingerprint)")
        assert install(pair, gateway) in pair.open(gateway, CERTIFICATES).text.replace(":", "").lower()
        pair.settle()
        assert (rows(other, "certificate"), pair.open(other, CERTIFICATES).text, shown(pair)) == before
    check.never_sent(pair, "server.pem")


@pytest.fixture(scope="module")
def renewal(pair: Pair) -> Renewal:
    return renew(pair)


def test_a_renewal_begins_on_the_passive_gateway(renewal: Renewal) -> None:
    """A renewal begins with the passive gateway, which serves its new certificate after a reboot.

    Page: **Certificates and upgrades**
    Command: ``flask cluster renewal begin certificate``
    """
    assert renewal.installed == renewal.old, "in force after the reboot only"
    assert renewal.rebooted == {**renewal.old, renewal.first.name: renewal.new[renewal.first.name]}
    assert renewal.active[0] is renewal.second, "the cluster is running"


def test_a_renewal_fails_over_only_to_the_new_certificate(renewal: Renewal) -> None:
    """The failover is offered only when that gateway serves the new certificate.

    Page: **Certificates and upgrades**
    Command: ``flask cluster failover``
    """
    assert (renewal.too_early, renewal.offered) == (False, True)
    assert renewal.active[1] is renewal.first
    assert all(valid for _, valid in renewal.guests)
    at_the_virtual_ip = list(dict.fromkeys(fingerprint for fingerprint, _ in renewal.guests))
    assert at_the_virtual_ip == [renewal.old[renewal.second.name], renewal.new[renewal.first.name]]


def test_a_renewal_ends_on_the_formerly_active_gateway(renewal: Renewal) -> None:
    """The formerly active gateway gets its certificate last.

    Page: **Certificates and upgrades**
    Command: ``flask cluster renewal status``
    """
    assert renewal.active[2] is renewal.first, "it stays where it is"
    assert renewal.done == renewal.new
    assert set(renewal.new.values()).isdisjoint(renewal.old.values())
    assert "Done: both gateways serve their new certificates." in renewal.said


def test_each_gateway_keeps_its_firewall_rules(pair: Pair) -> None:
    """Each gateway keeps its own firewall rules.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    active, passive = pair.both()
    for gateway, other, port in ((active, passive, "8001"), (passive, active, "8002")):
        before = rows(other, "firewall_rule"), pair.open(other, FIREWALL).text, kernel_rules(other)
        page = pair.open(gateway, FIREWALL).press(
            "Add the rule", action="allow", protocol="tcp", port=port, source="10.0.0.9", note=f"mine {port}"
        )
        assert "The rule is added." in page.text
        assert f"mine {port}" in page.text
        wait_until(lambda: f"dport {port} accept" in kernel_rules(gateway))  # noqa: B023
        pair.settle()
        assert (rows(other, "firewall_rule"), pair.open(other, FIREWALL).text, kernel_rules(other)) == before


def test_each_gateway_keeps_its_backups(pair: Pair) -> None:
    """Each gateway keeps its own backups and their schedule.

    Page: **What is shared**
    Command: ``flask cluster coverage``
    """
    settings = [{"hour": "1", "keep": "5"}, {"hour": "2", "keep": "9"}]
    check.keeps_its_own(pair, "/system/backup", "backup_settings", settings)
    active, passive = pair.both()
    for gateway, other in ((active, passive), (passive, active)):
        before = rows(other, "backup"), check.backups(other), pair.open(other, "/system/backup").text
        page = pair.open(gateway, "/system/backup").press("Back up now")
        (made,) = check.backups(gateway)
        assert f"{made} is made." in page.text
        pair.settle()
        assert (rows(other, "backup"), check.backups(other), pair.open(other, "/system/backup").text) == before
    check.never_sent(pair, "backup/today.json")
