"""flask cluster network ..."""

import json
from pathlib import Path

import pytest
from flask import Flask

from flask_hsmx_cluster.core.settings.networks import MAX_ALIASES

from .networks import age_advertisements, run
from .real_agent import RealAgent


@pytest.mark.slow
def test_added_network_entries_are_listed(app: Flask, editable: RealAgent) -> None:
    for arguments in (
        ("add", "10.20.0.1/16", "lan0", "--name", "guests"),
        ("add-alias", "10.0.0.7", "lan0", "--note", "printers"),
        ("add-route", "10.77.0.0/16", "10.20.0.9"),
    ):
        result = run(app, *arguments)
        assert result.exit_code == 0, result.output
        assert result.stdout.startswith("Saved as revision"), result.output
    assert editable.settings["networks"] == [{"address": "10.20.0.1/16", "port": "lan0", "name": "guests"}]
    assert editable.settings["aliases"] == [{"address": "10.0.0.7/32", "port": "lan0", "note": "printers"}]
    assert editable.settings["routes"] == [{"destination": "10.77.0.0/16", "via": "10.20.0.9", "port": None}]
    assert run(app, "list").stdout.splitlines() == [
        "network  10.20.0.1/16                 lan0            guests",
        "alias    10.0.0.7/32                  lan0            printers",
        "route    10.77.0.0/16                                 via 10.20.0.9",
    ]
    assert run(app, "list", "--filter", "PRINT").stdout.split() == ["alias", "10.0.0.7/32", "lan0", "printers"]
    (row,) = json.loads(run(app, "list", "--filter", "10.77", "--json").stdout)["entries"]
    assert (row["key"], row["name"]) == ("routes", "10.77.0.0/16")


@pytest.mark.slow
def test_router_advertisements_are_set_and_listed(app: Flask, editable: RealAgent) -> None:
    age_advertisements(editable)
    options = ("--advertise", "slaac", "--dns", "2001:db8:20::1")
    assert run(app, "add", "2001:db8:20::1/64", "lan0", *options).exit_code == 0
    row = {"address": "2001:db8:20::1/64", "port": "lan0", "name": ""}
    assert editable.settings["networks"] == [{**row, "advertise": "slaac", "dns": "2001:db8:20::1"}]
    assert run(app, "list").stdout.splitlines()[1].strip() == (
        "router advertisements: guests make their own addresses; sent for 2 h, the last one 1 min 4 s ago"
    )
    assert json.loads(run(app, "list", "--json").stdout)["entries"][0]["advertise"] == "slaac"
    assert run(app, "advertise", "2001:db8:20::1", "stateless-dhcp").exit_code == 0
    assert editable.settings["networks"] == [{**row, "advertise": "stateless-dhcp"}]
    assert run(app, "advertise", "2001:db8:20::1", "none").exit_code == 0
    assert editable.settings["networks"] == [row]
    assert len(run(app, "list").stdout.splitlines()) == 1
    refused = run(app, "advertise", "2001:db8:20::2", "slaac")
    assert refused.exit_code == 1
    assert "There is no network with the address 2001:db8:20::2" in refused.stderr


@pytest.mark.slow
def test_aliases_are_imported_and_removed(app: Flask, editable: RealAgent, tmp_path: Path) -> None:
    text = "# printers\n10.0.0.7 third floor\n\n10.0.0.8/24@lan0\n2001:db8::7\n"
    assert run(app, "import-aliases", "-", "--port", "lan0", text=text).exit_code == 0
    assert [alias["address"] for alias in editable.settings["aliases"]] == [
        "10.0.0.7/32",
        "10.0.0.8/24",
        "2001:db8::7/128",
    ]
    assert editable.settings["aliases"][0]["note"] == "third floor"
    assert run(app, "remove", "10.0.0.8", "2001:db8::7").exit_code == 0
    assert [alias["address"] for alias in editable.settings["aliases"]] == ["10.0.0.7/32"]


