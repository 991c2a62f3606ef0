"""Saving with a way back, and the user's name, on running gateways."""

import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, wait_for_roles

from ..support.waiting import within
from .queries import users

FORMER = Lab.virtual_ip
NEW = "10.0.0.111"
CLUSTER = "/network/cluster/"


def move(gateway: Gateway, address: str, **how: int) -> dict[str, Any]:
    current = gateway.call("settings")
    current["settings"]["virtual_ips"][0]["address"] = f"{address}/24"
    return gateway.call("propose", settings=current["settings"], base_revision=current["revision"], **how)


@pytest.mark.thorough
def test_unconfirmed_virtual_ip_change_is_reverted_even_if_the_gateway_that_saved_it_dies(lab: Lab) -> None:
    active = wait_for_roles(lab)
    passive = lab.other(active)
    assert move(active, NEW, confirm_within_s=10)["unconfirmed"]["on_both"]
    lab.faults.power_off(active)
    assert within(20, lambda: passive.holds(FORMER) and not passive.holds(NEW) and users(passive, "settings_reverted"))
    lab.faults.power_on(active)
    active.wait_until_ready()
    assert within(20, lambda: active.call("settings")["revision"] == passive.call("settings")["revision"])
    assert not active.call("settings")["conflict"]
    assert not passive.call("settings")["conflict"]


@pytest.mark.thorough
def test_unconfirmed_settings_are_still_reverted_after_a_failover_and_agent_restarts(lab: Lab) -> None:
    active = wait_for_roles(lab)
    move(active, NEW, confirm_within_s=30)
    active.call("failover")
    for gateway in lab.gateways:
        lab.faults.stop_agent(gateway)
        gateway.start_agent()
        gateway.wait_until_ready()
    assert within(40, lambda: all(gateway.call("status")["cluster"]["reverted"] for gateway in lab.gateways))
    assert within(5, lambda: wait_for_roles(lab).holds(FORMER))


@pytest.fixture
def page(firmwares: Lab) -> Iterator[Any]:
    """A browser on the client, logged in at the virtual IP."""
    playwright = pytest.importorskip("playwright.sync_api")
    if not (chromium := shutil.which("chromium")):
        pytest.skip("chromium is not installed")
    wait_for_roles(firmwares)
    with firmwares.client.entered(), playwright.sync_playwright() as runner:
        browser = runner.chromium.launch(executable_path=chromium, args=["--no-sandbox", "--disable-gpu"])
        page = browser.new_page()
        page.set_default_timeout(120_000)
        page.goto(f"http://{FORMER}{CLUSTER}?tab=settings")
        log_in(page)
        yield page
        browser.close()


def log_in(page: Any) -> None:
    page.fill("[name=user]", "admin")
    page.fill("[name=password]", "admin")
    page.click("button:text-is('Log in')")


def change_the_virtual_ip(page: Any) -> None:
    page.fill("#vip0-address", f"{NEW}/24")
    page.wait_for_selector(f"[data-preview] a[href='http://{NEW}{CLUSTER}']")
    page.click("[data-save]", no_wait_after=True)
    page.wait_for_url(f"http://{NEW}/**")
    log_in(page)
    page.wait_for_selector("text=Keep the new settings?")


@pytest.mark.thorough
def test_virtual_ip_change_is_reverted_if_it_is_not_confirmed_in_the_browser(firmwares: Lab, page: Any) -> None:
    change_the_virtual_ip(page)
    page.wait_for_url(f"http://{FORMER}/**")
    page.wait_for_selector("[data-reverted]")
    assert wait_for_roles(firmwares).holds(FORMER)


@pytest.mark.thorough
def test_in_a_browser_the_new_virtual_ip_is_confirmed(firmwares: Lab, page: Any) -> None:
    change_the_virtual_ip(page)
    page.click("button:text-is('Keep the settings')")
    page.wait_for_selector("text=is confirmed and stays in force")
    assert [users(gateway, "settings_confirmed") for gateway in firmwares.gateways] == [["admin"], ["admin"]]
    move(wait_for_roles(firmwares), FORMER)
