"""What the script on the page does, in a real browser under a strict content security policy."""

import time
from typing import Any

import pytest
from sqlalchemy import Column, Integer, MetaData, Table, create_engine

from flask_hsmx_cluster.core.settings.notify import Target

from ..web.conftest import PREFIX
from ..web.real_agent import RealAgent
from ..web.replies import TESTED, alarm, dictate_saving, make_event_list, make_follower_status, port
from .conftest import serving
from .served_page import page, tolerates_open_sockets

__all__ = ["page"]

playwright = pytest.importorskip("playwright.sync_api", reason="needs playwright")
pytestmark = tolerates_open_sockets

SETTINGS = PREFIX + "/?tab=settings"


def test_status_page_updates_without_a_reload(page: Any, editable: RealAgent) -> None:
    page.goto(PREFIX + "/")
    page.evaluate("""() => {
      window.button = document.querySelector("[data-dialog=hsmx-maintenance]");
      getSelection().selectAllChildren(document.querySelector("[data-part=virtual_ips] strong"));
      window.heard = [];
      const announcer = document.querySelector("[data-announcer]");
      new MutationObserver(() => heard.push(announcer.textContent)).observe(announcer, {childList: true});
    }""")
    editable.amend(
        "status",
        alarms=[{"key": "disk", "severity": "warning", "text": "The disk is full.", "remedy": "", "since_s": 61.0}],
    )
    page.locator("[data-key=cause] [data-age]").filter(has_not_text="1 min 1 s").wait_for()
    editable.fail_over()
    page.locator("[data-key=role]", has_text="gateway-b is active").wait_for()
    assert page.evaluate("[getSelection().toString(), button.isConnected]") == ["10.0.0.100/24", True]
    warning, failover = page.evaluate("heard")
    assert (warning.endswith("The disk is full."), failover.endswith("gateway-b is active.")) == (True, True)
    assert page.evaluate("document.cookie").startswith("hsmx_zone=")
    assert page.complaints == []


@pytest.mark.parametrize("signed_in", [True, False])
def test_page_reports_a_successful_failover_even_if_the_http_response_is_lost(
    page: Any, editable: RealAgent, signed_in: bool
) -> None:
    def other_gateway_answers(_route: Any) -> None:
        editable.fail_over()
        news = {"json": {"page": "formed", "node": "b" * 32}} if signed_in else {"status": 403}
        page.route("**/status.json*", lambda route: route.fulfill(**news), times=1)

    page.route("**/failover", other_gateway_answers)
    page.goto(PREFIX + "/")
    page.get_by_role("link", name="Fail over …").click()
    page.get_by_role("dialog").get_by_role("button", name="Fail over").click(no_wait_after=True)
    if not signed_in:
        page.locator(".hsmx-outdated").wait_for()
        page.get_by_role("link", name="Log in").click()
    page.get_by_text("gateway-b is active now.").wait_for()


def test_an_answer_that_is_cut_short_during_a_failover_is_no_logout(page: Any, editable: RealAgent) -> None:
    def answer_badly(_route: Any) -> None:
        editable.fail_over()
        page.route("**/status.json*", lambda route: route.fulfill(json={"page": "formed", "node": "b" * 32}), times=1)
        page.route("**/status.json*", lambda route: route.fulfill(body="{", content_type="application/json"), times=1)

    page.route("**/failover", answer_badly)
    page.goto(PREFIX + "/")
    page.get_by_role("link", name="Fail over …").click()
    page.get_by_role("dialog").get_by_role("button", name="Fail over").click(no_wait_after=True)
    page.get_by_text("gateway-b is active now.").wait_for()


def test_status_page_shows_the_progress_of_the_initial_copy(page: Any, passive: RealAgent) -> None:
    step = "Copying the other gateway's data"
    passive.amend("status", data=make_follower_status(step=step, done=10, total=5000, copying=True, under_way=True))
    page.goto(PREFIX + "/")
    bar = page.get_by_role("progressbar", name="Initial copy")
    assert bar.evaluate("bar => [bar.value, bar.max]") == [10, 5000]
    passive.amend("status", data=make_follower_status(step=step, done=4000, total=5000, copying=True, under_way=True))
    page.get_by_text("4,000 of 5,000 rows").wait_for()
    assert bar.evaluate("bar => bar.position") == 0.8
    passive.amend("status", data=make_follower_status(step=step, copying=True, under_way=True))
    page.locator("progress:indeterminate").wait_for()
    passive.amend("status", data=make_follower_status())
    page.get_by_text("This gateway replicates from gateway-b.").wait_for()
    assert bar.count() == 0
    passive.amend("status", data=None)
    page.get_by_role("heading", name="Data", exact=True).wait_for(state="detached")
    assert page.complaints == []


