"""Addresses, lists and times as people write them: the right value, or a refusal with line and cause."""

import random
from contextlib import suppress

import pytest

from flask_hsmx_cluster.errors import ChecksFailed, RequestRefused
from flask_hsmx_cluster.network import alias_import
from flask_hsmx_cluster.network import edit as networks_edit
from flask_hsmx_cluster.settings import fields, parsing
from flask_hsmx_cluster.settings import interface_edit as interfaces_edit

PORTS = {"lan0", "back0"}


def read(text: str) -> str:
    return "|".join(" ".join(row.values()).strip() for row in alias_import.parse_alias_list(text, "lan0", PORTS).rows)


CLEAR = {
    "10.0.0.7/24 lan0": [
        "10.0.0.7 255.255.255.0",
        "10.0.0.7/255.255.255.0",
        "10.0.0.7 /24",
        "10.0.0.7 / 24",
        "10.0.0.7/24;",
        "\ufeff10.0.0.7\u00a0/24\u200b",
        "10.0.0.7 NETMASK 0xFFFFFF00",
        "10.0.0.7 (255.255.255.0)",
        "10.0.0.7/24 255.255.255.0",
        "IP addresses\n10.0.0.7/24",
        "```csv\n10.0.0.7/24\n```",
        "10.0.0.7 CIDR 24",
        "10.0.0.7 prefix length 24",
        "10.0.0.7 subnet 255.255.255.0",
        "Aliases in 10.0.0.0/24\nAlias IP;Note\n10.0.0.7/24;",
        "IP/Netmask\n10.0.0.7/24",
        "IP Subnet mask\n10.0.0.7 255.255.255.0",
        "Hotel Astoria 2026\n\n10.0.0.7/24",
        "IP;Len\n10.0.0.7;24",
        "Adresse IP;Masque\n10.0.0.7;255.255.255.0",
        "IP-adres;Masker\n10.0.0.7;24",
        "Aliases of lan0\n10.0.0.7/24",
        "IP;Subnet;Note\n10.0.0.7;255.255.255.0;",
        "IP;Mask;Gateway;Old\n10.0.0.7;24;10.0.0.254;10.9.0.8",
        "Stand 12/2026\nIP;Note\n10.0.0.7/24;",
    ],
    "10.0.0.7/24 back0 mail, old": [
        "10.0.0.7/24 @back0 mail, old",
        "10.0.0.7 @ BACK0 /24 mail, old",
        "10.0.0.7/24\t@back0 mail, old",
        "10.0.0.7\t255.255.255.0\tback0\tmail, old",
        "10.0.0.7;mail, old;back0;255.255.255.0",
        '"10.0.0.7/24","back0","mail, old"',
        "alias    10.0.0.7/24   back0    mail, old",
        'sep=,\rAliases,,\r,,\rNOTE ,Interface,Prefix,IP Address\r"mail,\nold", back0,24.0,10.0.0.7,\r,,',
        "#;IPv4;Subnet mask;Port;Name;Comment\n1;10.0.0.7;255.255.255.0;back0;mail, old;checked",
        "IP Address  Netmask  Interface  Note\n10.0.0.7  255.255.255.0  back0  mail, old",
        "IP-Adresse;Schnittstelle;Bemerkung\n10.0.0.7/24;back0;mail, old",
        "| IP | port | note |\n| --- | --- | --- |\n| 10.0.0.7/24 | back0 | mail, old |",
    ],
    "10.0.0.7/24 lan0|10.0.0.8/24 lan0": [
        "10.0.0.7-8/24",
        "10.0.0.7/24 – 10.0.0.8/24",
        "10.0.0.7..8 255.255.255.0",
        "10.0.0.7 to 10.0.0.8 /24",
        "10.0.0.7 to 8 /24",
        "10.0.0.7-8 mask255.255.255.0",
        "IP from;IP to;Mask\n10.0.0.7;10.0.0.8;24",
        "Start;Stop;Mask\n10.0.0.7;10.0.0.8;24",
        "Starting IP;Ending IP;Mask\n10.0.0.7;10.0.0.8;24",
        "IP von;IP bis;Maske\n10.0.0.7;10.0.0.8;24",
        "10.0.0.7 - 8 255.255.255.0",
        "From;To;Mask\n10.0.0.7;10.0.0.8;24",
        "ip,mask\n10.0.0.7,24\n\ufeffmask;ip\n24;10.0.0.8",
    ],
    "2001:db8::f/64 lan0|2001:db8::10/64 lan0": ["2001:DB8::F-2001:0DB8::10/64", "[2001:db8::f]..[2001:db8::10] /64"],
    "10.0.0.7/32 back0": ["10.0.0.7 back0", "10.0.0.7 dev back0"],
    "10.0.0.7/32 lan0 NAT for 10.1.0.5": [
        "10.0.0.7 # NAT for 10.1.0.5",
        "10.0.0.7 NAT for 10.1.0.5",
        "ip;note\n10.0.0.7;NAT for 10.1.0.5",
    ],
    "10.0.0.7/32 lan0 #12": ["10.0.0.7 #12", "name;ip\n#12;10.0.0.7"],
    "10.0.0.7/32 lan0 Café": ["10.0.0.7 Cafe\u0301"],
}
UNCLEAR = {
    "second address": [
        "10.0.0.7 10.0.0.8",
        "10.0.0.7;10.0.0.8",
        "10.0.0.7 web 2001:db8::8 mail",
        "10.0.0.7 pool to 10.0.0.20",
        "10.0.0.7 for 10.1.0.5, 10.0.0.8 for 10.1.0.6",
    ],
    "end of a range": ["IP;Secondary IP\n10.0.0.7;10.0.0.9"],
    "prefix length": [
        "10.0.0.7 24",
        "10.0.0.7;24;x",
        "10.0.0.7/",
        "10.0.0.7/33",
        "2001:db8::7 255.255.0.0",
        "ip;Präfix\n10.0.0.7;24",
        "ip;mask\n10.0.0.7;#N/A",
        "10.0.0.7/16 255.255.255.0",
        "10.0.0.7;web;24",
        "10.0.0.7 web / 24",
        "10.0.0.7 subnet 24",
        "10.0.0.7 24bit",
        "10.0.0.7 [24]",
        "ip;note;subnet\n10.0.0.7;x;24",
        "Präfix;ip\n24.0;10.0.0.7",
        "IP;Note;Size\n10.0.0.7;x;24",
        "10.0.0.7;mail;24;x",
        "10.0.0.7 Präfix 24",
        "10.0.0.7 masque 24",
        "10.0.0.7 ∕24",
    ],
    "without a name": ["ip;\n10.0.0.7;10.0.0.9"],
    "is not a netmask": ["10.0.0.7 0.0.0.255", "10.0.0.7 255.0.255.0", "10.0.0.7 255.255.255"],
    "right after the address": ["10.0.0.7 web /24", "10.0.0.7 web @back0", "10.0.0.7 ／24"],
    "is the interface": [
        "10.0.0.7 back0 web",
        "10.0.0.7 web (back0)",
        "10.0.0.7;eth7;web",
        "10.0.0.7 a b @ back0 c",
        "10.0.0.7/24;dmz0;mail",
    ],
    "in a column named": ["ip;x\n10.0.0.7;255.0.0.0", "ip;x\n10.0.0.7;back0", "ip;subnet\n10.0.0.7;10.0.0.0/24"],
    "range": [
        "10.0.0.9-7",
        "10.0.0.7 - 12 printers",
        "2001:db8::9-12",
        "10.0.0.7-",
        "2001:db8::1-2001:db9::1",
        "10.0.0.7 - 20 1st floor",
    ],
    "may belong": [
        "10.0.0.7 bis 9",
        "10.0.0.7 … 9",
        "10.0.0.7 .8 .9",
        "10.0.0.7 10.0.8",
        "10.0.0.7 @lan0 - 9",
        "10.0.0.7 ffffff00",
        "2001:db8::7 - ff",
        "2001:db8:: 7/64",
        "10.0.0.7 255,255,255,0",
        "10.0.0.7 255.255.255.O",
        "10.0.0.7 255. 255. 255. 0",
        "2001:db8::7 - 1ff",
        "10.0.0.7 t/m 9",
        "10.0.0.7 à 9",
        "10.0.0.7 -> 9",
    ],
    "after the comma": ["10.0.0.107,108", "10.0.0.7/24, 8, 9"],
    "leading zeros": ["10.0.0.010"],
    "broadcast": ["10.0.0.250-255/24"],
    "Two interfaces": ["ip;port\n10.0.0.7@lan0;back0", "10.0.0.7/24;lan0;back0"],
    "more cells": ["ip,note\n10.0.0.7,mail, old"],
    "not closed": ['ip,note\n10.0.0.7,"mail'],
    "needs one address": ["ip;note\n10.0.0.7;Alias 2\n;Alias 3"],
    "Begin the line": ["web;10.0.0.7"],
    "U+0000": ["10.0.0.7 web\0"],
    "At most 2000": ["10.1.0.1\n10.2.0.1-10.2.7.208"],
    "longer than 2000": ["10.0.0.7" + " " * 2000],
}


