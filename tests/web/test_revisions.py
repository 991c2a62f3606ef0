"""Review, confirmation and revisions on the pages, by REST and on the command line, with real agents behind them."""

import html
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster import signals
from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.core.values import read
from flask_hsmx_cluster.errors import ChecksFailed, ConfigError
from flask_hsmx_cluster.firewall.named_ports import PortRequirement, RuleOrServiceNamingPort
from flask_hsmx_cluster.settings import differences

from ..unit.gateways import LAN_ADDRESS, World, get_applied_hold_s
from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import make_conflict_of_settings
from .served_world import unconfirmed, world

__all__ = ["world"]


FORM = {
    "enabled": "y",
    "vip0-address": f"{LAN_ADDRESS}/24",
    "vip0-port": "lan0",
    "heartbeat_ms": "100",
    "ping_pongs": "5",
    "lease_s": "2",
    "boot_hold_s": "9",
    "announce_refresh_s": "100",
    "stale_wait": "60",
    "preferred_delay_min": "10",
    "base_revision": "2",
    **{
        f"{kind}-{column}-{field}": value
        for kind, net in (("sync", 9), ("backup", 8))
        for column, host in (("mine", 1), ("other", 2))
        for field, value in (("port", f"{kind}0"), ("address", f"10.{net}.0.{host}/24"))
    },
}
MOVED = {**FORM, "vip0-address": "10.0.0.111/24"}
FIBRE = {"name": "fibre", "port": "backup0", "user": "hotel", "password": "s3cret", "mtu": "1492", "enabled": "y"}
API = {"X-HSMX-Cluster": "1"}


@pytest.fixture
def app(make_app: Callable[..., Flask]) -> Flask:
    return make_app(WTF_CSRF_ENABLED=False, user=lambda: "anna <i>")


def text(response: Any) -> str:
    return " ".join(html.unescape(re.sub("<[^>]+>", "", response.text)).split())


def hidden_fields(response: Any) -> dict[str, str]:
    fields = re.findall(r'<input type="hidden" name="([^"]+)" value="([^"]*)"', response.text)
    return {name: html.unescape(value) for name, value in fields}


@pytest.mark.slow
def test_settings_change_is_reviewed_saved_and_confirmed(client: Any, world: World) -> None:
    review = client.post(f"{PREFIX}/", data={**MOVED, "action": "review"})
    assert "you have 60 s to confirm" in text(review)
    assert "Start-up delay 3 s → 9 s" in text(review)
    assert "Heartbeat" not in text(review)
    assert get_applied_hold_s(world.a) == 3
    assert 'value="9"' in client.post(f"{PREFIX}/", data={**hidden_fields(review), "action": "edit"}).text
    client.post(f"{PREFIX}/", data={**hidden_fields(review), "action": "apply"})
    assert get_applied_hold_s(world.b) == 9
    assert unconfirmed(world)["within_s"] == 60
    for path in ("/", "/revisions", "/networks"):
        page = client.get(PREFIX + path)
        assert "Keep the new settings?" in text(page)
        assert "saved by anna <i>" in text(page)
    done = client.post(f"{PREFIX}/revisions/confirm", data=hidden_fields(page), follow_redirects=True)
    assert done.request.path == f"{PREFIX}/networks"
    assert "Revision 3 is confirmed" in text(done)
    assert "Keep the new settings?" not in text(done)
    assert unconfirmed(world) is None