def test_confirmation_dialog_describes_the_planned_action(page: Any, editable: RealAgent) -> None:
    page.goto(PREFIX + "/")
    page.get_by_role("link", name="Fail over …").click()
    dialog = page.get_by_role("dialog")
    assert "gateway-b takes over 10.0.0.100" in dialog.inner_text()
    assert page.evaluate("document.activeElement.textContent") == "Cancel"
    dialog.get_by_role("link", name="Cancel").click()
    assert not dialog.is_visible()
    assert "failover" not in dict(editable.calls)
    page.get_by_role("link", name="Fail over …").click()
    dialog.get_by_role("button", name="Fail over").click()
    page.get_by_text("gateway-b is active now.").wait_for()
    assert page.complaints == []


def test_fetch_button_fills_in_the_peers_addresses_in_the_settings_form(page: Any, paired: RealAgent) -> None:
    paired.amend("peer_ports", ports=[port("sync0", "192.168.254.2/30")])
    page.goto(SETTINGS)
    page.fill("#sync-other-address", "")
    page.get_by_role("button", name="Fetch from gateway-b").click()
    page.get_by_text("back0: the other gateway has no interface").wait_for()
    assert page.input_value("#sync-other-address") == "192.168.254.2/30"
    assert page.complaints == []


def test_choosing_a_port_fills_in_its_address(page: Any, standalone: RealAgent) -> None:
    standalone.amend("ports", ports=[port("lan0", "10.0.0.1/24", "fd00::1/64"), port("sync0", "192.168.254.1/30")])
    page.goto(PREFIX + "/create")
    page.select_option("#sync-mine-port", "sync0")
    assert page.input_value("#sync-mine-address") == "192.168.254.1/30"
    page.select_option("#service-mine-port", "lan0")
    assert page.input_value("#service-mine-address") == "10.0.0.1/24"
    page.fill("#vip0-address", "10.0.0.100/24")
    page.select_option("#vip0-port", "lan0")
    page.get_by_role("button", name="Create the cluster").click()
    page.get_by_text("Valid for another 9 min 5").wait_for()
    code = standalone.call("pairing_code")["code"]
    ends = {
        "sync": {"port": "sync0", "address": "192.168.254.2/30"},
        "service": {"port": "lan0", "address": "10.0.0.2/24"},
    }
    standalone.pair.b.call("join", address="192.168.254.1", code=code, ends=ends)
    page.locator("[data-key=role]", has_text="gateway-a is active").wait_for()
    assert page.complaints == []


def test_diagram_moves_the_virtual_ip_to_the_new_active_gateway(page: Any, editable: RealAgent) -> None:
    page.goto(SETTINGS)
    page.fill("#vip0-address", "10.0.0.123/24")
    page.evaluate("document.querySelector('[data-hsmx]').dataset.node = 'the other one'")
    editable.fail_over()
    page.get_by_text("The other gateway answers at this address now.").wait_for()
    assert page.input_value("#vip0-address") == "10.0.0.123/24"
    page.goto(PREFIX + "/")
    page.evaluate("document.querySelector('[data-hsmx]').dataset.node = 'the other one'")
    editable.fail_over()
    page.locator("[data-hsmx][data-node^='aaaa']").wait_for()


def test_failover_message_disappears_when_the_role_changes_again(page: Any, editable: RealAgent) -> None:
    page.goto(PREFIX + "/")
    page.get_by_role("link", name="Fail over …").click()
    page.get_by_role("dialog").get_by_role("button", name="Fail over").click()
    page.get_by_text("gateway-b is active now.").wait_for()
    editable.fail_over()
    page.get_by_text("gateway-b is active now.").wait_for(state="detached")


def test_status_change_does_not_interrupt_a_page_waiting_for_a_slow_form_response(page: Any, paired: RealAgent) -> None:
    def slow(force: bool = False) -> Any:
        answer = paired.call("leave", force=force)
        time.sleep(2.5)  # meanwhile, polls already report that there is no cluster
        return answer

    paired.dictate(leave=slow)
    page.goto(PREFIX + "/")
    page.get_by_role("link", name="Leave").click()
    page.get_by_role("dialog").get_by_role("button", name="Leave").click()
    page.get_by_text("has left the cluster.").wait_for()
    assert page.complaints == []


def test_open_page_recovers_after_an_agent_outage(page: Any, paired: RealAgent) -> None:
    page.goto(PREFIX + "/")
    page.route(
        "**/status.json*",
        lambda route: route.fulfill(
            status=503,
            content_type="application/json",
            body='{"page": "absent", "version": "absent", "parts": {"headline": "<h1>not running</h1>"}}',
        ),
    )
    page.get_by_role("heading", name="not running").wait_for()
    page.unroute("**/status.json*")
    page.locator("[data-key=role]", has_text="gateway-a is active").wait_for()


