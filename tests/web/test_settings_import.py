"""``flask cluster settings import``, with real agents behind it."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster.settings import cli

from ..unit.gateways import LAN_ADDRESS, World, get_applied_hold_s
from .test_revisions import unconfirmed, world

__all__ = ["world"]
pytestmark = pytest.mark.slow
Import = Callable[..., Result]


@pytest.fixture
def exported(run: Any, world: World) -> str:
    return run("settings", "--json").stdout


@pytest.fixture
def import_(app: Flask, tmp_path: Path) -> Import:
    def import_(content: str | bytes, *options: str, typed: str = "") -> Result:
        file = tmp_path / "exported.json"
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return app.test_cli_runner().invoke(args=["cluster", "settings", "import", str(file), *options], input=typed)

    return import_


def test_an_export_is_read_as_windows_saves_it(exported: str, import_: Import) -> None:
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"):
        assert import_(exported.replace("\n", "\r\n").encode(encoding)).output == "Nothing would change.\n"


def test_a_harmless_change_is_shown_and_saved_for_good(exported: str, import_: Import, world: World) -> None:
    changed = exported.replace('"boot_hold_s": 3', '"boot_hold_s": 9')
    assert "Start-up delay: 3 s -> 9 s\nNothing was saved." in import_(changed, "--dry-run").output
    for unasked in (import_(changed), import_(changed, "--json")):
        assert unasked.exit_code == 2
        assert "add --yes" in unasked.output
    assert "Start-up delay: 3 s -> 9 s\nSaved as revision 3." in import_(changed, "--yes").output
    assert (get_applied_hold_s(world.b), unconfirmed(world)) == (9, None)


def test_a_change_that_can_lock_out_is_asked_for_and_saved_on_trial(
    exported: str, import_: Import, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cli, "may_prompt", lambda: True)
    moved = exported.replace(LAN_ADDRESS, "10.0.0.111")
    assert f"{LAN_ADDRESS} would stop answering" in import_(moved, typed="n\n").output
    assert world.a.service.settings()["revision"] == 2
    reply = json.loads(import_(moved, "--yes", "--json").stdout)
    assert reply["moves"] == {LAN_ADDRESS: "10.0.0.111"}
    assert unconfirmed(world)["within_s"] == 60


def test_an_earlier_clusters_export_fits_gateways_of_the_same_names(exported: str, import_: Import) -> None:
    settings = json.loads(exported)["settings"]
    settings["advanced"]["preferred"] = settings["nodes"][1]["node_id"]
    text = json.dumps(settings).replace(settings["cluster_id"], "c" * 32)
    for digit, node in enumerate(settings["nodes"]):
        text = text.replace(node["node_id"], str(digit) * 32)
    [difference] = json.loads(import_(text, "--dry-run", "--json").stdout)["differences"]
    assert settings["nodes"][1]["name"] in difference["after"]
    assert "is not in this cluster" in import_(text.replace(settings["nodes"][1]["name"], "stranger")).output


def test_stored_passwords_are_kept_and_one_in_the_file_is_saved(
    app: Flask, run: Any, import_: Import, world: World
) -> None:
    add = "cluster pppoe add dsl --port backup0 --user hotel --password-stdin"
    app.test_cli_runner().invoke(args=add, input="old\n")
    exported = run("settings", "--json").stdout
    import_(exported.replace('"boot_hold_s": 3', '"boot_hold_s": 9'), "--yes")
    assert get_applied_hold_s(world.b) == 9
    assert world.b.agent.cluster.settings().pppoe[0].password == "old"
    changed = run("settings", "--json").stdout.replace('"password": ""', '"password": "new"')
    preview = import_(changed, "--dry-run").output
    assert "Password of dsl" in preview
    assert "Nothing was saved." in preview
    assert "new" not in preview
    import_(changed, "--yes")
    assert world.b.agent.cluster.settings().pppoe[0].password == "new"


def test_other_files_are_refused_with_the_reason(exported: str, import_: Import, world: World) -> None:
    settings = json.loads(exported)["settings"]
    for content, reason in (
        ("", "not valid JSON"),
        (exported[:200], "not valid JSON"),
        ("[" * 100000, "not valid JSON"),
        (b'{"name": "caf\xe9"}', "not in UTF-8"),
        ('{"settings": null}', "no cluster settings"),
        ("[]", "no cluster settings"),
        (json.dumps({**settings, "weather": 1}), "does not know the key settings.weather"),
        (exported.replace('"lease_s"', '"laese_s"'), "laese_s"),
        (json.dumps({**settings, "links": 7}), "cannot be read"),
        (json.dumps({**settings, "nodes": settings["nodes"][:1]}), "no settings for the gateway"),
    ):
        result = import_(content)
        assert reason in result.output
        assert result.exit_code == 1
    assert world.a.service.settings()["revision"] == 2