@pytest.mark.parametrize("value", CLEAR)
def test_unambiguous_alias_list_is_parsed(value: str) -> None:
    assert {text: read(text) for text in CLEAR[value]} == dict.fromkeys(CLEAR[value], value)


@pytest.mark.parametrize("cause", UNCLEAR)
def test_ambiguous_alias_list_is_refused_with_line_and_cause(cause: str) -> None:
    for text in UNCLEAR[cause]:
        with pytest.raises(ChecksFailed) as refused:
            pytest.fail(f"{text} was read as {read(text)}")
        (finding,) = refused.value.findings
        assert finding.text.startswith(f"Line {len(text.splitlines())}")
        assert cause in finding.text


def test_alias_notes_are_kept_unchanged() -> None:
    for note in ("- 3rd floor", "room 12", "101", "it@example.org", "02:00:00:00:00:07", '19" rack; 38 ℃', "open 24/7"):
        assert read(f"10.0.0.7 {note}") == f"10.0.0.7/32 lan0 {note}"


@pytest.mark.parametrize("first", ["Interface back0", "Netmask: /24", "1O.0.0.6", "mail.example.org"])
def test_first_line_of_an_alias_list_is_not_skipped_as_a_title_if_it_holds_data(first: str) -> None:
    with pytest.raises(ChecksFailed, match="Line 1"):
        read(f"{first}\n10.0.0.7")