CUT_OFF = """() => [...document.querySelectorAll(".hsmx-scroll")]
  .filter((node) => node.scrollWidth > node.clientWidth).map((node) => node.innerText.slice(0, 60))"""


def test_pages_do_not_scroll_horizontally_on_a_phone(page: Any, paired: RealAgent) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    network = {"address": "2001:db8:1111:2222::1/64", "port": "lan0.100", "name": "guests, 2nd floor"}
    paired.amend("settings", settings={"networks": [network]})
    paired.amend(
        "settings", settings={"aliases": [{"address": "10.0.0.7/32", "port": "lan0", "note": "interface-" + "x" * 50}]}
    )
    user = "u" * 60 + "@provider.example"
    paired.amend(
        "settings",
        settings={
            "pppoe": [
                {
                    "name": "fibre",
                    "port": "lan0.100",
                    "user": user,
                    "password": "",
                    "service": "",
                    "concentrator": "",
                    "mtu": 1492,
                    "default_route": True,
                    "enabled": True,
                }
            ]
        },
    )
    target = Target("night", "mail", "m" * 60 + ".example.com", recipients=("n" * 60 + "@x.example",))
    paired.amend("settings", settings={"notify": [target.as_dict()]})
    for path in (
        "/",
        "/events",
        "/coverage",
        "/failover",
        "/networks",
        "/pppoe",
        "/pppoe/fibre",
        "/notifications",
        "/?tab=settings",
        "/notifications/target/night",
    ):
        page.goto(PREFIX + path)
        page.evaluate("document.querySelectorAll('details').forEach((part) => part.open = true)")
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        assert page.evaluate(CUT_OFF) == [], "no column of a table is out of sight"


def test_what_is_shared_fits_a_phone_in_german(browser: Any, make_app: Any) -> None:
    metadata = MetaData()
    for name, info in (("log", {"cluster": "bulk"}), ("licence", {}), ("guest", {})):
        Table(name, metadata, Column("id", Integer, primary_key=True), info=info)
    app = make_app(HSMX_CLUSTER_LANGUAGE="de", db=create_engine("postgresql+psycopg:///unused"), metadata=metadata)
    with serving(app) as address, browser.new_context(viewport={"width": 360, "height": 740}) as context:
        page = context.new_page()
        page.goto(f"{address}{PREFIX}/coverage")
        page.get_by_text("Rückstand möglich").first.wait_for()
        page.evaluate("document.querySelectorAll('details').forEach((part) => part.open = true)")
        assert page.evaluate("document.documentElement.scrollWidth") <= 360


def test_long_event_text_does_not_widen_the_page_on_a_phone(page: Any, paired: RealAgent) -> None:
    long = "interface-" + "x" * 80
    event = make_event_list(1)["events"][0] | {"text": long, "evidence": [long], "kind": "alarm_carrier_" + "x" * 60}
    paired.dictate(events=lambda **_: {"events": [event]})
    paired.amend("status", alarms=[{"key": "x", "severity": "critical", "text": long, "remedy": long, "since_s": 1.0}])
    page.set_viewport_size({"width": 390, "height": 844})
    for path in ("/events", "/"):
        page.goto(PREFIX + path)
        assert page.evaluate("document.documentElement.scrollWidth") <= 390


def test_a_phone_shows_all_settings_pages(page: Any, editable: RealAgent) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    page.goto(SETTINGS)
    edges = page.locator(".hsmx-pages a").evaluate_all("links => links.map(link => link.getBoundingClientRect().right)")
    assert 0 < min(edges) < max(edges) <= 360


def test_folded_links_appear_when_one_gets_an_alarm(page: Any, editable: RealAgent) -> None:
    page.goto(PREFIX + "/")
    table = page.locator("[data-part=paths] table")
    assert table.is_hidden()
    editable.amend("status", alarms=[alarm("loss_sync", "warning", "Heartbeats are lost.", "")])
    table.wait_for()


def test_aliases_can_be_pasted_searched_and_removed(page: Any, editable: RealAgent) -> None:
    page.goto(SETTINGS)
    page.get_by_role("link", name="IP aliases and networks").click()
    page.get_by_text("Add many IP aliases").click()
    page.get_by_label("One address per line").fill("\n".join(f"10.50.0.{at + 1} room {at}" for at in range(200)))
    form = page.locator("form[action$='/add/list']")
    form.get_by_label("Interface", exact=True).select_option("lan0")
    form.get_by_role("button", name="Preview").click()
    page.get_by_text("200 IP aliases will be added").wait_for()
    form.get_by_role("button", name="Add").click()
    page.get_by_text("200 IP aliases, 0 routes").wait_for()
    page.get_by_label("Filter").fill("room 150")
    page.keyboard.press("Enter")
    page.get_by_text("1 entry").wait_for()
    page.get_by_label("Remove 10.50.0.151/32").check()
    page.get_by_role("button", name="Remove selected").click()
    page.get_by_text("199 IP aliases").wait_for()
    assert editable.settings is not None
    assert len(editable.settings["aliases"]) == 199


