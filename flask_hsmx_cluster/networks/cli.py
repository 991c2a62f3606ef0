"""``flask cluster network``: networks, IP aliases, routes, and the gateways' own addresses."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import IO, TypeVar

import click

from ..cli.base import call
from ..core.cli.base import (
    Section,
    echo,
    group,
    print_finding,
    print_json,
    subcommand,
)
from ..errors import ChecksFailed, Finding, RequestRefused, cause_of
from ..interfaces import edit as interfaces_edit
from ..settings import parsing
from ..settings.cli import confirm_option, save_change
from ..settings.cli_saving import (
    in_force,
    print_unconfirmed,
    propose,
    save,
)
from ..text.status import unprobed
from ..translate import gettext as _
from ..translate import ngettext
from . import alias_import, edit
from . import text as advertising
from .config import ADVERTISE

T = TypeVar("T")
#: Indents a line of the list that continues the entry above it.
_BELOW = " " * 9


@group("network", Section.CONFIGURE, order=20)
def network() -> None:
    """Manage networks, IP aliases and routes.

    They are configured on the active gateway only. These commands also manage each gateway's own addresses.
    """


#: A shell splits ``10.0.0.7 255.255.255.0``: the arguments are put together again.
_more = click.argument("more", nargs=-1, metavar="")


@subcommand(network)
@click.option("--filter", "text", default="", help="List only entries that contain this text.")
def _list(text: str, as_json: bool) -> None:
    """List networks, aliases and routes."""
    found = edit.entries(in_force()["settings"], text)
    if as_json:
        return print_json({"entries": [vars(entry) for entry in found]})
    advertises = any(entry.advertise for entry in found)
    sent = {row["port"]: row for row in call("status")["router_advertisements"]} if advertises else {}
    for entry in found:
        _print_entry(entry)
        if entry.advertise:
            state = advertising.state(sent.get(entry.port))
            kind = advertising.kind(entry.advertise)
            echo(_BELOW + _("router advertisements: %(kind)s; %(state)s", kind=kind, state=state))
    if not found:
        echo(_("No entries."))
    return None


@subcommand(network)
@click.argument("address", metavar="ADDRESS/PREFIX")
@click.argument("port", default="", metavar="INTERFACE")
@_more
@click.option("--name", default="", help="A name for the network.")
@click.option("--advertise", type=click.Choice(ADVERTISE[1:]), help="Send router advertisements (IPv6).")
@click.option("--dns", default="", metavar="ADDRESS", help="DNS server to advertise.")
def add(
    address: str, port: str, more: tuple[str, ...], name: str, advertise: str | None, dns: str, as_json: bool
) -> None:
    """Add a guest network.

    ADDRESS is the gateway's address in it. INTERFACE must have the same name on both gateways.
    """
    address, port = _address_and_port(address, port, *more)
    row = _typed("networks.address", lambda: edit.network(address, port, name, advertise or "", dns, _ports()))
    save_change(lambda settings: edit.added(settings, "networks", [row]), as_json)


@subcommand(network)
@click.argument("address")
@click.argument("kind", type=click.Choice([*ADVERTISE[1:], "none"]))
@click.option("--dns", default="", metavar="ADDRESS", help="DNS server to advertise.")
def advertise(address: str, kind: str, dns: str, as_json: bool) -> None:
    """Set a network's IPv6 router advertisements.

    ADDRESS is the gateway's address in the network. slaac: guests configure their own addresses. stateless-dhcp: like
    slaac, with other settings from DHCPv6. dhcp: guests get their addresses from DHCPv6.
    """
    word = "" if kind == "none" else kind
    save_change(
        lambda settings: _typed("networks.advertise", lambda: edit.with_advertisements(settings, address, word, dns)),
        as_json,
    )


@subcommand(network)
@click.argument("address", metavar="ADDRESS[/PREFIX]")
@click.argument("port", default="", metavar="INTERFACE")
@_more
@click.option("--note", default="", help="A note on the alias.")
def add_alias(address: str, port: str, more: tuple[str, ...], note: str, as_json: bool) -> None:
    """Add an IP alias.

    ADDRESS is an additional address of the active gateway on INTERFACE, or a range such as 10.0.0.7-9.
    """
    address, port = _address_and_port(address, port, *more)
    rows = _typed("aliases.address", lambda: edit.aliases(parsing.parse_address(address), port, note, _ports()))
    save_change(lambda settings: edit.added(settings, "aliases", rows), as_json)


@subcommand(network)
@click.argument("file", type=click.File("rb"))
@click.option("--port", default="", help="Interface for lines that do not name one.")
@click.option("--dry-run", is_flag=True, help="Show what would be added, and change nothing.")
@confirm_option
def import_aliases(file: IO[bytes], port: str, dry_run: bool, confirm_within: int | None, as_json: bool) -> None:
    """Add IP aliases from a file.

    Each line is ADDRESS[-LAST][/PREFIX][@INTERFACE] and an optional note. A netmask can replace the prefix. FILE can
    also be a CSV table with a header (address, netmask, interface, note), or - for standard input.
    """
    answer = alias_import.add(call, _text(file), port, dry_run, confirm_within)
    if as_json:
        return print_json(answer)
    if dry_run:
        echo(ngettext("1 IP alias would be added:", "%(n)s IP aliases would be added:", len(answer["aliases"])))
        for entry in edit.entries(answer):
            _print_entry(entry)
    else:
        echo(_("Saved as revision %(n)s.", n=answer["revision"]))
        echo(ngettext("1 IP alias was added.", "%(n)s IP aliases were added.", len(answer["aliases"])))
        if not answer["delivered"] and len(in_force()["settings"]["nodes"]) > 1:
            echo(_("The other gateway is not reachable. It receives the change when it is back."))
        print_unconfirmed(answer.get("unconfirmed"))
        if answer["unprobed"]:
            echo(unprobed(answer["unprobed"]))
    for text in answer["left_out"]:
        echo(f"  ! {text}", err=True)
    for finding in answer["findings"]:
        print_finding(Finding(**finding), err=True)
    return None


@subcommand(network)
@click.argument("destination", metavar="NETWORK/PREFIX")
@click.argument("via", metavar="ROUTER")
@_more
@click.option("--port", default="", help="Interface of the router's network, if it is ambiguous.")
def add_route(destination: str, via: str, more: tuple[str, ...], port: str, as_json: bool) -> None:
    """Add a route.

    ROUTER must be in one of the shared networks.
    """
    words = [destination, via, *more]
    target = " ".join(words[:-1]).removesuffix(" via")
    router = words[-1]
    row = _typed("routes.destination", lambda: edit.route(target, router, port, _ports()))
    save_change(lambda settings: edit.added(settings, "routes", [row]), as_json)


@subcommand(network)
@click.argument("names", nargs=-1, required=True, metavar="ADDRESS|NETWORK/PREFIX...")
def remove(names: tuple[str, ...], as_json: bool) -> None:
    """Remove networks, IP aliases or routes.

    Name networks and aliases by their address, and routes by their destination. Whole lines of `network list` are
    accepted too. Use - to read them from standard input.
    """
    if names == ("-",):
        names = tuple(
            line
            for line in _text(sys.stdin.buffer).splitlines()
            if not line.startswith(_BELOW) or parsing.address_in(parsing.tidy(line).partition(" ")[0])
        )
    save_change(lambda settings: edit.removed(settings, names), as_json)


@subcommand(network)
def interfaces(as_json: bool) -> None:
    """Show both gateways' own addresses.

    Compares the settings with the addresses that the gateways currently have.
    """
    report = interfaces_edit.report(in_force(), call("ports")["ports"], *interfaces_edit.ask_peer_ports(call))
    if as_json:
        return print_json(report)
    for row in report["interfaces"]:
        echo(f"{row['port']:15} {', '.join(row['mine']) or '–':40} {', '.join(row['other']) or '–'}")
    for result in report["read_back"]:
        echo(f"{'✓' if result['ok'] else '✕'} {result['port']}: {result['gateway']} {result['text']}.")
    for text in report["unmatched"]:
        echo(f"! {text}")
    if error := report["unanswered"]:
        echo(f"! {error['message']} {error['remedy']}")
    return None


@subcommand(network)
@click.argument("port", metavar="INTERFACE")
@click.argument("gateway")
@click.argument("addresses", nargs=-1, metavar="[ADDRESS/PREFIX...]")
@click.option(
    "--apart/--together",
    default=None,
    help="Allow the two gateways' addresses to be in different subnets, or require one subnet.",
)
def set_interface(port: str, gateway: str, addresses: tuple[str, ...], apart: bool | None, as_json: bool) -> None:
    """Set a gateway's own addresses.

    Without addresses, the GATEWAY's own network configuration manages INTERFACE.
    """
    read = _typed(f"interfaces.{port}", lambda: {"addresses": interfaces_edit.addresses(" ".join(addresses))})
    held = in_force()
    node_id = next((node["node_id"] for node in held["settings"]["nodes"] if node["name"] == gateway), None)
    if node_id is None:
        names = ", ".join(node["name"] for node in held["settings"]["nodes"])
        raise ChecksFailed(
            [
                Finding(
                    "malformed",
                    _("No gateway is called %(name)s.", name=gateway),
                    _("Use one of these names: %(names)s.", names=names),
                )
            ]
        )
    port = parsing.port(port, _ports())
    wanted = interfaces_edit.with_addresses(held["settings"], port, {node_id: read["addresses"]}, apart)
    save(held, wanted, as_json)


@subcommand(network)
def fetch_interfaces(as_json: bool) -> None:
    """Import the other gateway's addresses.

    Copies its current addresses into the settings, for interfaces that have the same name on both gateways.
    """
    held = in_force()
    (peer_ports, error) = interfaces_edit.ask_peer_ports(call)
    if error is not None:
        raise error
    report = interfaces_edit.report(held, call("ports")["ports"], peer_ports)
    peer_id = next(node["node_id"] for node in held["settings"]["nodes"] if node["node_id"] != held["node_id"])
    wanted = held["settings"]
    filled = {}
    for row in report["interfaces"]:
        if not row["other"] and (found := report["fetched"].get(row["port"])):
            filled[row["port"]] = found
            both = {held["node_id"]: list(row["mine"]), peer_id: found}
            wanted = interfaces_edit.with_addresses(wanted, row["port"], both)
    if not as_json:
        for text in report["unmatched"]:
            echo(f"! {text}")
    if not filled:
        return (
            print_json({"filled": {}, "unmatched": report["unmatched"]}) if as_json else echo(_("Nothing to fill in."))
        )
    if as_json:
        answer = propose(held, wanted)
        return print_json({**answer, "filled": filled, "unmatched": report["unmatched"]})
    return save(held, wanted, as_json)


def _print_entry(entry: edit.Entry) -> None:
    echo(f"{edit.kind(entry.key):8} {entry.address:28} {entry.port:15} {entry.remark}".rstrip())


def _ports() -> set[str]:
    return {port["name"] for port in call("ports")["ports"]}


def _address_and_port(*arguments: str) -> tuple[str, str]:
    """Split arguments into address and port. The port is empty if the address names it after ``@``."""
    *before, last = [word for word in arguments if word] or [""]
    text = " ".join([*before, last])
    try:
        if parsing.parse_address(text).port:
            return text, ""
    except ValueError:
        return (" ".join(before), last) if before else (last, "")
    raise click.UsageError(_("Missing argument 'INTERFACE'."))


def _text(file: IO[bytes]) -> str:
    try:
        return alias_import.decoded(file.read(alias_import.MAX_FILE + 1))
    except OSError as error:
        raise RequestRefused(
            _("The file cannot be read: %(why)s.", why=cause_of(error)), _("Check the file name and its permissions.")
        ) from None


def _typed(field: str, read: Callable[[], T]) -> T:
    try:
        return read()
    except ValueError as error:
        raise ChecksFailed(
            [Finding("malformed", str(error), _("Run the command with `--help` for the format."), field)]
        ) from None
