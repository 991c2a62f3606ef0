"""``flask cluster settings import``, with real agents behind it."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from flask import Flask

from flask_hsmx_cluster.settings import cli

from ..unit.gateways import LAN_ADDRESS, World, get_applied_hold_s
from .calls import HEADERS
from .conftest import PREFIX
from .real_agent import RealAgent
from .served_world import unconfirmed, world

__all__ = ["world"]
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


@pytest.mark.slow
def test_a_harmless_change_is_shown_and_saved_for_good(exported: str, import_: Import, world: World) -> None:
    changed = exported.replace('"boot_hold_s": 3', '"boot_hold_s": 9')
    assert "Start-up delay: 3 s -> 9 s\nNothing was saved." in import_(changed, "--dry-run").output
    for unasked in (import_(changed), import_(changed, "--json")):
        assert unasked.exit_code == 2
        assert "add --yes" in unasked.output
    assert "Start-up delay: 3 s -> 9 s\nSaved as revision 3." in import_(changed, "--yes").output
    assert (get_applied_hold_s(world.b), unconfirmed(world)) == (9, None)


@pytest.mark.slow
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


@pytest.mark.slow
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
        (exported.replace('"lease_s"', '"lease_s": 9, "lease_s"'), "'lease_s' stands twice"),
        (exported.replace('"nodes"', '"links": [], "nodes"'), "'links' stands twice"),
        (json.dumps({"settings": settings, "aliases": []}), "'aliases' stands beside"),
        (exported.replace('"lease_s"', '"laese_s"'), "laese_s"),
        (json.dumps({**settings, "links": 7}), "cannot be read"),
        (json.dumps({**settings, "nodes": settings["nodes"][:1]}), "no settings for the gateway"),
    ):
        result = import_(content)
        assert reason in result.output
        assert result.exit_code == 1
    assert world.a.service.settings()["revision"] == 2


@pytest.mark.parametrize(
    ("edit", "shown"),
    [
        ({"networks": [{"address": "10.7.0.1 255.255.255.0", "port": "lan0"}]}, "10.7.0.1/24"),
        ({"aliases": [{"address": "10.0.0.7-9", "port": "lan0"}]}, "10.0.0.8"),
        ({"aliases": [{"address": "10.0.0.7/24 ", "port": "LAN0"}]}, "10.0.0.7/24"),
        ({"aliases": [{"address": "10.0.0.7/24@lan0"}]}, "10.0.0.7/24"),
        ({"aliases": [{"address": "10.0.0.7/24", "port": "lan0", "note": "the\xa0printer"}]}, "the printer"),
        ({"advanced": {"heartbeat_ms": "0.25s"}}, "250 ms"),
        ({"_comment": "from the other hotel"}, "Ignored, because this version has no such key: settings._comment"),
    ],
)
def test_a_file_may_have_what_rest_takes(run: Any, paired: RealAgent, import_: Import, edit: Any, shown: str) -> None:
    result = import_(json.dumps(json.loads(run("settings", "--json").stdout)["settings"] | edit), "--dry-run")
    assert (result.exit_code, shown in result.output) == (0, True), result.output


@pytest.mark.parametrize(
    ("edit", "reason"),
    [
        ({"networks": [{"address": "10.7.0.1/24", "port": "eth7"}]}, "Neither gateway has an interface eth7"),
        ({"aliases": [{"address": "10.0.0.2/24", "port": "lan0"}]}, "10.0.0.2"),
        ({"aliases": [{"address": "10.0.0.254/24", "port": "lan0"}]}, "10.0.0.254"),
    ],
)
def test_a_dry_run_refuses_what_saving_refuses(
    run: Any, paired: RealAgent, import_: Import, edit: Any, reason: str
) -> None:
    text = json.dumps(json.loads(run("settings", "--json").stdout)["settings"] | edit)
    result = import_(text, "--dry-run")
    assert (result.exit_code, reason in result.output) == (1, True), result.output


def test_a_dry_run_shows_warnings(run: Any, paired: RealAgent, import_: Import) -> None:
    settings = json.loads(run("settings", "--json").stdout)["settings"]
    text = json.dumps({**settings, "networks": [{"address": "10.7.0.1/24", "port": "sync0"}]})
    assert "links the two gateways and has no guests" in import_(text, "--dry-run").output


def test_rest_still_takes_the_last_value_of_a_key_that_stands_twice(client: Any, paired: RealAgent) -> None:
    current = client.get(f"{PREFIX}/api/settings").json
    body = json.dumps({"settings": current["settings"], "base_revision": current["revision"], "dry_run": True})
    for pasted in ('"nodes": []', '"_comment": "one", "_comment": "two"'):
        data = body.replace('"nodes"', f'{pasted}, "nodes"')
        answer = client.post(f"{PREFIX}/api/settings", data=data, content_type="application/json", headers=HEADERS)
        assert answer.status_code == 200, answer.text


WEBHOOK = {"name": "desk", "kind": "webhook", "address": "https://127.0.0.1:9/alarms", "enabled": False}
MAIL = {"kind": "mail", "address": "127.0.0.1:9", "sender": "a@example.com", "recipients": ["b@example.com"]}


def add_target(exported: str, **changes: object) -> str:
    return json.dumps(json.loads(exported)["settings"] | {"notify": [WEBHOOK | changes]})


@pytest.mark.slow
def test_a_new_webhook_without_its_key_is_saved_with_a_warning(exported: str, import_: Import) -> None:
    result = import_(add_target(exported), "--yes")
    assert result.exit_code == 0
    assert result.output.count("desk has no signing key") == 1
    assert "signing key" not in import_(add_target(exported, least="info"), "--yes").output


def test_rest_warns_of_a_webhook_without_its_key(exported: str, client: Any) -> None:
    body = {"settings": json.loads(add_target(exported)), "base_revision": 2}
    reply = client.post(f"{PREFIX}/api/settings", json=body, headers=HEADERS).json
    assert (reply["revision"], [warning["field"] for warning in reply["warnings"]]) == (3, ["notify.0.password"])


@pytest.mark.slow
@pytest.mark.parametrize("way", ["import", "command", "page"])
def test_a_key_that_a_new_url_drops_is_named(exported: str, import_: Import, run: Any, client: Any, way: str) -> None:
    assert "signing key" not in import_(add_target(exported, password="secret"), "--yes").output
    assert "signing key" not in import_(add_target(exported, least="info"), "--yes").output
    url = "https://127.0.0.1:9/other"
    if way == "import":
        answer = import_(add_target(exported, address=url), "--yes").output
    elif way == "command":
        answer = run("notify", "change", "desk", "--address", url).output
    else:
        form = {"address": url, "base_revision": "4", "least": "info", "repeat_min": "30", "remind_h": "24"}
        answer = client.post(f"{PREFIX}/notifications/target/desk", data=form, follow_redirects=True).text
    assert answer.count("desk loses its signing key") == 1


@pytest.mark.parametrize(
    ("changes", "cause"),
    [(MAIL | {"user": "desk"}, "password for desk"), ({"address": "https://127.0.0.1:9/…"}, "URL")],
)
def test_a_required_secret_that_is_left_out_is_refused(
    exported: str, import_: Import, changes: Any, cause: str
) -> None:
    result = import_(add_target(exported, **changes), "--yes")
    assert result.exit_code != 0
    assert cause in result.output