@pytest.mark.slow
def test_two_thousand_aliases_are_imported_at_once(app: Flask, paired: RealAgent) -> None:
    text = "\n".join(f"10.50.{at // 250}.{at % 250 + 1}" for at in range(MAX_ALIASES))
    assert run(app, "import-aliases", "-", "--port", "lan0", text=text).exit_code == 0
    assert len(paired.settings["aliases"]) == MAX_ALIASES
    more = run(app, "add-alias", "10.60.0.1", "lan0")
    assert more.exit_code == 1
    assert "At most 2000 entries" in more.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("add", "10.20.0.1", "lan0"), "prefix length"),
        (("add", "10.0.0.1/24", "lan0"), "own address"),
        (("add-alias", "10.0.0.255/24", "lan0"), "broadcast"),
        (("add-alias", "10.0.0.7", "lan0", "--note", "x" * 65), "at most 64"),
        (("add-alias", "10.0.0.100", "lan0"), "entered twice"),
        (("add-route", "10.77.0.1/16", "10.0.0.9"), "with its prefix length"),
        (("add-route", "10.77.0.0/16", "10.99.0.9"), "not in a shared network"),
        (("remove", "10.0.0.7"), "no network, alias or route 10.0.0.7"),
        (("import-aliases", "-"), "There is no address"),
    ],
)
def test_invalid_network_entries_are_refused(
    app: Flask, paired: RealAgent, arguments: tuple[str, ...], message: str
) -> None:
    result = run(app, *arguments)
    assert result.exit_code == 1, result.output
    assert message in result.stderr, result.output
    assert "propose" not in [verb for verb, _arguments in paired.calls]


@pytest.mark.slow
@pytest.mark.parametrize(("option", "note"), [((), "£ódŸ"), (("--encoding", "windows-1250"), "Łódź")])
def test_alias_import_says_if_it_has_assumed_a_code_page(
    app: Flask, editable: RealAgent, tmp_path: Path, option: tuple[str, ...], note: str
) -> None:
    (file := tmp_path / "aliases.csv").write_text("10.0.0.7;Łódź", "cp1250")
    result = run(app, "import-aliases", str(file), "--port", "lan0", *option)
    assert ("read as Windows-1252" in result.stderr, editable.settings["aliases"][0]["note"]) == (not option, note)


def test_alias_import_names_each_invalid_line(app: Flask, paired: RealAgent) -> None:
    text = "10.0.0.7\n10.0.0.999\n10.0.0.8 fine\n" + "junk\n" * 50
    result = run(app, "import-aliases", "-", "--port", "lan0", text=text)
    assert result.exit_code == 1
    assert "Line 2, 10.0.0.999: This is not an IP address." in result.stderr
    assert "41 more lines" in result.stderr


def test_alias_import_refuses_a_binary_file(app: Flask, paired: RealAgent, tmp_path: Path) -> None:
    file = tmp_path / "list"
    file.write_bytes(b"PK\x03\x04\x14\0\0\0\x08\0xl/workbook.xml\xe9")
    result = run(app, "import-aliases", str(file), "--port", "lan0")
    assert result.exit_code == 1
    assert "The file is not text" in result.output
    assert paired.settings.get("aliases") is None


def test_network_commands_are_refused_outside_a_cluster(app: Flask, standalone: RealAgent) -> None:
    assert "not in a cluster" in run(app, "list").stderr


@pytest.mark.slow
def test_settings_command_lists_the_network_entries(app: Flask, editable: RealAgent) -> None:
    editable.save(
        networks=[{"address": "10.20.0.1/16", "port": "lan0", "name": "guests"}],
        aliases=[{"address": "10.0.0.7/32", "port": "lan0", "note": ""}],
    )
    output = app.test_cli_runner().invoke(args=["cluster", "settings"]).stdout
    assert "Network 10.20.0.1/16:" in output
    assert "guests" in output
    assert "IP alias" in output
    assert app.test_cli_runner().invoke(args=["cluster", "settings", "--set", "lease_s=4"]).exit_code == 0
    assert editable.settings["aliases"], "what is not edited stays"