def test_route_takes_its_interface_from_the_router_address() -> None:
    assert networks_edit.parse_route("10.79.0.0/16", "10.0.0.254@LAN0", ports=PORTS) == {
        "destination": "10.79.0.0/16",
        "via": "10.0.0.254",
        "port": "lan0",
    }


def test_stray_quotation_mark_in_an_alias_list_does_not_silently_drop_rows() -> None:
    with pytest.raises(ChecksFailed, match=r"Line 2.*not closed"):
        read('ip,note\n10.0.0.7,"mail\n10.0.0.8,19"')


@pytest.mark.parametrize("note", ["Küche", "Café", "° C", "ë", "Hôtel – été", "€ 5 „Kasse“"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be"), ("", "cp1252")],
)
def test_alias_file_reads_the_same_in_each_encoding(mark: str, encoding: str, note: str) -> None:
    data = f"{mark}IP;Note;;\r\n10.0.0.7;{note};;\r\n".encode(encoding)
    text, is_assumed = alias_import.decode_file(data)
    assert (read(text), is_assumed) == (f"10.0.0.7/32 lan0 {note}", encoding == "cp1252")


@pytest.mark.parametrize(
    ("note", "saved_as", "named"),
    [
        *((note, name, name) for note, name in (("Кухня", "Windows-1251"), ("Küche", "cp850"), ("厨房", "GBK"))),
        *(("Küche", name, name) for name in ("latin-1", "windows-1252", "utf-16-le")),
        ("Łódź", "utf-8-sig", "cp1250"),
    ],
)
def test_alias_file_is_read_in_the_named_encoding_unless_it_has_a_mark(note: str, saved_as: str, named: str) -> None:
    assert alias_import.decode_file(f"10.0.0.7;{note}".encode(saved_as), named) == (f"10.0.0.7;{note}", False)


@pytest.mark.parametrize("named", ["utf-8", "ascii", "klingon", "base64", "undefined", "\0"])
def test_encoding_that_does_not_exist_or_fit_is_refused(named: str) -> None:
    with pytest.raises(RequestRefused, match="encoding"):
        alias_import.decode_file("10.0.0.7;Küche".encode("cp1252"), named)


@pytest.mark.parametrize("note", ["Кухня", "厨房", "Łódź", "→ ★"])
def test_alias_file_in_utf8_keeps_any_script(note: str) -> None:
    assert read(alias_import.decode_file(f"10.0.0.7;{note}".encode())[0]) == f"10.0.0.7/32 lan0 {note}"


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "cp850"])
def test_alias_file_in_an_unknown_encoding_is_refused(encoding: str) -> None:
    with pytest.raises(RequestRefused, match="encoding is unknown"):
        alias_import.decode_file("10.0.0.7;Küche\r\n".encode(encoding))