def test_a_pppoe_connection_is_added_disconnected_changed_and_removed(page: Any, paired: RealAgent) -> None:
    dictate_saving(paired)
    paired.dictate(pppoe=lambda **wish: wish)
    page.goto(SETTINGS)
    page.get_by_role("link", name="PPPoE connections").click()
    page.get_by_text("Add a connection").click()
    for label, text in (("Name", "fibre"), ("User name", "hotel"), ("Password", "geheim")):
        page.get_by_label(label, exact=True).fill(text)
    page.get_by_label("Interface", exact=True).select_option("spare0")
    page.get_by_role("button", name="Add").click()
    page.get_by_role("heading", name="fibre").wait_for()
    assert "geheim" not in page.content()
    page.get_by_role("button", name="Disconnect fibre").click()
    page.get_by_text("fibre is disconnected until you connect it").wait_for()
    page.get_by_role("link", name="Change fibre").click()
    page.get_by_label("Enabled").uncheck()
    page.get_by_role("button", name="Save").click()
    page.get_by_text("· disabled").wait_for()
    assert paired.list_arguments("propose")[-1]["settings"]["pppoe"][0]["password"] == "", "the agent keeps what it has"
    page.get_by_role("link", name="Change fibre").click()
    page.get_by_role("button", name="Remove fibre").click()
    page.get_by_text("There are no PPPoE connections yet.").wait_for()
    assert not page.complaints


def test_notification_target_can_be_added_and_tested(page: Any, editable: RealAgent) -> None:
    page.goto(SETTINGS)
    page.get_by_role("link", name="Notifications").click()
    page.get_by_text("Nobody is notified of alarms yet").wait_for()
    page.get_by_text("Add e-mail recipients").click()
    form = page.locator("form[action$='/notifications/mail']")
    for label, text in (
        ("Name", "night"),
        ("Mail server", "mail.example.com"),
        ("Sender", "g@example.com"),
        ("User name", "gateway"),
        ("Password", "geheim"),
    ):
        form.get_by_label(label, exact=True).fill(text)
    form.get_by_label("Recipients").fill("night@")
    form.get_by_role("button", name="Add").click()
    page.get_by_text("'night@' is not a valid e-mail address.").wait_for()
    form.get_by_label("Recipients").fill("night@example.com")
    form.get_by_label("Password", exact=True).fill("geheim")
    form.get_by_role("button", name="Add").click()
    page.get_by_role("heading", name="night").wait_for()
    assert "geheim" not in page.content()
    editable.dictate(notify_test=TESTED | {"delivered": False, "answer": "mail.example.com refuses the connection."})
    page.get_by_role("button", name="Test night").click()
    page.get_by_text("not delivered. mail.example.com refuses the connection.").wait_for()
    page.get_by_role("link", name="Change night").click()
    page.get_by_role("button", name="Remove night").click()
    page.get_by_text("Nobody is notified of alarms yet").wait_for()
    assert not [complaint for complaint in page.complaints if "422" not in complaint], (
        "422: the form that was not complete"
    )


def test_enter_in_the_settings_opens_the_review_and_overwrites_nothing(page: Any, paired: RealAgent) -> None:
    page.goto(SETTINGS)
    page.fill("#vip0-address", "10.0.0.111/24")
    page.press("#sync-other-address", "Enter")
    page.get_by_role("heading", name="Review the changes").wait_for()
    assert "10.0.0.111/24" in page.inner_text(".hsmx-changes")


@pytest.mark.parametrize(
    ("button", "outcome"),
    [
        ("Keep the settings", "is confirmed"),
        ("Undo now", "The former settings are back"),
        ("", "not confirmed in time"),
    ],
)
def test_the_end_of_a_confirmation_keeps_what_is_typed(
    page: Any, editable: RealAgent, button: str, outcome: str
) -> None:
    page.goto(PREFIX + "/networks")
    page.get_by_text("Add an IP alias").click()
    page.select_option("#alias-port", "lan0")
    page.fill("#alias-address", "10.0.0.7")
    page.keyboard.press("Enter")
    page.get_by_text("Keep the new settings?").wait_for()
    page.get_by_text("Add many IP aliases").click()
    page.fill("#list-lines", "10.0.0.8")
    if button:
        page.get_by_role("button", name=button).click()
    else:
        editable.pair.wait(90)
    page.get_by_text(outcome).wait_for()
    assert page.input_value("#list-lines") == "10.0.0.8"
    assert not page.locator("[data-trial]").count()
    assert page.complaints == []