def test_unconfirmed_settings_banner_polls_only_the_confirmation_state(
    client: Any, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.post(f"{PREFIX}/", data={**MOVED, "action": "apply"})
    monkeypatch.setattr(world.a.agent.status, "get_status", None)
    assert client.get(f"{PREFIX}/revisions/trial.json").json["unconfirmed"]["revision"] == 3
    world.b.service.confirm_settings()
    assert client.get(f"{PREFIX}/revisions/trial.json").json == {"unconfirmed": None, "reverted": None}


@pytest.mark.slow
def test_a_timing_change_has_no_revert_countdown_but_can_be_confirmed(client: Any, run: Any, world: World) -> None:
    review = client.post(f"{PREFIX}/", data={**FORM, "action": "review"})
    assert "3 s → 9 s" in text(review)
    assert "to confirm" not in text(review)
    client.post(f"{PREFIX}/", data={**hidden_fields(review), "action": "apply"})
    assert get_applied_hold_s(world.b) == 9
    assert unconfirmed(world) is None
    assert client.post(f"{PREFIX}/revisions/confirm", data={"revision": "3"}).status_code == 303
    assert client.post(f"{PREFIX}/revisions/confirm", data={"revision": "2"}).status_code == 409
    assert client.post(f"{PREFIX}/api/settings/confirm", json={}, headers=API).json == {
        "revision": 3,
        "delivered": True,
    }
    assert run("settings", "confirm").output == "Revision 3 is confirmed and stays in force.\n"
    review = client.get(f"{PREFIX}/revisions/2")
    assert "9 s → 3 s" in text(review)
    assert "to confirm" not in text(review)
    client.post(f"{PREFIX}/revisions/2", data=hidden_fields(review))
    assert get_applied_hold_s(world.b) == 3
    assert unconfirmed(world) is None


@pytest.mark.slow
def test_notification_target_changes_have_no_revert_countdown(client: Any, world: World) -> None:
    typed = {"name": "log", "address": "192.0.2.7", "least": "info", "repeat_min": "5", "remind_h": "0"}
    for revision, path in enumerate(("syslog", "target/log", "target/log/remove"), 2):
        data = {**typed, "repeat_min": str(revision), "base_revision": str(revision), "action": "try"}
        page = client.post(f"{PREFIX}/notifications/{path}", data=data, follow_redirects=True)
        assert f"Saved as revision {revision + 1}" in text(page)
        assert unconfirmed(world) is None


def test_post_without_the_review_step_saves_settings_permanently(client: Any, world: World) -> None:
    client.post(f"{PREFIX}/", data={**MOVED, "action": "save"})
    assert get_applied_hold_s(world.b) == 9
    assert unconfirmed(world) is None


@pytest.mark.slow
@pytest.mark.parametrize("action", ["preview", "review", "try"])
def test_review_links_the_new_address_if_the_current_one_is_removed(client: Any, world: World, action: str) -> None:
    page = client.post(f"{PREFIX}/", data={**MOVED, "action": action}, base_url=f"https://{LAN_ADDRESS}:8443")
    assert f"You are connected through {LAN_ADDRESS}" in text(page)
    assert get_applied_hold_s(world.a) == 3
    assert f'<a href="https://10.0.0.111:8443{PREFIX}/"' in page.text


def test_review_warns_a_browser_that_comes_through_a_port_forward(client: Any, world: World) -> None:
    connection = SimpleNamespace(getsockname=lambda: (LAN_ADDRESS, 443))
    page = client.post(
        f"{PREFIX}/",
        data={**MOVED, "action": "try"},
        base_url="https://198.51.100.7:8443",
        environ_base={"gunicorn.socket": connection},
    )
    assert f"You are connected through a port forward to {LAN_ADDRESS}" in text(page)
    assert get_applied_hold_s(world.a) == 3


@pytest.mark.slow
def test_confirmation_banner_at_the_new_ip_address_links_to_the_old_address(client: Any, world: World) -> None:
    client.post(f"{PREFIX}/", data={**MOVED, "action": "try"})
    page = client.get(f"{PREFIX}/revisions", base_url="http://10.0.0.111")
    assert f'data-back="http://{LAN_ADDRESS}{PREFIX}/"' in page.text
    undone = client.post(f"{PREFIX}/revisions/revert", data={"revision": "3", "next": "//elsewhere.example/"})
    assert undone.location == f"{PREFIX}/"
    assert get_applied_hold_s(world.b) == 3


@pytest.mark.parametrize("change", [{"lease_s": "x"}, {"base_revision": "1"}, {"enabled": ""}])
def test_invalid_settings_form_shows_no_preview_of_changes(client: Any, world: World, change: dict[str, str]) -> None:
    assert client.post(f"{PREFIX}/", data={**FORM, **change, "action": "preview"}).status_code == 204


@pytest.mark.slow
def test_an_earlier_settings_revision_can_be_restored(
    client: Any, world: World, make_app: Callable[..., Flask]
) -> None:
    client.post(f"{PREFIX}/", data={**MOVED, "action": "save"})
    listed = text(client.get(f"{PREFIX}/revisions"))
    assert "Saved by anna <i> on A" in listed
    assert "3 s → 9 s" in listed
    assert "from before B joined" in listed
    assert listed.count("Go back to this one") == 1
    viewer = make_app(permission=lambda action: action == "view").test_client()
    assert "Go back to" not in text(viewer.get(f"{PREFIX}/revisions"))
    assert {viewer.post(f"{PREFIX}/revisions/{path}").status_code for path in ("2", "confirm", "revert")} == {403}
    review = client.get(f"{PREFIX}/revisions/2")
    assert "9 s → 3 s" in text(review)
    client.post(f"{PREFIX}/revisions/2", data=hidden_fields(review))
    assert get_applied_hold_s(world.b) == 3
    assert unconfirmed(world)["revision"] == 4
    assert client.post(f"{PREFIX}/revisions/2", data=hidden_fields(review)).status_code == 303, "a second click"
    assert client.post(f"{PREFIX}/revisions/3", data=hidden_fields(review)).status_code == 409
    assert unconfirmed(world)["revision"] == 4
    assert client.get(f"{PREFIX}/revisions/1").status_code == 409


@pytest.mark.slow
def test_rest_api_supports_settings_confirmation_and_revision_history(client: Any, world: World) -> None:
    def post(path: str, **body: Any) -> Any:
        return client.post(f"{PREFIX}/api/{path}", json=body, headers=API)

    settings = client.get(f"{PREFIX}/api/settings").json["settings"]
    saved = []
    settings["advanced"]["boot_hold_s"] = 9
    with signals.settings_saved.connected_to(lambda _app, revision: saved.append(revision)):
        assert post("settings", settings=settings, base_revision=2, dry_run=True).json["differences"]
        assert post("settings", settings=settings, base_revision=2, confirm_within_s=9).status_code == 409
        assert post("settings", settings=settings, base_revision=2, confirm_within_s=90).json["unconfirmed"]
    assert saved == [3]
    assert post("settings/confirm").json == {"revision": 3, "delivered": True}
    assert client.get(f"{PREFIX}/api/revisions?limit=1").json["revisions"][0]["user"] == "anna <i>"
    assert post("revisions/restore", revision=2).json["revision"] == 4
    assert unconfirmed(world) is None


@pytest.mark.slow
def test_command_line_supports_settings_confirmation_and_revision_history(
    run: Any, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_USER", "carla")
    assert "Start-up delay: 3 s -> 9 s" in run("settings", "--set", "boot_hold_s=9", "--dry-run").output
    assert "settings confirm" in run("settings", "--set", "boot_hold_s=9", "--confirm-within", "2min").output
    assert unconfirmed(world)["within_s"] == 120
    assert "saved by carla" in run("settings").output
    assert "Revision 3 is confirmed" in run("settings", "confirm").output
    assert "Revision 3 (in force)" in run("settings", "revisions").output
    run("settings", "restore", "2", "--confirm-within", "60")
    assert get_applied_hold_s(world.b) == 3
    run("settings", "revert")
    assert get_applied_hold_s(world.b) == 9
    assert '"refused"' in run("settings", "revert", "--json", code=1).output
    run("settings", "--dry-run", code=2)


def test_flask_login_supplies_the_user_name_by_default(make_app: Callable[..., Flask], world: World) -> None:
    flask_login = pytest.importorskip("flask_login")
    app = make_app()
    present = type("User", (flask_login.UserMixin,), {"id": 7, "email": "dora@hotel.example"})()
    flask_login.LoginManager(app).request_loader(lambda _request: present)
    app.test_client().post(f"{PREFIX}/api/failover", json={}, headers=API)
    assert world.b.store.attribution.find_user("handover_failed", "") == "dora@hotel.example"


def test_a_failing_user_callable_does_not_block_requests(make_app: Callable[..., Flask], world: World) -> None:
    client = make_app(user=lambda: 1 / 0).test_client()
    assert client.post(f"{PREFIX}/api/failover", json={}, headers=API).status_code == 200
    with pytest.raises(ConfigError, match="user must be a callable"):
        make_app(user="anna")


def test_review_links_the_virtual_ip_if_the_alias_in_use_is_removed() -> None:
    vips = [{"address": "10.0.0.100/24", "port": "lan0"}, {"address": "10.1.0.100/24", "port": "lan1"}]
    aliases = [{"address": f"10.1.0.{host}/32", "port": "lan1"} for host in range(1, 90)]
    moves = differences.map_removed_to_new_addresses(
        {"virtual_ips": vips, "aliases": aliases}, {"virtual_ips": vips}, first="10.1.0.89"
    )
    assert moves["10.1.0.89"] == "10.1.0.100"
    assert len(moves) == differences.MAX_MOVES


def save_targets(world: World, *targets: Target) -> None:
    current = world.a.service.settings()
    world.a.service.propose(
        {**current["settings"], "notify": [target.as_dict() for target in targets]}, current["revision"]
    )


@pytest.mark.slow
def test_view_only_user_sees_no_webhook_token_in_any_settings_revision(
    make_app: Callable[..., Flask], client: Any, world: World
) -> None:
    for path in ("/a/s3cret-1", "?key=s3cret-2", "/s3cret-3"):
        save_targets(world, Target("chat", "webhook", f"https://chat.example{path}", password="s3cret-key"))
    viewer = make_app(permission=lambda action: action == "view").test_client()
    for path in ("revisions", "api/revisions", "notifications", "api/settings", "?tab=settings", "api/events"):
        answer = viewer.get(f"{PREFIX}/{path}")
        assert answer.status_code == 200, path
        assert "s3cret" not in answer.text, path
    listed = text(viewer.get(f"{PREFIX}/revisions"))
    assert "https://chat.example/…" in listed
    assert listed.count("URL path of chat •••••• → changed") == 2
    assert "s3cret" not in client.get(f"{PREFIX}/revisions/3").text
    assert 'value="https://chat.example/s3cret-3"' in client.get(f"{PREFIX}/notifications/target/chat").text


def test_view_only_user_sees_no_webhook_token_in_a_settings_conflict(
    make_app: Callable[..., Flask], paired: RealAgent
) -> None:
    assert paired.settings is not None
    other = {**paired.settings, "notify": [Target("chat", "webhook", "https://chat.example/s3cret").as_dict()]}
    paired.amend("settings", conflict=make_conflict_of_settings(other))
    viewer = make_app(permission=lambda action: action == "view").test_client()
    for path in ("conflict", "api/settings"):
        page_text = viewer.get(f"{PREFIX}/{path}").text
        assert "https://chat.example/" in page_text
        assert "s3cret" not in page_text


def test_masked_webhook_url_gets_its_stored_path_back_only_for_the_same_webhook(
    make_app: Callable[..., Flask], world: World
) -> None:
    hook = Target("chat", "webhook", "https://chat.example/s3cret", password="signing key")
    save_targets(world, hook)
    viewer = make_app(permission=lambda action: action == "view").test_client()
    [row] = viewer.get(f"{PREFIX}/api/settings").json["settings"]["notify"]
    for change in ({"name": "other"}, {"kind": "syslog"}, {"address": "https://other.example/…"}):
        with pytest.raises(ChecksFailed) as refused:
            save_targets(world, read(Target, row | change))
        assert "s3cret" not in str(refused.value.as_dict())
    save_targets(world, read(Target, row | {"least": "info"}))
    assert world.b.agent.cluster.require_settings().notify == (replace(hook, least="info"),)


def test_review_page_contains_no_password(client: Any, world: World) -> None:
    review = client.post(f"{PREFIX}/pppoe", data={**FIBRE, "base_revision": "2", "action": "review"})
    assert "Enter the password again" in text(review)
    assert "s3cret" not in review.text
    client.post(f"{PREFIX}/pppoe", data={**hidden_fields(review), "password": "s3cret", "action": "apply"})
    assert world.b.agent.cluster.require_settings().pppoe[0].password == "s3cret"


def button_fields(page: Any, label: str) -> dict[str, str]:
    """Return what the first button with a label adds to its form."""
    button = re.search(rf'<button [^>]*name="(\w+)" value="(\w+)">{label}</button>', page.text)
    assert button, label
    return {button[1]: button[2]}


@pytest.mark.slow
def test_network_entries_can_be_saved_with_a_confirmation_deadline(client: Any, world: World) -> None:
    def in_force() -> Any:
        return world.b.agent.cluster.require_settings().pppoe

    def press(shown_at: str, label: str, path: str, fields: dict[str, str]) -> Any:
        data = {
            **fields,
            **button_fields(client.get(f"{PREFIX}/{shown_at}"), label),
            "base_revision": world.a.service.settings()["revision"],
        }
        page = client.post(f"{PREFIX}/{path}", data=data, follow_redirects=True)
        assert "Keep the new settings?" in text(page)
        assert unconfirmed(world)["within_s"] == 60
        return {"revision": unconfirmed(world)["revision"]}

    client.post(f"{PREFIX}/revisions/confirm", data=press("pppoe", "Add", "pppoe", FIBRE))
    [added] = in_force()
    for label, path in (("Save", "pppoe/fibre"), ("Remove fibre", "pppoe/fibre/remove")):
        trial = press("pppoe/fibre", label, path, {**FIBRE, "password": "another"})
        assert in_force() != (added,)
        client.post(f"{PREFIX}/revisions/revert", data=trial)
        assert in_force() == (added,)
        assert added.password == "s3cret"


@pytest.mark.slow
def test_aliases_can_be_imported_with_a_confirmation_deadline(
    client: Any, run: Any, world: World, tmp_path: Path
) -> None:
    def post(address: str, **how: Any) -> Any:
        return client.post(f"{PREFIX}/api/aliases", json={"lines": address, "port": "lan0", **how}, headers=API)

    assert post("10.0.0.7").json["revision"] == 3
    assert unconfirmed(world) is None
    assert post("10.0.0.8", confirm_within_s=0).status_code == 409
    assert post("10.0.0.8", confirm_within_s=600).json["unconfirmed"]["revision"] == 4
    run("settings", "revert")
    (file := tmp_path / "aliases").write_text("10.0.0.9@lan0")
    assert "settings confirm" in run("network", "import-aliases", str(file), "--confirm-within", "5min").output
    assert unconfirmed(world)["within_s"] == 300
    run("settings", "revert")
    assert [alias["address"] for alias in world.b.service.settings()["settings"]["aliases"]] == ["10.0.0.7/32"]


@pytest.mark.slow
def test_network_commands_can_save_with_a_confirmation_deadline(app: Flask, world: World) -> None:
    for line in (
        "notify add syslog log --address udp://192.0.2.7",
        "notify change log --off",
        "notify remove log",
        "pppoe add dsl --port backup0 --user hotel --password-stdin",
        "pppoe change dsl --off",
        "pppoe remove dsl",
    ):
        done = app.test_cli_runner().invoke(args=f"cluster {line} --confirm-within 5min".split(), input="pw\n")
        assert "settings confirm" in done.output, done.output
        assert unconfirmed(world)["within_s"] == 300, done.output


def test_enabling_a_virtual_mac_that_would_break_a_service_shows_the_review_page_first(
    client: Any, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    dnsmasq = RuleOrServiceNamingPort("dnsmasq --interface", PortRequirement.ADDRESS, frozenset({"lan0"}))
    monkeypatch.setattr("flask_hsmx_cluster.network.manager.read_references", lambda: [dnsmasq])
    page = client.post(f"{PREFIX}/", data={**FORM, "vip0-virtual_mac": "y", "action": "try"})
    assert text(page).count("name only lan0, so guests may be offline: `dnsmasq --interface`") == 2, "one a gateway"
    assert not world.a.service.settings()["settings"]["virtual_ips"][0].get("virtual_mac")
    client.post(f"{PREFIX}/", data={**hidden_fields(page), "action": "apply"})
    assert world.b.service.settings()["settings"]["virtual_ips"][0]["virtual_mac"]


def test_an_own_address_that_leaves_the_settings_is_shown_as_staying(client: Any, world: World) -> None:
    without = client.get(f"{PREFIX}/api/settings").json["settings"] | {"interfaces": []}
    node = without["nodes"][1]
    entry = {"port": "wan0", "addresses": {node["node_id"]: ["192.0.2.7/24"]}, "apart": False}
    assert differences.list_differences(without | {"interfaces": [entry]}, without) == [
        (f"Own addresses on wan0, {node['name']}", "set by the cluster", "stays on the interface: 192.0.2.7/24")
    ]