@pytest.mark.slow
def test_garbled_alias_lists_raise_only_validation_errors() -> None:
    draw = random.Random(1)
    samples = [text for texts in (*CLEAR.values(), *UNCLEAR.values()) for text in texts if len(text) < 200]
    for _ in range(1000):
        first, other = draw.sample(samples, 2)
        with suppress(ChecksFailed):
            read(
                first[: draw.randrange(len(first))] + draw.choice('"\0\r\t;/@²%:') + other[draw.randrange(len(other)) :]
            )


def test_address_form_fields_never_silently_ignore_part_of_the_input() -> None:
    assert fields.parse_link_end("10.0.0.7 255.255.255.0 @ lan0") == {"port": "lan0", "address": "10.0.0.7/24"}
    assert interfaces_edit.parse_addresses("10.0.0.7 255.0.0.0; 2001:DB8::7 /64") == ["10.0.0.7/8", "2001:db8::7/64"]
    assert fields.parse_reference_addresses("\ufeff10.0.0.7;10.0.0.8\n") == ["10.0.0.7", "10.0.0.8"]
    for text, cause in (
        ("10.0.0.7-8", "range"),
        ("10.0.0.7@lan0", "takes no interface"),
        ("10.0.0.7/8", "without a prefix length"),
        ("10.0.0.7" + " " * 120 + "x", "longer than"),
    ):
        with pytest.raises(ValueError, match=cause):
            fields.parse_address_without_prefix(text)


def test_removing_network_entries_removes_only_the_named_ones() -> None:
    seven, eight = ({"address": f"10.0.0.{at}/32", "port": "lan0", "note": "10.0.0.8"} for at in (7, 8))
    settings = {"aliases": [seven, eight], "routes": [{"destination": "10.0.0.7/32", "via": "10.0.0.8"}]}
    assert networks_edit.remove_entries(settings, ["10.0.0.7/32"]) == {**settings, "routes": []}
    assert networks_edit.remove_entries(settings, ["alias 10.0.0.7/32 lan0 10.0.0.8"]) == {
        **settings,
        "aliases": [eight],
    }
    assert networks_edit.remove_entries(settings, ["10.0.0.7", "LAN0"]) == {**settings, "aliases": [eight]}
    for names in (["10.0.0.7", "10.0.0.8"], ["10.0.0.7-8"]):
        assert networks_edit.remove_entries(settings, names) == {**settings, "aliases": []}
    for name in ("10.0.0.8/24", "10.0.0.8@back0", "network 10.0.0.8", "10.0.0.7-9", "", "10.0.0.7-8 " * 1161):
        with pytest.raises(RequestRefused):
            networks_edit.remove_entries(settings, [name])


def test_durations_are_parsed_with_units() -> None:
    assert {
        parsing.parse_time(text, "ms") for text in ("200", "200ms", "200\u00a0MS", "0.2s", "0,200 sec", "200.0")
    } == {200}
    assert parsing.parse_time("1h 30min", "min") == 90
    assert parsing.parse_stale_data_wait("5 min") == 300
    assert parsing.parse_stale_data_wait("Never") is None
    for text, unit, cause in (
        ("2500ms", "s", "2 or 3"),
        ("1,000", "ms", "thousands"),
        ("5s", "", "whole number"),
        ("3 weeks", "s", "such as"),
        ("1h30", "s", "such as"),
        ("9" * 33, "s", "At most"),
    ):
        with pytest.raises(ValueError, match=cause):
            parsing.parse_time(text, unit)
